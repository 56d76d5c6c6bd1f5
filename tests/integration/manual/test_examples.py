"""Runs the programs in docs/python/examples as separate processes."""

import contextlib
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPConnection

import pytest

from kvd.client.sync import Client
from kvd.client.v3 import prefix
from tests.integration.conftest import run
from tests.support.pages import ROOT, File, steps
from tests.support.polling import WAIT_TIMEOUT_SECONDS, until
from tests.support.servers import (
    HOST,
    Implementation,
    free_ports,
    kill_all,
    single_member,
    start_all,
)
from tests.support.urls import open_url

EXAMPLES = ROOT / "docs/python/examples"
# The leadership TTL, which allows for a three-second delay on a loaded machine.
TTL = 18


class Programs:
    """The example processes of one test, which are killed when it finishes."""

    def __init__(self, directory):
        self.directory = directory
        self.running = {}

    def start(self, name, *command, **environment):
        with open(self.directory / f"{name}.out", "ab") as out:
            self.running[name] = subprocess.Popen(
                [sys.executable, *command],
                cwd=self.directory,
                env={**os.environ, "PYTHONUNBUFFERED": "1", **environment},
                stdin=subprocess.DEVNULL,
                stdout=out,
                stderr=out,
            )

    def output(self, name):
        return (self.directory / f"{name}.out").read_text()

    def all_said(self):
        return "\n".join(f"{name}:\n{self.output(name)}" for name in self.running)

    def kill(self, name):
        self.running[name].kill()
        self.running.pop(name).wait()

    def end(self, name):
        """Stop a process with SIGTERM, and return its exit status."""
        process = self.running.pop(name)
        process.send_signal(signal.SIGTERM)
        return process.wait(WAIT_TIMEOUT_SECONDS)

    def close(self):
        for name in list(self.running):
            self.kill(name)


@pytest.fixture
def programs(tmp_path):
    made = Programs(tmp_path)
    yield made
    made.close()


@pytest.fixture(scope="module")
def alone(tmp_path_factory):
    server = single_member(Implementation.KVD, tmp_path_factory.mktemp("alone"))
    try:
        start_all([server])
        yield server
    finally:
        kill_all([server])


# -- a rate limit ----------------------------------------------------------------------


def http_get(port):
    """Send one GET request, and return its status and headers."""
    connection = HTTPConnection(HOST, port, timeout=WAIT_TIMEOUT_SECONDS)
    with contextlib.closing(connection):
        connection.request("GET", "/")
        response = connection.getresponse()
        response.read()
        return response.status, dict(response.getheaders())


@pytest.mark.exhaustive
def test_rate_limiter_example_shares_one_limit_across_three_instances(programs):
    ports = free_ports(9)
    names = ("one", "two", "three")
    peers = [f"http://{HOST}:{port}" for port in ports[:3]]
    cluster = ",".join(f"{name}={url}" for name, url in zip(names, peers, strict=True))
    for name, client, web in zip(names, ports[3:6], ports[6:], strict=True):
        programs.start(
            name,
            str(EXAMPLES / "rate_limit.py"),
            f"--name={name}",
            f"--cluster={cluster}",
            f"--client=http://{HOST}:{client}",
            f"--data={name}.kvd",
            f"--web={web}",
            "--limit=7",
            "--seconds=600",
        )
    webs = ports[6:]
    # The first instance waits for the cluster to form.
    until(lambda: all(map(_is_listening, webs)), programs.all_said)
    with ThreadPoolExecutor(12) as visitors:
        responses = list(visitors.map(http_get, webs * 12))
    assert Counter(status for status, _ in responses) == {200: 7, 429: 29}
    refused = [headers for status, headers in responses if status == 429]
    assert all(0 < int(item["Retry-After"]) <= 600 for item in refused)
    # The request count survives the loss of an instance.
    programs.kill("one")
    status = until(
        lambda: {http_get(port)[0] for port in webs[1:]} - {503} or None,
        programs.all_said,
    )
    assert status == {429}
    assert programs.end("two") in {0, -signal.SIGTERM}


def _is_listening(port):
    with (
        contextlib.suppress(OSError),
        contextlib.closing(HTTPConnection(HOST, port)) as c,
    ):
        c.connect()
        return True
    return False


# -- The blocking and asyncio clients --------------------------------------------------


def test_cron_job_runs_once_however_many_hosts_start_it(alone):
    def start():
        done = run(sys.executable, str(EXAMPLES / "cron_job.py"), alone.url)
        assert (done.returncode, done.stderr) == (0, "")
        return done.stdout

    with Client([alone.url]) as client, client.lock("/jobs/report/lock"):
        assert start().startswith("skipped: another client holds the lock")
    first, second = start(), start()
    assert first.startswith("writing the report")
    assert second.startswith("skipped") or second > first  # unless midnight passed


