"""The log budget bounds the apply time of expensive entries in the Raft log."""

from twisted.internet.defer import CancelledError

from kvd.net.admission.apply_budget import APPLY_BUDGET_SECONDS


def acquire(member, flow, tickets, count=1, least_seconds=0.0):
    previous = member.scheduler.switch_flow(flow)
    waiting = [member.control.apply_budget.acquire(least_seconds) for _ in range(count)]
    member.scheduler.switch_flow(previous)
    return [deferred.addCallback(tickets.append) for deferred in waiting]


def test_several_cheap_proposals_may_be_in_flight_at_once(
    member,
):
    tickets = []
    acquire(member, member.flow("10.0.0.1"), tickets, 100)
    assert 8 < len(tickets) <= 16


def test_proposals_that_exceed_the_apply_time_budget_run_one_at_a_time(
    member,
):
    tickets = []
    acquire(
        member,
        member.flow("10.0.0.1"),
        tickets,
        3,
        least_seconds=10 * APPLY_BUDGET_SECONDS,
    )
    assert len(tickets) == 1
    tickets.pop().release()
    member.iterate()
    assert len(tickets) == 1


def test_fewer_proposals_are_admitted_after_one_was_slow_to_apply(member):
    flow, tickets = member.flow("10.0.0.1"), []
    acquire(member, flow, tickets, 100)
    flow.apply_seconds = APPLY_BUDGET_SECONDS
    while tickets:
        tickets.pop().release()
    member.iterate()
    assert len(tickets) == 1


def test_waiting_proposals_of_different_clients_are_admitted_round_robin(member):
    heavy, light, tickets = member.flow("10.0.0.1"), member.flow("10.0.0.2"), []
    acquire(member, heavy, tickets, 100, APPLY_BUDGET_SECONDS)
    acquire(member, light, tickets, 1, APPLY_BUDGET_SECONDS)
    for _ in range(2):
        tickets.pop().release()
        member.iterate()
    assert [ticket.flow for ticket in tickets] == [light]


def test_canceling_a_waiting_proposal_admits_the_next_one(member):
    flow, tickets = member.flow("10.0.0.1"), []
    _, second, _ = acquire(member, flow, tickets, 3, APPLY_BUDGET_SECONDS)
    tickets.pop().release()
    second.addErrback(lambda failure: failure.trap(CancelledError)).cancel()
    member.iterate()
    assert len(tickets) == 1
