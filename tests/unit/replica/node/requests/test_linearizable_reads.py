"""Batching, retrying and releasing of ReadIndex rounds."""

import pytest
from twisted.internet.task import Clock

from kvd.errors import Unavailable, UnavailableReason
from kvd.net.admission.scheduler import QUANTUM_SECONDS
from kvd.replica.node.requests.linearizable_reads import LinearizableReads
from tests.support.admission import admission_control


class FakeRaftCore:
    """Records ReadIndex contexts, and rejects them while there is no leader."""

    def __init__(self) -> None:
        self.requested_contexts: list[int] = []
        self.has_leader = True

    def start_round(self, context: int) -> bool:
        if self.has_leader:
            self.requested_contexts.append(context)
        return self.has_leader


@pytest.fixture
def core() -> FakeRaftCore:
    return FakeRaftCore()


@pytest.fixture
def reads(core: FakeRaftCore) -> LinearizableReads:
    return LinearizableReads(
        core.start_round, admission_control(Clock()).scheduler, pending_max=3
    )


def result(deferred):
    got = []
    deferred.addBoth(got.append)
    return got[0] if got else None


def release(reads, applied_index):
    reads.serve_confirmed_reads(applied_index)


def test_reads_in_one_reactor_iteration_share_a_read_index_request(core, reads):
    first, second = (
        reads.wait_for_read_index(now=0.0),
        reads.wait_for_read_index(now=0.0),
    )
    reads.start_read_index_round(now=0.0)
    assert core.requested_contexts == [1]
    reads.confirm_read_index(1, 5)
    release(reads, 5)
    assert (result(first), result(second)) == (5, 5)


def test_linearizable_read_waits_until_its_read_index_is_applied(core, reads):
    """A read is served only after its read index has been applied."""
    read_result = reads.wait_for_read_index(now=0.0)
    reads.start_read_index_round(now=0.0)
    reads.confirm_read_index(1, 5)
    release(reads, 4)
    assert not read_result.called
    release(reads, 6)
    assert result(read_result) == 6


def test_each_read_waits_for_the_read_index_of_its_own_round(core, reads):
    results = []
    for index in (5, 8):
        results.append(reads.wait_for_read_index(now=0.0))
        reads.start_read_index_round(now=0.0)
        reads.confirm_read_index(core.requested_contexts[-1], index)
    release(reads, 7)
    assert [it.called for it in results] == [True, False]


def test_repeated_confirmation_of_a_finished_round_confirms_no_later_read(core, reads):
    reads.wait_for_read_index(now=0.0)
    reads.start_read_index_round(now=0.0)
    (finished,) = core.requested_contexts
    reads.confirm_read_index(finished, 5)
    release(reads, 5)
    later = reads.wait_for_read_index(now=0.0)
    reads.start_read_index_round(now=0.0)
    reads.confirm_read_index(finished, 5)
    release(reads, 5)
    assert not later.called


def test_confirmed_reads_are_postponed_once_the_iterations_cpu_budget_is_used_up(core):
    clock = Clock()
    scheduler = admission_control(clock).scheduler
    reads = LinearizableReads(core.start_round, scheduler, pending_max=3)
    first, second = (
        reads.wait_for_read_index(now=0.0),
        reads.wait_for_read_index(now=0.0),
    )

    def use_up_the_quantum(index):
        clock.rightNow += QUANTUM_SECONDS
        return index

    first.addCallback(use_up_the_quantum)
    reads.start_read_index_round(now=0.0)
    reads.confirm_read_index(1, 5)
    reads.serve_confirmed_reads(5)
    assert (result(first), second.called) == (5, False)
    clock.advance(0)
    assert result(second) == 5


@pytest.mark.parametrize("context", [1, 2])
def test_confirmation_releases_only_the_reads_before_its_request(core, reads, context):
    """A retry has a new context, and neither request confirms a newer read."""
    retried = reads.wait_for_read_index(now=0.0)
    reads.start_read_index_round(now=0.0)
    reads.retry_unconfirmed_reads(requested_before=0.5)
    reads.start_read_index_round(now=0.5)
    newer = reads.wait_for_read_index(now=0.6)
    reads.start_read_index_round(now=0.6)
    assert core.requested_contexts == [1, 2, 3]
    reads.confirm_read_index(context, 3)
    release(reads, 100)
    assert (result(retried), newer.called) == (100, False)


