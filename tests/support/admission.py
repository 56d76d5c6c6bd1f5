"""Admission control for tests that run on a simulated clock."""

from collections.abc import Callable
from itertools import count

from kvd.base.after_reading import AfterReading
from kvd.config import Config
from kvd.net.admission.control import AdmissionControl
from kvd.net.admission.scheduler import QUANTUM_SECONDS


def ticking_clock(readings_per_quantum: int = 16) -> Callable[[], float]:
    """Return a deterministic cost clock that advances each time it is read."""
    return count(1.0, QUANTUM_SECONDS / readings_per_quantum).__next__


def step_clock() -> Callable[[], float]:
    """Return a cost clock on which a queued step takes its nominal millisecond."""
    return ticking_clock(3)


def admission_control(clock, cost_seconds=None, **options) -> AdmissionControl:
    """Return admission control with the given configuration options."""
    return AdmissionControl(clock, AfterReading(clock), Config(**options), cost_seconds)


def assert_nothing_is_charged(admission: AdmissionControl) -> None:
    """Check that clients that have all disconnected left nothing behind."""
    ledger = admission.ledger
    assert ledger.used_bytes == 0
    assert not (ledger._by_flow or ledger._watched or ledger._shared)
    for pool in ledger._pools:
        assert not (pool.waiting or pool.held or pool.lapsed or pool.owned_bytes)
    assert not (admission.apply_budget._admitted or admission.apply_budget._waiting)
    assert not (
        admission.backpressure._waiting or admission.backpressure.expected_bytes
    )
    assert not admission.scheduler.root.queue
    assert admission.scheduler.current is None
    for principal in admission.principals:
        assert (principal.flows, principal.reserved_bytes) == ({}, 0), principal.name
