"""``PendingWrite``, which carries the response to a v2 or v3 key write."""

from weakref import ref

import pytest
from twisted.internet.defer import CancelledError, Deferred
from twisted.python.failure import Failure

from kvd.errors import KvdError
from kvd.frontend.writes import PendingWrite

pytestmark = pytest.mark.source_only("fakes a compiled class")


class Recorder:
    """Stands for everything around a write, and records the calls in order."""

    def __init__(self, render=lambda _, outcome: outcome, context=None):
        self.events = []
        self.write = write = PendingWrite(render, context, permit=self)
        write.withdraw = lambda: self.events.append("withdrawn")
        write.observer = self._recorder("observed")
        write.listener = self._recorder("response"), self._recorder("failure")

    def _recorder(self, name):
        return lambda outcome: self.events.append(
            (name, outcome.type if isinstance(outcome, Failure) else outcome)
        )

    def release(self):
        self.events.append("released")


def test_response_is_observed_and_then_delivered_only_once():
    seen = Recorder()
    seen.write.proposal_applied("ok")
    seen.write.finish("again")
    assert seen.events == ["released", ("observed", "ok"), ("response", "ok")]


@pytest.mark.parametrize(
    ("render", "error"),
    [
        (lambda _, outcome: Failure(outcome), KvdError),
        (lambda *_: 1 / 0, ZeroDivisionError),
    ],
)
def test_returned_or_raised_error_fails_the_write(render, error):
    seen = Recorder(render)
    seen.write.proposal_failed(KvdError())
    assert seen.events == ["released", ("observed", error), ("failure", error)]


def test_canceled_write_keeps_its_permit_until_its_proposal_ends():
    seen = Recorder(lambda *_: seen.events.append("rendered"))
    seen.write.cancel()
    assert seen.events == [("observed", CancelledError), "withdrawn"]
    seen.write.proposal_applied("ok")
    assert seen.events[2:] == ["released"]


def test_canceled_write_frees_its_request():
    request = {"a large value"}
    seen, alive = Recorder(context=request), ref(request)
    del request
    assert alive()
    seen.write.cancel()
    assert alive() is None


def test_canceling_a_write_stops_the_rendering_of_its_response():
    seen = Recorder(lambda *_: Deferred(lambda _: seen.events.append("stopped")))
    seen.write.proposal_applied("ok")
    seen.write.cancel()
    assert seen.events[1:] == [("observed", CancelledError), "withdrawn", "stopped"]


def test_deferred_of_a_write_fires_once_the_response_is_rendered():
    rendering = Deferred()
    write = Recorder(lambda *_: rendering).write
    response = write.as_deferred()
    write.proposal_applied("ok")
    assert not response.called
    rendering.callback("large")
    assert response.result == "large"


def test_canceling_the_deferred_of_a_write_withdraws_it():
    seen = Recorder()
    response = seen.write.as_deferred()
    response.addErrback(lambda failure: failure.trap(CancelledError)).cancel()
    assert seen.events == [("observed", CancelledError), "withdrawn"]
