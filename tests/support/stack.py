"""Makes the depth at which C code raises ``RecursionError`` the same on every host."""

import threading
from concurrent.futures import ThreadPoolExecutor

_STACK_BYTES = 4 << 20

TOO_DEEP = 100_000
"""A depth of nesting that no Python's JSON parser reaches on that stack."""


def call_on_fixed_stack(function, *arguments):
    """
    Call a function in a thread with a stack of 4 MiB, and return its result.

    Only the size of the stack limits the depth of JSON documents, and that of the main
    thread depends on ``ulimit -s``.
    """
    before = threading.stack_size(_STACK_BYTES)
    try:
        with ThreadPoolExecutor(1) as thread:
            return thread.submit(function, *arguments).result()
    finally:
        threading.stack_size(before)
