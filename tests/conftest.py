"""Shared pytest setup, including failing any test that logs an unexpected failure."""

import gc
import os
import signal
import sys
from collections.abc import Iterator
from unittest import TestCase

import pytest
from hypothesis import HealthCheck, settings
from twisted.logger import LogEvent, formatEvent, globalLogPublisher
from twisted.python.failure import Failure

import kvd.base.value_class
from kvd.base.process.garbage import YOUNG_MAX
from kvd.base.process.logs import is_compiled
from tests.support import hangs, native
from tests.support.sizes import IS_SMALL, random_runs
from tests.support.variables import remove_user_settings

# Disable Hypothesis's timing checks, so that a busy machine cannot fail a test.
settings.register_profile(
    "no-deadline",
    deadline=None,
    max_examples=random_runs(100),
    suppress_health_check=[HealthCheck.too_slow],
)
settings.load_profile("no-deadline")

# A background "make test &" ignores SIGINT and SIGQUIT, and nohup ignores SIGHUP.
# Subprocesses would inherit that, and tests could not stop them with these signals.
if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    signal.signal(signal.SIGINT, signal.default_int_handler)
for number in (signal.SIGQUIT, signal.SIGHUP):
    if signal.getsignal(number) is signal.SIG_IGN:
        signal.signal(number, lambda *_: None)  # A handler is not inherited.

# The Makefile sets TEST_BUILD to "compiled" when it tests the native build.
if (os.environ.get("TEST_BUILD") == "compiled") != is_compiled():
    raise pytest.UsageError(f"tests found {kvd.base.value_class.__file__}")

remove_user_settings()

# In make unit, a test may import this plugin before the file that enables it has been
# collected. pytest would then warn that it is too late to rewrite its assertions.
pytest.register_assert_rewrite("kvd.testing.fixtures")


def pytest_configure(config: pytest.Config) -> None:
    config.pluginmanager.register(hangs)
    if is_compiled():
        config.pluginmanager.register(native)
    # Collection creates millions of objects that live until the end of the run.
    gc.set_threshold(100 * YOUNG_MAX)


def pytest_pycollect_makeitem(collector: pytest.Module, name: str, obj: object) -> None:
    """Reject ``TestCase`` classes, which pytest would ignore (see pyproject.toml)."""
    if (
        isinstance(obj, type)
        and issubclass(obj, TestCase)
        and obj.__module__ == collector.module.__name__
        and getattr(obj, "__test__", True)
    ):
        raise collector.CollectError(f"write the tests of {name} as functions")


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Leave out the exhaustive tests at the small size, and choose the order."""
    if IS_SMALL:
        items[:] = [item for item in items if not item.get_closest_marker("exhaustive")]
    # Files with slow tests run first, so that parallel workers finish together.
    slow = {item.path for item in items if "slow" in item.keywords}
    items.sort(key=lambda item: item.path not in slow)


def _forbid_skip_in_ci(report):
    if report.skipped and os.environ.get("CI") == "true":
        report.outcome = "failed"
        report.longrepr = f"with CI=true, nothing may be skipped: {report.longrepr}"
    return report


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport():
    return _forbid_skip_in_ci((yield))


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report():
    return _forbid_skip_in_ci((yield))


def pytest_collection_finish() -> None:
    """
    Make garbage collection cheap, with the same threshold as in a member.

    Modules and test items live until the end of the run, so they are frozen.
    """
    gc.collect()
    gc.freeze()
    gc.set_threshold(YOUNG_MAX)


@pytest.fixture(autouse=True)
def eager_imports() -> Iterator[None]:
    """Fail a test that leaves the tools' lazy imports on, for all later tests."""
    before = sys.get_lazy_imports()
    yield
    if sys.get_lazy_imports() != before:
        sys.set_lazy_imports(before)
        sys.set_lazy_imports_filter(None)
        pytest.fail("the test has made imports lazy; run the tool in a subprocess")


@pytest.fixture(autouse=True)
def logged_failures() -> Iterator[list[Failure]]:
    """
    Collect the failures logged during a test, and fail the test if any remain.

    A test that expects failures requests this fixture, checks the list and clears it.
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
    """Collect each log event as a string with its level and message."""
    lines: list[str] = []

    def observe(event: LogEvent) -> None:
        lines.append(f"{event['log_level'].name} {formatEvent(event)}")

    globalLogPublisher.addObserver(observe)
    yield lines
    globalLogPublisher.removeObserver(observe)
