"""The log budget bounds the apply time of expensive entries in the Raft log."""

from twisted.internet.defer import CancelledError

from kvd.net.admission.apply_budget import APPLY_BUDGET_SECONDS


def acquire(member, flow, permits, count=1, least_seconds=APPLY_BUDGET_SECONDS / 16):
    previous = member.scheduler.switch_flow(flow)
    waiting = [member.control.apply_budget.acquire(least_seconds) for _ in range(count)]
    member.scheduler.switch_flow(previous)
    return [deferred.addCallback(permits.append) for deferred in waiting]


def test_several_cheap_proposals_may_be_in_flight_at_once(
    member,
):
    permits = []
    acquire(member, member.flow("10.0.0.1"), permits, 100)
    assert 8 < len(permits) <= 16


def test_proposals_that_exceed_the_apply_time_budget_run_one_at_a_time(
    member,
):
    permits = []
    acquire(
        member,
        member.flow("10.0.0.1"),
        permits,
        3,
        least_seconds=10 * APPLY_BUDGET_SECONDS,
    )
    assert len(permits) == 1
    permits.pop().release()
    member.iterate()
    assert len(permits) == 1


def test_fewer_proposals_are_admitted_after_one_was_slow_to_apply(member):
    flow, permits = member.flow("10.0.0.1"), []
    acquire(member, flow, permits, 100)
    flow.apply_seconds = APPLY_BUDGET_SECONDS
    while permits:
        permits.pop().release()
    member.iterate()
    assert len(permits) == 1


def test_waiting_proposals_of_different_clients_are_admitted_round_robin(member):
    heavy, light, permits = member.flow("10.0.0.1"), member.flow("10.0.0.2"), []
    acquire(member, heavy, permits, 100, APPLY_BUDGET_SECONDS)
    acquire(member, light, permits, 1, APPLY_BUDGET_SECONDS)
    for _ in range(2):
        permits.pop().release()
        member.iterate()
    assert [permit.flow for permit in permits] == [light]


def test_canceling_a_waiting_proposal_admits_the_next_one(member):
    flow, permits = member.flow("10.0.0.1"), []
    _, second, _ = acquire(member, flow, permits, 3, APPLY_BUDGET_SECONDS)
    permits.pop().release()
    second.addErrback(lambda failure: failure.trap(CancelledError)).cancel()
    member.iterate()
    assert len(permits) == 1
