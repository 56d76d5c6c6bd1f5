"""Observes the completion of a Deferred that other code owns."""

from __future__ import annotations

from typing import Any

from twisted.internet.defer import Deferred


def completion_of(deferred: Deferred[Any]) -> Deferred[None]:  # any result type
    """
    Return a Deferred that fires with None after another, without taking its result.
    """
    done: Deferred[None] = Deferred()

    def notify_and_pass_through(result: object) -> object:
        done.callback(None)
        return result

    deferred.addBoth(notify_and_pass_through)
    return done
