"""
A request that has ended is freed by reference counting.

Objects in a reference cycle would keep their buffers until a garbage collection,
although the ledger has released them.
"""

import gc

import pytest

from tests.fuzzer.cases import V2_PATHS, request_step
from tests.fuzzer.member import CallClock, Member, Socket
from tests.fuzzer.runner import Run

KEY = {"prefix": "a", "size": 0, "unique": False}
LARGE = {"prefix": "a", "size": 20_000, "unique": False}
CALLS = {
    "put": ("etcdserverpb.KV/Put", [["key", 1, KEY], ["value", 1, LARGE]]),
    "range": ("etcdserverpb.KV/Range", [["key", 1, KEY]]),
    "watch": ("etcdserverpb.Watch/Watch", [["create_request", 1, [["key", 1, LARGE]]]]),
    "keep-alive": ("etcdserverpb.Lease/LeaseKeepAlive", [["ID", 1, 1]]),
    "snapshot": ("etcdserverpb.Maintenance/Snapshot", []),
    "changes": ("kvdpb.History/ListChanges", [["key", 1, KEY], ["limit", 1, 1000]]),
}
V2 = {"api": "v2", "path": "", "key": KEY, "value": 20_000, "filler": "x"}
REQUESTS = (
    {
        f"{api} {name}": request_step("v3", api=api, method=f"/{path}", message=message)
        for api in ("grpc", "gateway")
        for name, (path, message) in CALLS.items()
    }
    | {
        "v2 put": request_step("v2", verb="PUT", query={}, **V2),
        "v2 watch": request_step("v2", verb="GET", query={"wait": "true"}, **V2),
    }
    | {
        path: request_step("v2", verb="GET", query={}, **V2 | {"path": path})
        for path in (*V2_PATHS, "/readyz", "/backup/snapshot")
    }
)
RESET = {"do": "reset", "every": 1, "reverse": False}


@pytest.fixture(scope="module")
def member():
    return Member(CallClock())


@pytest.fixture
def without_collections():
    gc.collect(0)
    gc.disable()
    yield
    gc.set_debug(0)
    gc.garbage.clear()
    gc.enable()


@pytest.fixture
def with_quick_aging(monkeypatch):
    """Age all objects before each read is handled, and after each iteration."""

    def then_collect(method):
        def call(*arguments):
            result = method(*arguments)
            gc.collect(1)
            return result

        return call

    monkeypatch.setattr(Socket, "recv", then_collect(Socket.recv))
    monkeypatch.setattr(Member, "iterate", then_collect(Member.iterate))
    gc.freeze()  # Hide the garbage of other tests, and keep the full collection short.


def steps_that_abandon(name: str) -> list[dict]:
    steps = [
        {**REQUESTS[name], "lane": lane, "until": until, "http2": http2}
        for lane in (0, 1)
        for until in ("end", "part")
        for http2 in (False, True)
    ]
    return [*steps, {**steps[-1], **RESET}]


def play(member: Member, steps: list[dict]) -> None:
    run = Run(member, {"connections": 1, "addresses": 1, "steps": steps})
    run.play()
    run.disconnect()


def classes_of_garbage(generation: int) -> set[type]:
    gc.set_debug(gc.DEBUG_SAVEALL)
    gc.collect(generation)
    return {type(item) for item in gc.garbage}


@pytest.mark.usefixtures("without_collections")
@pytest.mark.parametrize("name", REQUESTS)
def test_abandoned_requests_leave_no_reference_cycles(member, name):
    play(member, steps_that_abandon(name))
    classes = classes_of_garbage(0)
    prefixes = ("kvd.net.", "kvd.frontend.")
    assert {item for item in classes if item.__module__.startswith(prefixes)} == set()


@pytest.mark.usefixtures("without_collections", "with_quick_aging")
@pytest.mark.parametrize("name", REQUESTS)
def test_requests_that_have_waited_leave_no_old_garbage(member, name):
    """This also covers small objects, and the cycles that libraries create."""
    play(member, steps_that_abandon(name))
    assert classes_of_garbage(2) == set()
