"""Fixtures that the tests of the repository share."""

from ctypes import CDLL, c_ulong

import pytest

PR_SET_CHILD_SUBREAPER = 36


@pytest.fixture
def runs_checks():
    """
    Stop adopting orphans after a test that has run checks in this process.

    Nothing would reap them, so a later test would wait forever for one to disappear.
    """
    yield
    CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, *map(c_ulong, (0, 0, 0, 0)))
