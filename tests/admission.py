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


def admission_control(clock, cost_seconds=None, **options) -> AdmissionControl:
    """Return admission control with the given configuration options."""
    return AdmissionControl(clock, AfterReading(clock), Config(**options), cost_seconds)
