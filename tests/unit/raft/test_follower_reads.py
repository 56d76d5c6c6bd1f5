"""
Reads that a follower's own request confirms (``docs/design/raft.rst``).

Each schedule leads to a read that would be stale without one condition of the safety
argument. It must pass as it is, and find the bug that removes that condition.
"""

import pytest

from kvd.raft import reads
from kvd.raft.messages import (
    AppendEntries,
    AppendResponse,
    ConfigChangeKind,
    HeartbeatResponse,
    RaftRole,
    ReadIndexRequest,
    ReadIndexResponse,
)
from kvd.raft.state import PendingReads

from .network import Network

READ = 7


def start_cluster(voters, learners=()):
    """Return a cluster in which all members follow member 1 and have its log."""
    network = Network(range(1, voters + 1))
    leader = network.elect(1)
    for learner in learners:
        network.add(learner)
        assert leader.change(ConfigChangeKind.ADD_LEARNER, learner) is None
    network.tick(count=3)
    return network


def write(member):
    assert member.propose(b"x")
    member.network.settle()
    assert member.applied[-1] == (member.log.last, member.raft.term, b"x")


def replace_leader(network, *, cut_off):
    """Let another leader commit a write, unnoticed by the members in ``cut_off``."""
    network.isolate(*cut_off)
    others = [member.id for member in network if member.id not in cut_off]
    network.tick(*others, count=50)
    write(network.leader())
    assert network[1].raft.role is RaftRole.LEADER


def check_read(member, *, delayed=None):
    """Read at a follower, and check the read index if the follower gets one."""
    network = member.network
    newest = max(network.committed)
    assert member.read(READ)
    if delayed is not None:
        member.step(delayed)
    network.settle()
    assert member.reads.get(READ, newest) >= newest, "a stale read"


def withhold_response(member):
    """Read at a follower, and return the leader's response without delivering it."""
    network = member.network
    member.read(READ - 1)
    network.hand_over(network.inflight.pop())
    (response,) = network.inflight
    network.inflight.clear()
    return response


# -- The messages of a read ------------------------------------------------------------


def messages_of_read(network, member_id):
    network.sent.clear()
    network[member_id].read(READ)
    network.settle()
    assert network[member_id].reads == {READ: network[1].raft.commit}
    return [type(message) for message in network.sent]


@pytest.mark.parametrize("voters", [2, 3])
def test_read_takes_two_messages_if_follower_and_leader_are_a_majority(voters):
    sent = messages_of_read(start_cluster(voters, learners=[9]), 2)
    assert sent == [ReadIndexRequest, ReadIndexResponse]


@pytest.mark.parametrize(("voters", "reader"), [(2, 9), (3, 9), (4, 2), (5, 2)])
def test_any_other_forwarded_read_is_confirmed_by_heartbeats(voters, reader):
    sent = messages_of_read(start_cluster(voters, learners=[9]), reader)
    assert sent.count(HeartbeatResponse) == voters - 1


def test_request_of_an_older_release_is_confirmed_by_heartbeats():
    network = start_cluster(3)
    network[2].read(READ)
    request = network.inflight.pop()
    network.hand_over(request._replace(term=0))
    assert ReadIndexResponse not in map(type, network.inflight)
    network.settle()
    assert network[2].reads == {READ: network[1].raft.commit}


def test_follower_reads_during_a_leadership_transfer():
    network = start_cluster(3)
    network.isolate(3)
    assert network[1].transfer(3)
    assert messages_of_read(network, 2) == [ReadIndexRequest, ReadIndexResponse]


def test_follower_learns_of_its_read_index_without_a_heartbeat():
    network = start_cluster(3)
    network[2].saves_at_once = False
    write(network[1])
    messages_of_read(network, 2)
    assert network[2].raft.applied_index == network[2].reads[READ]


# -- Schedules -------------------------------------------------------------------------


def learner_follows_a_deposed_leader():
    network = start_cluster(3, learners=[4])
    replace_leader(network, cut_off=(1, 4))
    check_read(network[4])


def one_of_five_voters_follows_a_deposed_leader():
    network = start_cluster(5)
    replace_leader(network, cut_off=(1, 2))
    check_read(network[2])


def leader_of_four_voters_has_not_applied_a_demotion():
    """Members 3 and 4 are no majority of four voters, but they are one of three."""
    network = start_cluster(4)
    network[1].applies_at_once = False
    assert network[1].change(ConfigChangeKind.ADD_LEARNER, 2) is None
    network.settle()
    replace_leader(network, cut_off=(1, 2))
    check_read(network[2])


def leader_has_removed_itself_from_four_voters():
    network = start_cluster(4)
    network.lose = lambda message: isinstance(message, HeartbeatResponse)
    assert network[1].change(ConfigChangeKind.REMOVE, 1) is None
    network.settle()
    assert network[1].raft.configuration.voters == {2, 3, 4}
    replace_leader(network, cut_off=(1, 2))
    check_read(network[2])


