"""Waits for a Deferred that belongs to other code."""

from __future__ import annotations

from typing import Any

from twisted.internet.defer import Deferred


def completion_of(
    deferred: Deferred[Any],
) -> Deferred[None]:  # Any: whatever it fires with
    """Fires when another Deferred has fired, and leaves its result to its owner."""
    done: Deferred[None] = Deferred()

    def pass_on(result: object) -> object:
        done.callback(None)
        return result

    deferred.addBoth(pass_on)
    return done
