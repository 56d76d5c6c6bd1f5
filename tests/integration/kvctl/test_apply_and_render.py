"""``kvctl apply`` and ``render`` as processes, with real members and a real nginx."""

import json
import os
import signal
import subprocess
import sys
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

from kvd.client.sync import Client
from kvd.client.v3 import prefix
from tests.integration.conftest import require, run
from tests.support.polling import WAIT_TIMEOUT_SECONDS, until
from tests.support.servers import (
    HOST,
    Implementation,
    cluster,
    free_ports,
    kill_all,
    missing_tools,
    start_all,
)
from tests.support.urls import open_url
from tests.unit.cli.kvctl.conftest import run_kvctl

pytestmark = pytest.mark.slow

KVCTL = [sys.executable, "-m", "kvd.cli.kvctl"]
PATIENCE = "--total-timeout=30s"
NGINX = "nginx -p . -e stderr -c"
TEMPLATE = (
    "daemon off; pid nginx.pid; events {} http { access_log off; server { listen PORT; "
    "return 200 '{{ value('/app/a/n') | word }} {{ value('/app/b/n') | word }}'; } }\n"
)


def endpoints(servers):
    return f"--endpoints={','.join(server.url for server in servers)}"


def write_source(directory, names, value):
    for name in names:
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(str(value))


def start(stack, *command, **options):
    """Start a process, whose whole group is killed when the stack closes."""
    process = subprocess.Popen(command, start_new_session=True, **options)
    stack.enter_context(process)

    @stack.callback
    def kill():
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)

    return process


class Site:
    """An nginx whose page shows one key of each of two prefixes."""

    def __init__(self, servers):
        self._servers = servers
        (self._port,) = free_ports(1)
        self._template = TEMPLATE.replace("PORT", f"{HOST}:{self._port}")
        Path("template").write_text(self._template)
        self.kvctl = [*KVCTL, endpoints(servers), PATIENCE]

    def apply(self, number):
        write_source(Path("source"), ("a/n", "b/n"), number)
        words = endpoints(self._servers), "apply", "source", "/app/"
        until(lambda: run_kvctl(*words).status == 0, "a successful apply")

    def is_whole(self, text):
        """Return whether this is the complete file of one revision."""
        number = text.partition("200 '")[2].partition(" ")[0]
        head, tail = (
            self._template.partition("{{")[0],
            self._template.rpartition("}}")[2],
        )
        return text == f"{head}{number} {number}{tail}"

    def wait_for(self, number):
        def is_served():
            assert self.is_whole(Path("nginx.conf").read_text())
            with suppress(OSError), open_url(f"http://{HOST}:{self._port}") as page:
                return page.read().decode() == f"{number} {number}"
            return False

        until(is_served, Path("render.log").read_text)


def test_nginx_follows_a_killed_leader_a_compaction_and_a_restore(
    make_cluster, tmp_path, monkeypatch
):
    require(not missing_tools("nginx"), "nginx")
    monkeypatch.chdir(tmp_path)
    servers = make_cluster(3)
    name = until(servers[0].leader_name)
    servers = sorted(servers, key=lambda server: server.name != name)
    leader, survivor, _ = servers
    site = Site(servers)
    site.apply(0)
    render = [*site.kvctl, "render", "template", "nginx.conf"]
    render += ["--prefix=/app/a/", "--prefix=/app/b/"]
    assert run(*render).returncode == 0
    render += ["--watch", f'--check=cat "$1" >> history; {NGINX} "$1" -t -q']
    with ExitStack() as stack:
        log = stack.enter_context(open("render.log", "wb"))
        start(stack, *NGINX.split(), "nginx.conf")
        watcher = start(
            stack, *render, "--reload=kill -HUP $(cat nginx.pid)", stderr=log
        )
        site.apply(1)
        site.wait_for(1)
        for number in range(2, 21):
            if number == 10:
                leader.kill()
            site.apply(number)
        site.wait_for(20)

        # The watches must reconnect to find that their revisions are gone.
        watcher.send_signal(signal.SIGSTOP)
        for server in servers:
            server.kill()
        start_all(servers)
        site.apply(21)
        site.apply(22)
        with Client(survivor.url) as client:
            client.compact(client.range("/").revision)
        watcher.send_signal(signal.SIGCONT)
        site.wait_for(22)

        assert run(*site.kvctl, "backup", "save", "good.kvd").returncode == 0
        site.apply(666)
        site.wait_for(666)
        kill_all(servers)
        restored = str(tmp_path / "restored")
        restore = [sys.executable, "-m", "kvd.cli.restore", "good.kvd"]
        assert run(*restore, "--data-dir", restored).returncode == 0
        alone = f"{survivor.name}={survivor.options['initial-advertise-peer-urls']}"
        survivor.options |= {"data-dir": restored, "initial-cluster": alone}
        survivor.start()
        site.wait_for(22)
        site.apply(23)
        site.wait_for(23)
        watcher.terminate()
        assert watcher.wait(WAIT_TIMEOUT_SECONDS) == 0
    history = Path("history").read_text().splitlines(keepends=True)
    assert len(history) >= 6
    assert all(map(site.is_whole, history))


