"""A node drops a write that is canceled after a pause, or after it was forwarded."""

import pytest

from kvd.net.abandonment import CATCH_UP_SECONDS, INPUT_DUE_SECONDS
from tests.unit.replica.node.fakes import FakeCluster
from tests.unit.replica.node.node_helpers import put, value_or_none

PAUSE_SECONDS = 0.7  # more than a member overlooks, and less than an election timeout


@pytest.fixture(params=["sole voter", "leader", "follower"])
def member(request):
    cluster = FakeCluster(1 if request.param == "sole voter" else 3).start()
    cluster.run(1.0)
    return cluster.followers[0] if request.param == "follower" else cluster.leader


def pause(member):
    """Let time pass without running any call."""
    member.owner.clock.rightNow += PAUSE_SECONDS


def expect_input(member):
    member.admission.after_reading.input_expected_at = member.owner.clock.seconds()


def test_write_waits_after_a_pause_for_the_input_that_cancels_it(member):
    cluster = member.owner
    pause(member)
    abandoned, awaited = put(member, "/abandoned", "1"), put(member, "/awaited", "1")
    expect_input(member)
    cluster.run(INPUT_DUE_SECONDS - 0.01)
    abandoned.addErrback(lambda _: None).cancel()
    assert cluster.result(awaited).value.node.key == "/awaited"
    assert value_or_none(member, "/abandoned") is None


def test_write_waits_after_a_pause_for_queued_work_that_cancels_it(member):
    cluster, scheduler = member.owner, member.admission.scheduler
    pause(member)
    abandoned = put(member, "/abandoned", "1").addErrback(lambda _: None)
    until = cluster.clock.seconds() + 0.5

    def work_until_the_cancellation():
        if cluster.clock.seconds() < until:
            cluster.clock.rightNow += 0.01
            scheduler.queue_task(work_until_the_cancellation)
        else:
            abandoned.cancel()

    scheduler.queue_task(work_until_the_cancellation)
    cluster.run(2.0)
    assert value_or_none(member, "/abandoned") is None


def test_endless_input_holds_a_write_for_only_a_second(member):
    cluster = member.owner
    pause(member)
    put(member, "/a", "1")
    until = cluster.clock.seconds() + CATCH_UP_SECONDS + 0.3
    while cluster.clock.seconds() < until:
        expect_input(member)
        cluster.run(0.05)
    assert value_or_none(member, "/a") == "1"


def test_input_holds_no_write_without_a_pause(member):
    expect_input(member)
    put(member, "/a", "1")
    member.owner.run(0.05)
    assert value_or_none(member, "/a") == "1"


def test_pause_holds_no_write_if_no_input_is_due(member):
    pause(member)
    put(member, "/a", "1")
    member.owner.run(0.05)
    assert value_or_none(member, "/a") == "1"


def test_series_of_pauses_with_input_does_not_hold_a_write_forever():
    member = FakeCluster(1).start().leader
    put(member, "/a", "1")
    for _ in range(4):
        pause(member)
        expect_input(member)
        member.owner.run(0.05)
    assert value_or_none(member, "/a") == "1"


def test_follower_discards_lost_messages_and_resends_only_the_awaited_write():
    cluster = FakeCluster(3).start()
    follower, leader = cluster.followers[0], cluster.leader
    cluster.network.cut.add((follower.member_id, leader.member_id))
    abandoned, awaited = (put(follower, key, "1") for key in ("/abandoned", "/awaited"))
    cluster.run(0.2)
    assert follower.link.discards == 0
    abandoned.addErrback(lambda _: None).cancel()
    assert follower.link.discards == 1
    cluster.network.cut.clear()
    index = cluster.result(awaited).value.node.modified_index
    cluster.run(2.0)
    assert leader.v2.index == index
    assert value_or_none(leader, "/abandoned") is None


def test_write_that_was_never_forwarded_discards_no_message(member):
    put(member, "/queued", "1").addErrback(lambda _: None).cancel()
    member.owner.result(put(member, "/applied", "1"))
    assert member.link.discards == 0


def test_leader_discards_no_message_for_a_write_in_its_log():
    cluster = FakeCluster(3).start()
    leader = cluster.leader
    cluster.network.cut |= {(leader.member_id, it.member_id) for it in cluster.all()}
    write = put(leader, "/a", "1").addErrback(lambda _: None)
    cluster.run(0.2)
    write.cancel()
    assert leader.link.discards == 0