def new_leader_does_not_know_of_the_last_commit():
    network = start_cluster(3)
    network.lose = lambda it: isinstance(it, AppendEntries) and not it.entries
    write(network[1])
    network.isolate(1)
    network.lose = lambda message: isinstance(message, AppendResponse)
    network.elect(2)
    check_read(network[3])


def leader_restarts_with_an_older_commit_index():
    network = start_cluster(3)
    write(network[1])
    restarted = network.restart(1)
    assert restarted.raft.has_committed_in_term
    check_read(network[3])


def response_arrives_after_the_followers_restart():
    network = start_cluster(3)
    response = withhold_response(network[3])
    write(network[1])
    network.restart(3)
    network.tick(1)
    check_read(network[3], delayed=response)


def response_arrives_after_a_leadership_transfer():
    network = start_cluster(3)
    response = withhold_response(network[3])
    network[1].transfer(2)
    network.settle()
    write(network[2])
    check_read(network[3], delayed=response)


def request_reaches_the_leader_that_a_transfer_has_deposed():
    network = start_cluster(3)
    network.cut.add((2, 1))
    network[1].transfer(2)
    network.settle()
    write(network[2])
    assert network[1].raft.role is RaftRole.LEADER
    check_read(network[3])


# -- Planted bugs ----------------------------------------------------------------------


def majority_is(patch, rule):
    patch.setattr(
        reads,
        "is_majority_with",
        lambda state, peer: rule(state.me, peer, state.configuration.voters),
    )


def learners_count(patch):
    majority_is(patch, lambda me, peer, voters: me in voters and len(voters) <= 3)


def any_two_voters_suffice(patch):
    majority_is(patch, lambda me, peer, voters: {me, peer} <= voters)


def half_of_the_voters_suffice(patch):
    majority_is(
        patch, lambda me, peer, voters: len({me, peer} & voters) * 2 >= len(voters)
    )


def removed_leader_counts(patch):
    majority_is(patch, lambda me, peer, voters: peer in voters and len(voters) <= 3)


def first_commit_is_not_awaited(patch):
    patch.setattr(
        reads,
        "is_confirmed_by_requester",
        lambda state, message: (
            message.term == state.term and reads.is_majority_with(state, message.sender)
        ),
    )


def former_leader_responds(patch):
    def respond(state, message):
        if reads.is_confirmed_by_requester(state, message):
            reads._deliver_read_index(
                state, message.sender, message.context, state.commit
            )

    patch.setattr(reads, "handle_read_index_request", respond)


def numbers_restart_at_zero(patch):
    original = PendingReads.__init__
    patch.setattr(PendingReads, "__init__", lambda self, _number: original(self, 0))


def response_confirms_later_reads(patch):
    original = reads.handle_read_index_response

    def confirm_all(state, message):
        original(state, message._replace(context=state.reads.next_number - 1))

    patch.setattr(reads, "handle_read_index_response", confirm_all)


def term_is_not_compared(patch):
    original = reads.is_confirmed_by_requester
    patch.setattr(
        reads,
        "is_confirmed_by_requester",
        lambda state, message: original(state, message._replace(term=state.term)),
    )


def request_goes_to_the_former_leader(patch):
    patch.setattr(
        reads, "ReadIndexRequest", lambda _, *rest: ReadIndexRequest(1, *rest)
    )


# The follower's choice of the receiver and the leader's comparison of the terms each
# ensure that the follower is in no later term, so only both bugs together are unsafe.
TERM_BUGS = (term_is_not_compared, request_goes_to_the_former_leader)


def follower_may_be_in_a_later_term(patch):
    for plant in TERM_BUGS:
        plant(patch)


BUGS = {
    learner_follows_a_deposed_leader: learners_count,
    one_of_five_voters_follows_a_deposed_leader: any_two_voters_suffice,
    leader_of_four_voters_has_not_applied_a_demotion: half_of_the_voters_suffice,
    leader_has_removed_itself_from_four_voters: removed_leader_counts,
    new_leader_does_not_know_of_the_last_commit: first_commit_is_not_awaited,
    leader_restarts_with_an_older_commit_index: former_leader_responds,
    response_arrives_after_the_followers_restart: numbers_restart_at_zero,
    response_arrives_after_a_leadership_transfer: response_confirms_later_reads,
    request_reaches_the_leader_that_a_transfer_has_deposed: (
        follower_may_be_in_a_later_term
    ),
}


@pytest.mark.parametrize("schedule", BUGS)
def test_follower_read_is_not_stale(schedule):
    schedule()


@pytest.mark.source_only("patches compiled code")
@pytest.mark.parametrize(("schedule", "plant"), BUGS.items())
def test_schedule_finds_a_stale_read_if_a_condition_is_missing(
    schedule, plant, monkeypatch
):
    plant(monkeypatch)
    with pytest.raises(AssertionError, match="a stale read"):
        schedule()


@pytest.mark.source_only("patches compiled code")
@pytest.mark.parametrize("plant", TERM_BUGS)
def test_either_check_of_the_followers_term_prevents_a_stale_read(plant, monkeypatch):
    plant(monkeypatch)
    request_reaches_the_leader_that_a_transfer_has_deposed()
