"""Tests that slow libraries are imported in the background after startup."""

from __future__ import annotations

import subprocess
import sys

import pytest
from twisted.internet.defer import CancelledError

from kvd.base.process.late_imports import LATE_MODULES, RELEASED_MAX, LateImports
from tests.client_port import FakeImports
from tests.frontend.ui.page import UiPort

# These imports together once took a quarter of the startup time.
HEAVY = [
    "klein",
    "werkzeug",
    "treq",
    "prometheus_client",
    "twisted.names",
    "twisted.web.client",
    "twisted.web.http",
    "kvd.server.proxy",
    "kvd.client",
]
START = """
import sys
import twisted.scripts.twistd, kvd.cli.tap, kvd.server.role, kvd.net.listeners.tls
"""


def loaded_after(program: str) -> list[str]:
    program += f"\nprint(*(name for name in {HEAVY} if name in sys.modules))"
    done = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, check=True
    )
    return done.stdout.split()


def test_startup_imports_no_heavy_library():
    assert loaded_after(START) == []


def test_background_imports_include_every_module_that_request_handlers_need():
    served = (
        "import kvd.net.http.bridge, kvd.server.http_api, "
        "kvd.frontend.metrics.collector"
    )
    late = f"""
import importlib
for name in {LATE_MODULES}:
    importlib.import_module(name)
before = set(sys.modules)
{served}
assert set(sys.modules) == before
"""
    assert loaded_after(START + late) == [
        "klein",
        "werkzeug",
        "prometheus_client",
        "twisted.web.http",
    ]


def call_now(do):
    do()


def test_background_imports_load_each_module_once_and_in_order():
    loaded, jobs = [], []
    imports = LateImports(call_now, ["a", "b"], loaded.append, jobs.append)
    imports.start()
    imports.start()
    assert loaded == []
    (job,) = jobs
    job()
    assert loaded == ["a", "b"]


@pytest.mark.parametrize(
    ("begin", "expected"), [("start", ["a"]), ("wait", ["a", "b"])]
)
def test_shutdown_skips_remaining_background_imports_unless_a_request_needs_them(
    begin, expected
):
    loaded = []

    def load(module):
        loaded.append(module)
        imports.stop()

    imports = LateImports(call_now, ["a", "b"], load, call_now)
    getattr(imports, begin)()
    assert loaded == expected


def test_callers_waiting_for_imports_resume_if_the_import_thread_cannot_start():
    def fail_to_start(_job):
        raise RuntimeError("can't start new thread")

    assert LateImports(call_now, run=fail_to_start).wait().called


def test_many_callers_waiting_for_imports_resume_over_several_reactor_iterations():
    jobs, iterations = [], []
    imports = LateImports(iterations.append, ["sys"], run=jobs.append)
    waiting = [imports.wait() for _ in range(RELEASED_MAX + 1)]
    jobs.pop()()
    iterations.pop()()
    assert [waiter.called for waiter in waiting] == [True] * RELEASED_MAX + [False]
    iterations.pop()()
    assert waiting[-1].called
    assert iterations == []


def test_no_import_thread_starts_if_there_are_no_modules_to_import():
    imports = LateImports(call_now, (), run=pytest.fail)
    imports.start()
    assert imports.wait().called


def test_waiting_callers_resume_on_the_reactor_thread_after_an_import_error():
    jobs, calls = [], []
    imports = LateImports(calls.append, ["no such module"], run=jobs.append)
    waiting = imports.wait()
    with pytest.raises(ImportError):
        jobs.pop()()
    assert not waiting.called
    calls.pop()()
    assert waiting.called


def test_request_waiting_for_imports_can_be_canceled_while_others_are_being_resumed():
    imports = FakeImports()
    gone, first, second, last = (imports.late_imports.wait() for _ in range(4))
    notified = []
    first.addCallback(lambda _: second.cancel())
    for waiter in (gone, second, last):
        waiter.addCallbacks(
            notified.append, lambda failure: notified.append(failure.type)
        )
    gone.cancel()
    imports.finish()
    assert notified == [CancelledError, CancelledError, None]


@pytest.mark.parametrize(
    ("target", "status"),
    [
        ("/metrics", 200),
        ("/health", 200),
        ("/v2/members/leader", 200),
        ("/nowhere", 404),
        ("/ui/", 200),
        ("/ui/api/me", 200),
        ("/", 404),
    ],
)
def test_klein_routes_wait_for_background_imports_but_v2_key_requests_do_not(
    target, status
):
    imports = FakeImports()
    port = UiPort(imports=imports)
    client = port.connect().send(f"GET {target} HTTP/1.1\r\nHost: h\r\n\r\n")
    assert port.get("/v2/keys").status == 200
    assert client.output == b""
    imports.finish()
    port.settle()
    assert client.output.startswith(b"HTTP/1.1 %d " % status)
