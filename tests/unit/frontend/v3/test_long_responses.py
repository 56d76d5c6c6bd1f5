"""Large v3 responses reserve memory, and release it however they end."""

import gc

import pytest
from twisted.internet.defer import CancelledError
from twisted.internet.task import Clock

from kvd.frontend.v3.calls import ChunkedMessage
from kvd.frontend.v3.failures import translate_error
from kvd.frontend.v3.kv.responses import repeated_field_response
from kvd.frontend.v3.long_responses import SHED_ERROR, LongResponses
from kvd.net.admission.memory_ledger import SMALL_BYTES
from kvd.store.mvcc.rpc_errors import Status
from tests.support.admission import admission_control

SIZE = 1 << 20


class ResponseHarness:
    """Builds equal-sized responses, of which one client may have two at a time."""

    def __init__(self):
        self.clock = Clock()
        self.admission = admission_control(self.clock, client_memory_bytes=40 * SIZE)
        self.ledger = self.admission.ledger
        self.responses = LongResponses(self.admission, self.clock)
        self.begun = []
        self.built = {}

    def request(self, name, size=SIZE, written=None):
        """Request a response. The first letter of ``name`` is the client's address."""

        def steps():
            yield from [None] * 99
            return ChunkedMessage(3, iter([b"abc"]))

        def begin():
            self.begun.append(name)
            return steps()

        scheduler = self.admission.scheduler
        scheduler.switch_flow(self.admission.track_connection(name[0]))
        result = self.responses.build(size, begin, written=written)
        scheduler.switch_flow(None)
        return result.addCallback(lambda response: self.built.update({name: response}))

    def run(self):
        self.clock.advance(0)


@pytest.fixture
def harness():
    gc.disable()  # releasing memory must not rely on the cycle collector
    yield ResponseHarness()
    gc.enable()


def test_large_response_waits_until_earlier_ones_to_the_same_client_free_memory(
    harness,
):
    for name in ("a1", "a2", "a3", "b1"):
        harness.request(name)
    harness.run()
    assert harness.begun == ["a1", "a2", "b1"]
    for name in ("a1", "b1"):
        assert b"".join(harness.built[name].chunks) == b"abc"
    harness.run()
    assert harness.begun == ["a1", "a2", "b1", "a3"]


@pytest.mark.parametrize("are_built", [False, True])
def test_canceled_responses_release_their_memory(harness, are_built):
    results = [harness.request(f"a{number}") for number in range(40)]
    if are_built:
        harness.run()
        assert len(harness.built) == 2
    for result in results:
        result.addErrback(lambda failure: failure.trap(CancelledError))
        result.cancel()
    harness.built.clear()
    harness.run()
    assert harness.ledger.used_bytes == 0
    harness.request("a-last")
    harness.run()
    assert "a-last" in harness.built


def test_failed_response_releases_its_memory(harness):
    def fail_later():
        yield from [None] * 9
        raise ZeroDivisionError

    def fail():
        raise ZeroDivisionError

    failures = []
    for begin in (fail, fail_later) * 9:
        harness.responses.build(SIZE, begin).addErrback(failures.append)
        harness.run()
    assert len(failures) == 18
    assert harness.ledger.used_bytes == 0


def test_small_response_does_not_wait_for_memory(harness):
    for _ in range(3):
        harness.responses.build(SIZE, lambda: (None for _ in range(99)))
    small = harness.responses.build(
        SMALL_BYTES, lambda: repeated_field_response(b"", b"\x12", [b"a"])
    )
    assert small == b"\x12\x01a"


def test_response_larger_than_the_memory_budget_does_not_block_other_responses(harness):
    harness.request("a1")
    harness.request("b1", 100 * SIZE)
    harness.run()
    assert sorted(harness.built) == ["a1", "b1"]


def test_memory_reserved_for_a_canceled_response_is_not_leaked(harness):
    results = [harness.request(name) for name in ("a1", "a2", "a3")]
    for result in results:  # The last one is granted, but not notified yet.
        result.addErrback(lambda failure: failure.trap(CancelledError))
        result.cancel()
    harness.run()
    assert (harness.begun, harness.ledger.used_bytes) == (["a1", "a2"], 0)


@pytest.mark.source_only("patches compiled code")
@pytest.mark.parametrize("written", [0, 7])
def test_error_for_a_response_dropped_for_memory_says_if_the_write_was_applied(
    harness, written
):
    errors = []
    harness.admission.scheduler.queue_task = lambda *_: None  # The steps never finish.
    for number in range(41):
        harness.request(f"a{number}", written=written).addErrback(
            lambda failure: errors.append(translate_error(failure.value))
        )
    harness.run()
    if written:
        assert errors[0].status == Status.UNKNOWN
        assert "was applied at revision 7" in errors[0].text
    else:
        assert errors[0] == SHED_ERROR
