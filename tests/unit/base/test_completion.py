"""Tests for waiting on a Deferred without consuming its result."""

from twisted.internet.defer import fail, succeed

from kvd.base.completion import completion_of
from kvd.errors import StorageError


def test_observing_completion_of_a_deferred_does_not_consume_its_result():
    for made in (succeed(1), fail(StorageError("x"))):
        fired = []
        completion_of(made).addCallback(fired.append)
        assert fired == [None]
        made.addErrback(lambda failure: failure.trap(StorageError))
