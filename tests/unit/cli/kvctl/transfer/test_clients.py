"""``run_concurrently`` treats a single item as it treats several."""

import pytest
from twisted.internet.defer import CancelledError, Deferred

from kvd.cli.kvctl.transfer.clients import run_concurrently

pytestmark = pytest.mark.parametrize("count", [1, 3])


def start(count):
    """Return the run, the Deferreds that its items wait for, and its outcomes."""

    async def work(waiting):
        await waiting

    items, outcomes = [Deferred() for _ in range(count)], []
    running = Deferred.fromCoroutine(run_concurrently(iter(items), work))
    running.addCallbacks(outcomes.append, lambda it: outcomes.append(it.type))
    return running, items, outcomes


@pytest.mark.parametrize(
    ("result", "outcome"), [("done", None), (KeyError(), KeyError)]
)
def test_run_completes_with_its_last_item(count, result, outcome):
    _, (*others, last), outcomes = start(count)
    for item in others:
        item.callback(None)
    assert outcomes == []
    (last.errback if outcome else last.callback)(result)
    assert outcomes == [outcome]


def test_canceling_a_run_cancels_every_item(count):
    running, items, outcomes = start(count)
    running.cancel()
    assert all(item.called for item in items)
    assert outcomes == [CancelledError]