def test_recently_sent_read_index_request_is_not_retried(core, reads):
    reads.wait_for_read_index(now=0.0)
    reads.start_read_index_round(now=1.0)
    reads.retry_unconfirmed_reads(requested_before=0.5)
    assert not reads.has_queued_reads


def test_pending_read_index_requests_are_dropped_on_leader_change(core, reads):
    """The reads of a dropped round are retried in a new round."""
    read_result = reads.wait_for_read_index(now=0.0)
    reads.start_read_index_round(now=0.0)
    reads.requeue_unconfirmed_reads(1)
    reads.requeue_unconfirmed_reads(1)
    assert reads.has_queued_reads
    reads.start_read_index_round(now=0.0)
    reads.confirm_read_index(2, 1)
    release(reads, 1)
    assert result(read_result) == 1


def test_reads_stay_queued_until_there_is_a_leader(core, reads):
    core.has_leader = False
    reads.wait_for_read_index(now=0.0)
    reads.start_read_index_round(now=0.0)
    assert reads.has_queued_reads
    core.has_leader = True
    reads.start_read_index_round(now=0.0)
    assert len(core.requested_contexts) == 1
    reads.start_read_index_round(now=0.0)
    assert len(core.requested_contexts) == 1, "no round starts without queued reads"


def test_read_is_rejected_when_too_many_reads_are_pending(reads):
    for _ in range(3):
        reads.wait_for_read_index(now=0.0)
    with pytest.raises(Unavailable) as caught:
        reads.wait_for_read_index(now=0.0)
    assert caught.value.reason is UnavailableReason.TOO_MANY_REQUESTS


def test_read_times_out_whether_it_is_queued_unconfirmed_or_waiting_for_apply(
    core, reads
):
    confirmed = reads.wait_for_read_index(now=0.0)
    reads.start_read_index_round(now=0.0)
    reads.confirm_read_index(1, 9)
    requested = reads.wait_for_read_index(now=0.0)
    reads.start_read_index_round(now=0.0)
    gathering = reads.wait_for_read_index(now=0.0)
    reads.expire(before=1.0, reason=lambda _: UnavailableReason.TIMED_OUT)
    for read_result in (confirmed, requested, gathering):
        assert result(read_result).value.reason is UnavailableReason.TIMED_OUT
    assert len(reads) == 0


def test_expiring_timed_out_reads_leaves_the_other_reads_pending(core, reads):
    old = reads.wait_for_read_index(now=0.0)
    young = reads.wait_for_read_index(now=5.0)
    reads.start_read_index_round(now=5.0)
    reads.expire(before=1.0, reason=lambda _: UnavailableReason.TIMED_OUT)
    assert result(old) is not None
    reads.confirm_read_index(1, 2)
    release(reads, 2)
    assert result(young) == 2


def test_canceled_reads_no_longer_count_as_pending(core, reads):
    responses = [reads.wait_for_read_index(now=0.0) for _ in range(3)]
    for read_result in responses:
        read_result.addErrback(lambda _: None)
    responses[0].cancel()
    reads.start_read_index_round(now=0.0)
    responses[1].cancel()
    reads.expire(before=-1.0, reason=lambda _: UnavailableReason.TIMED_OUT)
    assert len(reads) == 1
    reads.confirm_read_index(1, 1)
    responses[2].cancel()
    release(reads, 1)
    assert len(reads) == 0


def test_read_does_not_proceed_before_its_read_index_is_applied(core, reads):
    release(reads, 1)
    read_result = reads.wait_for_read_index(now=0.0)
    reads.start_read_index_round(now=0.0)
    reads.confirm_read_index(1, 10)
    release(reads, 2)
    assert not read_result.called


def test_stopping_the_node_fails_every_pending_read(core, reads):
    read_result = reads.wait_for_read_index(now=0.0)
    reads.stop()
    assert result(read_result).value.reason is UnavailableReason.STOPPED


def test_leadership_confirmation_completes_without_waiting_for_entries_to_be_applied(
    core, reads
):
    read = reads.wait_for_read_index(now=0)
    confirmation = reads.wait_for_read_index(now=0, needs_apply=False)
    reads.start_read_index_round(now=0)
    reads.confirm_read_index(core.requested_contexts[0], 9)
    release(reads, 3)
    assert result(confirmation) == 9
    assert not read.called
    assert len(reads) == 1
