"""
Requests of v3 that take many turns, under every fault.

The constants that make a step short are replaced, which native code does not allow: so these
tests are not among those of ``make on-native``.
"""

import pytest

from kvd.replica.node import driver
from kvd.store.mvcc import machine, ranges, transaction, watchers
from tests.simulator import __main__ as simulator
from tests.simulator.__main__ import describe


@pytest.mark.parametrize("seed", [2, 14, 20])
def test_requests_that_take_many_turns_keep_every_promise(seed, monkeypatch):
    """Each turn takes one step, and each step one key."""
    monkeypatch.setattr(driver, "APPLY_SECONDS", 0.0)
    monkeypatch.setattr(machine, "STEP_KEYS", 0)
    monkeypatch.setattr(machine, "GC_STEP_CHANGES", 1)
    monkeypatch.setattr(ranges, "STEP_KEYS", 2)
    monkeypatch.setattr(transaction, "STEP_KEYS", 1)
    monkeypatch.setattr(watchers, "CALLBACKS_MAX", 1)
    report = simulator.simulate(seed)
    assert not report.problem, describe(report)
    assert report.counts["long_request"]
