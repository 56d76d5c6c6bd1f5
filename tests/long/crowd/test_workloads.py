"""The crowd test counts a client as served only if it got the right data."""

import asyncio

import pytest

from tests.long.crowd.clients import RequestFailed
from tests.long.crowd.workloads import Crowd, Workload, watch


def errors_of_watch(*steps: object) -> dict[str, int]:
    crowd = Crowd(Workload(watch, "grpc", 1, 1), [], [])

    async def events():
        for step in steps:
            if isinstance(step, Exception):
                raise step
            yield [crowd.value[:step]]

    asyncio.run(crowd.gather([crowd.expect_events(events(), 2)]))
    return dict(crowd.errors)


def test_crowd_watcher_that_receives_every_value_has_no_error():
    assert errors_of_watch(1024, 1024) == {}


@pytest.mark.parametrize(
    ("steps", "error"),
    [
        ([1024], "missing or wrong events"),
        ([1024, 1023], "missing or wrong events"),
        ([1024, RequestFailed("shed")], "shed"),
        ([ConnectionResetError()], "ConnectionResetError"),
        ([TimeoutError()], "TimeoutError"),
    ],
)
def test_crowd_watcher_that_misses_a_value_is_counted_by_cause(steps, error):
    assert errors_of_watch(*steps) == {error: 1}
