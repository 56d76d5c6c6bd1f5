"""
Polls for conditions that depend on other processes.

Tests never assert how fast a member is, because a busy machine slows everything down.
The generous timeout only catches conditions that never become true.
"""

import time
from collections.abc import Callable

WAIT_TIMEOUT_SECONDS = 120.0


def until[Found](
    holds: Callable[[], Found], what: str | Callable[[], object] = "what is waited for"
) -> Found:
    """
    Call ``holds`` until it returns a true value, and return that value.

    :param what: the failure message on timeout, or a function that returns diagnostics
        such as a log.
    """
    deadline = time.monotonic() + WAIT_TIMEOUT_SECONDS
    while not (found := holds()):
        assert time.monotonic() < deadline, what if isinstance(what, str) else what()
        time.sleep(0.03)
    return found
