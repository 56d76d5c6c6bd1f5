"""The errors and warnings of a test whose virtual time leads nowhere."""

from __future__ import annotations


class WaitTimeout(AssertionError):
    """
    The awaited result did not come in the given time.

    The text lists requests under way, faults, and the waiting coroutine.

    .. versionadded:: 1.0
    """


class TooManyIterations(AssertionError):
    """
    Calls repeat and time does not pass: an endless loop.

    The text says which calls they were.

    .. versionadded:: 1.0
    """


class LeftoverWarning(UserWarning):
    """
    The program under test left something open, or never met a planned fault.

    .. versionadded:: 1.0
    """