def test_fastapi_example_registers_instances_elects_a_leader_and_reloads_settings(
    programs, alone
):
    def fetch(address, path="", data=None):
        with (
            contextlib.suppress(OSError),
            open_url(f"http://{address}/{path}", data) as it,
        ):
            return json.load(it)
        return {}

    addresses = sorted(f"{HOST}:{port}" for port in free_ports(2))
    for address in addresses:
        server = ("-m", "uvicorn", "--app-dir", str(EXAMPLES), "fastapi_service:app")
        port = f"--port={address.partition(':')[2]}"
        programs.start(address, *server, port, ADDRESS=address, ENDPOINTS=alone.url)
    for address in addresses:
        until(lambda: fetch(address).get("instances") == addresses, programs.all_said)
    leader = until(lambda: fetch(addresses[0])["leader"], programs.all_said)
    (other,) = set(addresses) - {leader}
    assert fetch(leader, "report", b"")["token"] < fetch(other, "report", b"")["token"]
    with Client([alone.url]) as client:
        client.put("/greeter/config/greeting", '"hi"')
        assert programs.end(leader) in {0, -signal.SIGTERM}
        # A clean shutdown does not leave its keys to expire.
        assert client.range(prefix("/services/greeter/")).count == 1
        assert client.range(prefix("/greeter/leader/")).count <= 1
        expected = {"greeting": "hi", "instances": [other], "leader": other}
        until(lambda: fetch(other) == expected, programs.all_said)
        until(lambda: (kv := client.get("/greeter/swept-by")) and kv.text == other)
    assert all("Traceback" not in programs.output(name) for name in addresses)


def test_fastapi_example_can_be_started_twice_in_one_process(alone):
    """An application's tests do this, with one ``TestClient`` each."""
    program = """
import asyncio
from fastapi_service import app, lifespan

async def start_and_stop():
    async with lifespan(app) as state:
        print(state["config"]["sweep-seconds"])

asyncio.run(start_and_stop())
asyncio.run(start_and_stop())
"""
    settings = {"ADDRESS": "a:1", "ENDPOINTS": alone.url, "PYTHONPATH": str(EXAMPLES)}
    done = run(sys.executable, "-B", "-c", program, **settings)
    assert (done.stdout, done.stderr) == ("5\n5\n", "")


@pytest.mark.exhaustive
def test_pytest_fixture_example_passes_with_each_client_library(tmp_path):
    example = shutil.copy(EXAMPLES / "test_with_fixtures.py", tmp_path)
    done = run(
        sys.executable, "-m", "pytest", str(example), PYTEST_DISABLE_PLUGIN_AUTOLOAD="1"
    )
    assert "3 passed" in done.stdout, done


# -- a pool of workers -----------------------------------------------------------------


def tree(server, path):
    """Return the values under a path, by key."""
    with Client([server.url]) as client:
        return {kv.name: kv.text for kv in client.range(prefix(f"{path}/"))}


@pytest.mark.exhaustive
def test_worker_pool_continues_when_its_leader_dies(programs, alone):
    names = ("w1", "w2", "w3")
    for name in names:
        programs.start(
            name,
            str(EXAMPLES / "worker_pool.py"),
            f"--endpoints={alone.url}",
            f"--name={name}",
        )
    until(lambda: len(tree(alone, "/pool/workers")) == 3, programs.all_said)
    texts = [f"task {number}" for number in range(45)]
    with Client([alone.url]) as client:
        for number, text in enumerate(texts):
            client.put(f"/pool/tasks/{number:02}", text)
    # Wait until every worker has completed a task, while tasks still remain.
    until(lambda: workers(alone) == {*names}, programs.all_said)
    programs.kill(until(lambda: leader_of(programs), programs.all_said))
    until(lambda: len(tree(alone, "/pool/done")) == len(texts), programs.all_said)
    done = tree(alone, "/pool/done").values()
    assert {item.partition(" (by ")[0] for item in done} == {
        item.upper() for item in texts
    }
    until(lambda: not tree(alone, "/pool/tasks"), programs.all_said)
    until(lambda: leader_of(programs), programs.all_said)
    assert all("Traceback" not in programs.output(name) for name in programs.running)
    for name in sorted(programs.running, key=lambda name: name == leader_of(programs)):
        assert programs.end(name) == 0
        assert "Traceback" not in programs.output(name)
        assert name not in tree(alone, "/pool-leader").values()
        assert not any(key.endswith(name) for key in tree(alone, "/pool/workers"))


def test_examples_lead_again_after_their_member_restarts(programs, tmp_path):
    server = single_member(Implementation.KVD, tmp_path / "member")
    web = ("-m", "uvicorn", f"--app-dir={EXAMPLES}", "--port=0", "fastapi_service:app")
    pool = (str(EXAMPLES / "worker_pool.py"), f"--endpoints={server.url}", "--name=w")

    def start_and_wait_for_both_leaders(task):
        start_all([server])
        with Client(server.url) as client:
            client.put("/greeter/config/sweep-seconds", "0.2")
            client.delete("/greeter/swept-by")
            client.put(f"/pool/tasks/{task}", "task")
            until(lambda: client.get("/greeter/swept-by"), programs.all_said)
            until(lambda: client.get(f"/pool/done/{task}"), programs.all_said)

    try:
        programs.start("web", *web, ADDRESS="a:1", ENDPOINTS=server.url)
        programs.start("pool", *pool)
        start_and_wait_for_both_leaders(1)
        server.kill()
        until(lambda: "campaigning again" in programs.output("web"), programs.all_said)
        start_and_wait_for_both_leaders(2)
    finally:
        kill_all([server])


