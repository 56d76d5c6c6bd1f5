"""
Runs blocking calls in threads, so that an unresponsive member cannot delay Ctrl-C.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from multiprocessing.pool import ThreadPool
from typing import TYPE_CHECKING, Final, TypeVar

if TYPE_CHECKING:
    from kvd.cli.kvctl.command import Context

JOBS_MAX: Final = 16
_WAKE_SECONDS: Final = 0.2
In = TypeVar("In")
Out = TypeVar("Out")


class JobPool:
    """
    A thread pool whose unfinished jobs are abandoned when the command exits.

    :param max_concurrent: number of jobs that run at the same time. Others are queued.
    """

    def __init__(self, context: Context, max_concurrent: int = JOBS_MAX) -> None:
        self._threads = ThreadPool(max_concurrent)
        context.closing.callback(self._threads.terminate)

    def submit(self, job: Callable[..., Out], *args: object) -> Callable[[], Out]:
        """
        Start a job, and return a function that waits for its result or raises its
        error.
        """
        pending = self._threads.apply_async(job, args)

        def result() -> Out:
            # Poll with a short timeout, so that Ctrl-C is handled promptly. Python can
            # miss a signal that arrives just as a blocking wait starts, until that wait
            # returns.
            while not pending.ready():
                pending.wait(_WAKE_SECONDS)
            return pending.get()

        return result

    def map(self, job: Callable[[In], Out], items: Iterable[In]) -> list[Out]:
        """Run a job for each item; return the results in the items' order."""
        waiters = [self.submit(job, item) for item in items]
        return [result() for result in waiters]
