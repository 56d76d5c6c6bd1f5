"""Waits for the completion of Deferreds."""

from collections.abc import Coroutine, Iterable
from typing import Any, cast

from twisted.internet.defer import Deferred, FirstError, ensureDeferred, gatherResults
from twisted.python.failure import Failure


# The Deferred's result is never used, so it may have any type.
def completion_of(deferred: Deferred[Any]) -> Deferred[None]:
    """
    Return a Deferred that fires with None once ``deferred`` has fired.

    The result or failure of ``deferred`` is left for its own callbacks.
    """
    done: Deferred[None] = Deferred()

    def notify_and_pass_through(result: object) -> object:
        done.callback(None)
        return result

    deferred.addBoth(notify_and_pass_through)
    return done


def gather[T](
    work: Iterable[Deferred[T] | Coroutine[Any, Any, T]],
) -> Deferred[list[T]]:
    """Run work concurrently, and fire with all results or with the first failure."""

    def unwrap(failure: Failure) -> Failure:
        return cast(FirstError, failure.value).subFailure

    pending = [ensureDeferred(item) for item in work]
    return gatherResults(pending, consumeErrors=True).addErrback(unwrap)
