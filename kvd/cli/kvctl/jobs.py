"""
Runs blocking calls in threads, so that an unresponsive member cannot delay Ctrl-C.
"""

from collections.abc import Callable, Iterable
from concurrent.futures import Future, wait
from functools import partial
from threading import Semaphore, Thread
from typing import Final

JOBS_MAX: Final = 16
_WAKE_SECONDS: Final = 0.2


def wait_for_result[Out](pending: Future[Out]) -> Out:
    """Wait for a future, and handle Ctrl-C promptly meanwhile."""
    # Python can miss a signal that arrives just as a blocking wait starts, until that
    # wait returns.
    while not pending.done():
        wait([pending], _WAKE_SECONDS)
    return pending.result()


class JobPool:
    """
    Runs up to ``JOBS_MAX`` jobs at a time, and abandons them when the process exits.

    The standard pools do not fit. ``ThreadPoolExecutor`` waits for its threads at exit,
    and ``multiprocessing`` needs a writable ``/dev/shm``, which some sandboxes lack.
    """

    def __init__(self) -> None:
        self._slots = Semaphore(JOBS_MAX)

    def submit[Out](self, job: Callable[..., Out], *args: object) -> Callable[[], Out]:
        """
        Start a job, and return a function that waits for its result or raises its
        error.
        """
        pending: Future[Out] = Future()

        def run() -> None:
            with self._slots:
                try:
                    pending.set_result(job(*args))
                except BaseException as error:  # noqa: BLE001 -- raised by the waiter
                    pending.set_exception(error)

        Thread(target=run, daemon=True).start()
        return partial(wait_for_result, pending)

    def map[In, Out](self, job: Callable[[In], Out], items: Iterable[In]) -> list[Out]:
        """Run a job for each item; return the results in the items' order."""
        waiters = [self.submit(job, item) for item in items]
        return [result() for result in waiters]
