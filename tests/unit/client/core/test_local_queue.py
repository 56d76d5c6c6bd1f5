"""Tests of the order in which a client admits its waiters to the cluster."""

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock

from kvd.client.core.local_queue import LocalQueue
from tests.unit.client.recipes.wire import cancel


@pytest.mark.parametrize(
    ("canceled", "expected"),
    [
        pytest.param([0, 1], [16, 17], id="not after one that never queued"),
        pytest.param([16, 0], [17], id="not after one that was still queued"),
        pytest.param([0, 16, 1], [16, 20, 17], id="once after one admitted late"),
        pytest.param([0, 16, 20], [16, 20, 17], id="not after one that has jumped"),
    ],
)
def test_newest_waiter_jumps_the_local_queue(canceled, expected):
    clock, started = Clock(), []
    queue = LocalQueue(clock)
    waits = [
        queue.run(lambda _, number=number: started.append(number) or Deferred(), "")
        for number in range(21)
    ]
    for number in canceled:
        cancel(waits[number])
        clock.advance(0)
    assert started[16:] == expected