def test_killed_apply_changes_everything_or_nothing(make_cluster, tmp_path):
    (server,) = make_cluster(1)
    names = [str(number) for number in range(300)]
    apply = [endpoints([server]), PATIENCE, "apply", str(tmp_path / "source"), "/app/"]
    write_source(tmp_path / "source", names, "first")
    assert run_kvctl(*apply).status == 0
    # --debug prints a request just before it is sent.
    for number, moment in enumerate((b"kv/range", b"kv/txn", b"kvctl: ")):
        write_source(tmp_path / "source", names, number)
        with ExitStack() as stack:
            streams = {"stdout": subprocess.DEVNULL, "stderr": subprocess.PIPE}
            process = start(stack, *KVCTL, "--debug", *apply, **streams)
            assert any(moment in line for line in process.stderr)
        with Client(server.url) as client:
            found = client.range(prefix("/app/"))
        assert len(found) == len(names)
        assert len({(kv.value, kv.mod_revision) for kv in found}) == 1
    assert found[0].value == b"2"


def alias_bomb(leaf):
    levels = (f"a{n + 1}: &a{n + 1} [{f'*a{n}, ' * 9}]" for n in range(20))
    return "\n".join([f"a0: &a0 {leaf}", *levels])


@pytest.mark.parametrize(
    ("format", "make", "message"),
    [
        ("json", None, "larger than 4 MiB"),
        (
            "json",
            lambda: json.dumps({"n" * 2**21: {n: {} for n in range(9999)}}),
            "64",
        ),
        ("yaml", lambda: alias_bomb("[]"), "aliases expand"),
        ("yaml", lambda: alias_bomb("x" * 2**20), "aliases expand"),
        ("yaml", lambda: f"a: [{'1,' * 2_000_000}]", "names and values"),
        ("toml", lambda: "".join(f"{n}{'.a' * 900}=1\n" for n in range(2000)), "parts"),
        (
            "toml",
            lambda: "".join(f"[{n}{'.a' * 31}]\n" for n in range(59_000)),
            "names",
        ),
    ],
    ids=[
        "endless",
        "long name",
        "aliases",
        "long aliases",
        "nodes",
        "dotted keys",
        "tables",
    ],
)
def test_expensive_document_is_rejected_in_little_memory(
    tmp_path, format, make, message
):
    path = tmp_path / "document" if make else Path("/dev/zero")
    if make:
        path.write_text(make())
    limited = ["sh", "-c", 'ulimit -v 262144 && exec "$@"', "sh", *KVCTL]
    nowhere = f"--endpoints=unix://{tmp_path}/none"
    done = subprocess.run(
        [*limited, nowhere, "apply", path, "/app/", "--format", format],
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.stderr.startswith("Error: nothing was applied"), done.stderr[-999:]
    assert (done.returncode, message in done.stderr) == (1, True)


def test_etcd_takes_the_largest_change_guards_it_and_names_its_limit(
    newer_etcd, tmp_path
):
    servers = cluster(Implementation.ETCD, tmp_path, 1, **{"enable-grpc-gateway": True})
    servers[0].program = str(newer_etcd / "etcd")
    source = tmp_path / "source"
    apply = [endpoints(servers), PATIENCE, "apply", str(source), "/app/", "-w", "json"]
    write_source(source, map(str, range(4000)), "")
    try:
        start_all(servers)
        done = json.loads(run_kvctl(*apply).out)
        assert (done["revision"], len(done["changes"])) == (2, 4000)
        run_kvctl(endpoints(servers), "del", "/app/7")
        assert run_kvctl(*apply, "--if-revision=2").status == 75
        assert run_kvctl(*apply, "--if-revision=3").status == 0
        write_source(source, ["large"], "x" * 3_000_000)
        assert "max-request-bytes" in run_kvctl(*apply).err
    finally:
        kill_all(servers)
