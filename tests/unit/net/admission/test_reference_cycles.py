"""
A request that has ended is freed by reference counting.

A member rarely runs a full garbage collection. Objects in a reference cycle would keep
their buffers long after the ledger has released them.
"""

import gc

import pytest

from tests.fuzzer.cases import request_step
from tests.fuzzer.member import CallClock, Member
from tests.fuzzer.runner import Run

KEY = {"prefix": "a", "size": 0, "unique": False}
LARGE = {"prefix": "a", "size": 20_000, "unique": False}
CALLS = {
    "put": ("KV/Put", [["key", 1, KEY], ["value", 1, LARGE]]),
    "range": ("KV/Range", [["key", 1, KEY]]),
    "watch": ("Watch/Watch", [["create_request", 1, [["key", 1, LARGE]]]]),
    "keep-alive": ("Lease/LeaseKeepAlive", [["ID", 1, 1]]),
}
V2 = {"api": "v2", "path": "", "key": KEY, "value": 20_000, "filler": "x"}
REQUESTS = {
    f"{api} {name}": request_step(
        "v3", api=api, method=f"/etcdserverpb.{path}", message=message
    )
    for api in ("grpc", "gateway")
    for name, (path, message) in CALLS.items()
} | {
    "v2 put": request_step("v2", verb="PUT", query={}, **V2),
    "v2 watch": request_step("v2", verb="GET", query={"wait": "true"}, **V2),
}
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


@pytest.mark.usefixtures("without_collections")
@pytest.mark.parametrize("name", REQUESTS)
def test_abandoned_requests_leave_no_reference_cycles(member, name):
    steps = [
        {**REQUESTS[name], "lane": lane, "until": until, "http2": http2}
        for lane in (0, 1)
        for until in ("end", "part")
        for http2 in (False, True)
    ]
    steps.append({**steps[-1], **RESET})
    run = Run(member, {"connections": 1, "addresses": 1, "steps": steps})
    run.play()
    run.disconnect()
    gc.set_debug(gc.DEBUG_SAVEALL)
    gc.collect(0)
    classes = {type(item) for item in gc.garbage}
    prefixes = ("kvd.net.", "kvd.frontend.")
    assert {item for item in classes if item.__module__.startswith(prefixes)} == set()
