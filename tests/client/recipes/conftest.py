"""Captures the warnings that recipes log."""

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
