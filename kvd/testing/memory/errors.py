"""Errors and warnings for in-memory tests that hang, loop or leak resources."""


class WaitTimeout(AssertionError):
    """
    The awaited result did not arrive within the given virtual time.

    The message lists the pending requests, the active faults and the waiting coroutine.
    """


class TooManyIterations(AssertionError):
    """
    The reactor is in an infinite loop, so virtual time cannot pass.

    The message names the functions that are called repeatedly.
    """


class LeftoverWarning(UserWarning):
    """The test left a resource open, or did not trigger an injected fault."""
