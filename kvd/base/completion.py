"""Observes the completion of a Deferred that other code owns."""

from __future__ import annotations

from typing import Any

from twisted.internet.defer import Deferred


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