def workers(server):
    """The workers that have done anything."""
    done = tree(server, "/pool/done").values()
    return {item.partition(" (by ")[2].removesuffix(")") for item in done}


def leader_of(programs):
    """The running process that reported its leadership last."""
    last = {name: programs.output(name).splitlines()[-1:] for name in programs.running}
    leaders = [name for name, said in last.items() if said == [f"{name} leads"]]
    return leaders[0] if len(leaders) == 1 else None


# -- A service that runs only on the leader --------------------------------------------


@pytest.fixture
def candidate(programs, alone):
    """Start a candidate, and wait until it takes part in the election."""
    election = f"/elections/{programs.directory.name}"

    def start(name, program=EXAMPLES / "when_leader.py"):
        programs.start(
            name,
            str(program),
            f"--endpoints={alone.url}",
            f"--election={election}",
            f"--name={name}",
            f"--ttl={TTL}",
            PYTHONPATH=str(EXAMPLES),
        )
        with Client([alone.url]) as client:
            until(
                lambda: (
                    name.encode()
                    in [item.value for item in client.range(prefix(election))]
                ),
                programs.all_said,
            )

    return start


def token_of(programs, name):
    """Wait until a candidate starts its service, and return its fencing token."""
    found = until(
        lambda: re.search(r"(\d+) starts", programs.output(name)), programs.all_said
    )
    return int(found[1])


def test_service_fails_over_when_leader_stops_or_dies(programs, candidate):
    candidate("a")
    candidate("b")
    first = token_of(programs, "a")
    assert "starts" not in programs.output("b")
    assert programs.end("a") == 0
    assert f"{first} stops" in programs.output("a")
    second = token_of(programs, "b")
    # After SIGKILL, the next leader starts once the leadership has expired.
    candidate("c")
    programs.kill("b")
    assert first < second < token_of(programs, "c")
    # After a long SIGSTOP, the watchdog kills the process before it does more work.
    process = programs.running["c"]
    process.send_signal(signal.SIGSTOP)
    time.sleep(TTL / 3)
    written = programs.output("c")
    process.send_signal(signal.SIGCONT)
    assert process.wait(WAIT_TIMEOUT_SECONDS) == -signal.SIGALRM
    assert programs.output("c") == written


STUCK = """
import time
from when_leader import Reporter, main

class Stuck(Reporter):
    def startService(self):
        super().startService()
        time.sleep(600)

main(Stuck)
"""


def test_blocked_leader_is_killed_before_another_is_elected(programs, candidate):
    stuck = programs.directory / "stuck.py"
    stuck.write_text(STUCK)
    candidate("a", stuck)
    candidate("b")
    assert token_of(programs, "a") < token_of(programs, "b")
    assert programs.running["a"].poll() == -signal.SIGALRM


# -- SIGTERM ---------------------------------------------------------------------------

ASYNCIO_PROGRAM = """
import asyncio, signal, sys
from kvd.client.aio import Client

async def work(held):
    assert signal.signal(signal.SIGTERM, lambda *_: sys.exit(143)) is signal.SIG_DFL
    print("leading")
    await asyncio.Future()

asyncio.run(Client(sys.argv[1]).election("/asyncio", ttl=600).lead("a", work))
"""


def test_asyncio_program_resigns_with_the_documented_sigterm_handler(programs, alone):
    programs.start("a", "-c", ASYNCIO_PROGRAM, alone.url)
    until(lambda: "leading" in programs.output("a"), programs.all_said)
    assert (programs.end("a"), tree(alone, "/asyncio")) == (143, {})


@pytest.mark.parametrize(
    ("page", "command", "path"),
    [
        ("tutorials/distributed-locks", "lead.py a", "/elections/cron"),
        ("tutorials/service-discovery", "serve.py a", "/services/hello"),
        ("tutorials/job-queues", "work.py a 3600", "/queues/images/claims"),
    ],
)
def test_documented_program_leaves_no_key_after_sigterm(
    programs, alone, page, command, path
):
    for step in steps(f"docs/{page}.rst"):
        if isinstance(step, File):
            text = step.text.replace("http://127.0.0.1:2379", alone.url)
            # An expiry must neither end the program nor hide a key that it has left.
            text = re.sub(r"ttl=\d+", "ttl=3600", text)
            (programs.directory / step.name).write_text(text)
    with Client(alone.url) as client:
        client.queue("/queues/images").put("job")
    programs.start("a", *command.split())
    until(lambda: programs.output("a") and tree(alone, path), programs.all_said)
    assert (programs.end("a"), tree(alone, path)) == (143, {})
