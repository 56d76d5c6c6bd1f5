"""
Runs the programs in docs/python, with the port changed. test_pages.py runs those that
have a file name.
"""

import json
import subprocess
import sys
from functools import partial

import pytest

from kvd.client import OutcomeUnknown
from kvd.client.sync import Client
from kvd.client.v3 import prefix
from tests.support.certificates import make_certificates
from tests.support.docs_runner import ROOT
from tests.support.pages import code_blocks
from tests.support.polling import WAIT_TIMEOUT_SECONDS, until
from tests.support.servers import Implementation, kill_all, single_member, start_all

PROGRAMS = [
    (caption, text)
    for page in sorted((ROOT / "docs/python").glob("*.rst"))
    for language, caption, text in code_blocks(page)
    if language == "python"
]
EXAMPLES = [text for caption, text in PROGRAMS if not caption]
EXPECTED_OUTPUT = {
    "KeyNotFound": "sweep\n/jobs/1 does not exist\ndelete /jobs/1\nalone True\n",
    "DoubleBarrier(": "same round: True\n",
    "client.lease": "/services/web/1 10.0.0.1:80\n",
}
TLS_EXAMPLE = "TLS.from_files"


@pytest.fixture(scope="module")
def alone(tmp_path_factory):
    server = single_member(Implementation.KVD, tmp_path_factory.mktemp("alone"))
    try:
        start_all([server])
        yield server
    finally:
        kill_all([server])


def example(word):
    (found,) = [item for item in EXAMPLES if word in item]
    return found


def named_program(name):
    (found,) = [text for caption, text in PROGRAMS if caption == name]
    return found


def test_every_example_in_the_client_docs_is_run_by_a_test():
    assert set(EXAMPLES) == {example(word) for word in (*EXPECTED_OUTPUT, TLS_EXAMPLE)}


@pytest.mark.parametrize("word", EXPECTED_OUTPUT)
def test_client_docs_example_prints_the_expected_output(alone, word):
    program = example(word).replace("http://127.0.0.1:2379", alone.url)
    done = subprocess.run(
        [sys.executable, "-c", program],
        capture_output=True,
        text=True,
        timeout=WAIT_TIMEOUT_SECONDS,
        check=False,
    )
    assert (done.returncode, done.stderr) == (0, "")
    assert done.stdout == EXPECTED_OUTPUT[word]


def terminate_once_waiting(alone, program, path, count):
    """Send SIGTERM once ``count`` keys exist. Return the keys that are left."""
    program = program.replace("http://127.0.0.1:2379", alone.url)
    with (
        Client(alone.url) as client,
        subprocess.Popen(
            [sys.executable, "-c", program], stderr=subprocess.PIPE
        ) as run,
    ):
        try:
            until(lambda: client.range(prefix(path)).count == count)
            run.terminate()
            _, errors = run.communicate(timeout=WAIT_TIMEOUT_SECONDS)
        finally:
            run.kill()
        assert (run.returncode, errors) == (0, b"")
        return [kv.name for kv in client.range(prefix(path))]


def test_lock_example_leaves_the_wait_queue_on_sigterm(alone):
    program = named_program("twisted_report.py")
    with Client(alone.url) as client, client.lock("/locks/report") as held:
        assert terminate_once_waiting(alone, program, "/locks/report/", 2) == [held.key]


@pytest.mark.parametrize(
    "change", [(", 2, ttl", ", 3, ttl"), ("...", "await Deferred()")], ids=["out", "in"]
)
def test_double_barrier_example_leaves_no_key_on_sigterm(alone, change):
    program = example("DoubleBarrier(").replace(*change)
    assert terminate_once_waiting(alone, program, "/barriers/step-1/present/", 2) == []


class Interfering:
    """A client whose first write is disturbed by a function."""

    def __init__(self, client, disturb):
        self.get, self._put, self._disturb = client.get, client.put, disturb

    def put(self, *arguments, **options):
        disturb, self._disturb = self._disturb, lambda write: write()
        disturb(partial(self._put, *arguments, **options))


@pytest.mark.parametrize("fault", ["rival", "lost request", "lost response"])
def test_read_modify_write_example_makes_its_change_once(alone, fault):
    names = {"__name__": "allow"}
    exec(named_program("allow.py"), names)

    def disturb(write):
        if fault == "rival":
            names["allow"](client, "rival")
        if fault != "lost request":
            write()
        raise OutcomeUnknown(fault)

    with Client(alone.url, namespace=fault) as client:
        names["allow"](Interfering(client, disturb), "web-1")
        expected = ["rival", "web-1"] if fault == "rival" else ["web-1"]
        assert json.loads(client.get("/allowed").text) == expected


def test_tls_example_accepts_generated_certificates(tmp_path, monkeypatch):
    make_certificates([str(tmp_path), "--client", "ann"])
    monkeypatch.chdir(tmp_path)
    names = {}
    exec(example(TLS_EXAMPLE), names)
    with names["client"] as client:
        assert client.endpoints == ("https://127.0.0.1:2379",)
