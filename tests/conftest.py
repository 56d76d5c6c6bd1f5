"""Log of a test: an unexpected failure fails it, and its lines can be checked."""

from __future__ import annotations

import gc
import os
import signal
from collections.abc import Iterator

import pytest
from hypothesis import HealthCheck, settings
from twisted.logger import LogEvent, formatEvent, globalLogPublisher
from twisted.python.failure import Failure

import kvd.base.value_class
from kvd.base.process.gc_pauses import YOUNG_MAX
from kvd.base.process.logs import is_compiled

# No test fails because the machine is busy.
settings.register_profile(
    "patient", deadline=None, suppress_health_check=[HealthCheck.too_slow]
)
settings.load_profile("patient")

# A shell's "make test &" has SIGINT ignored, and so would all that tests start and end by it.
if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    signal.signal(signal.SIGINT, signal.default_int_handler)

# "compiled" where the Makefile means to test native code.
if (os.environ.get("KVD_TESTED") == "compiled") != is_compiled():
    raise pytest.UsageError(f"tests found {kvd.base.value_class.__file__}")


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Put files with slow tests first: at the end, others would wait for the last of them."""
    slow = {item.path for item in items if "slow" in item.keywords}
    items.sort(key=lambda item: item.path not in slow)


def pytest_collection_finish() -> None:
    """
    Spare the garbage collector all modules and tests, which stay to the end anyway; and let it come
    as seldom as in a member.
    """
    gc.collect()
    gc.freeze()
    gc.set_threshold(YOUNG_MAX)


@pytest.fixture(autouse=True)
def logged_failures() -> Iterator[list[Failure]]:
    """
    Failures that Twisted logged during the test, the unhandled ones included.

    A test that expects some takes the fixture, looks at them and clears the list.
    """
    failures: list[Failure] = []

    def observe(event: LogEvent) -> None:
        if "log_failure" in event:
            failures.append(event["log_failure"])

    globalLogPublisher.addObserver(observe)
    try:
        yield failures
    finally:
        globalLogPublisher.removeObserver(observe)
    assert not failures, "\n".join(f.getTraceback() for f in failures)


@pytest.fixture
def log_lines() -> Iterator[list[str]]:
    """Level and text of each event."""
    lines: list[str] = []

    def observe(event: LogEvent) -> None:
        lines.append(f"{event['log_level'].name} {formatEvent(event)}")

    globalLogPublisher.addObserver(observe)
    yield lines
    globalLogPublisher.removeObserver(observe)
