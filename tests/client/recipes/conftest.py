"""Captures the warnings that recipes log, and makes their requests predictable."""

import pytest
from twisted.logger import LogLevel, globalLogPublisher


@pytest.fixture
def logged_warnings():
    """Collect the warnings that are logged during the test."""
    warnings = []

    def observe(event):
        if event["log_level"] is LogLevel.warn:
            warnings.append(event)

    globalLogPublisher.addObserver(observe)
    yield warnings
    globalLogPublisher.removeObserver(observe)


@pytest.fixture(autouse=True)
def anonymous_process(monkeypatch):
    """Keep the host name and PID out of the values that the tests compare."""
    monkeypatch.setattr("kvd.client.recipes.lock.describe_process", lambda: "")
