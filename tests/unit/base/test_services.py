"""Tests the service that is made of two functions."""

from collections.abc import Coroutine

import pytest
from twisted.internet.defer import Deferred

from kvd.base.services import FunctionService


class CompiledCoroutine(Coroutine):
    """Like a coroutine of the native build, it is no ``types.CoroutineType``."""

    def __init__(self, coroutine):
        self._coroutine = coroutine

    def send(self, value):
        return self._coroutine.send(value)

    def throw(self, *error):
        return self._coroutine.throw(*error)

    def __await__(self):
        return self._coroutine.__await__()


@pytest.mark.parametrize("kind", [lambda coroutine: coroutine, CompiledCoroutine])
@pytest.mark.parametrize("method", ["startService", "stopService"])
def test_service_runs_a_coroutine_and_waits_for_it(kind, method):
    work, results = Deferred(), []

    async def wait():
        return await work

    def call():
        return kind(wait())

    getattr(FunctionService("test", call, call), method)().addBoth(results.append)
    assert not results
    work.callback("done")
    assert results == ["done"]
