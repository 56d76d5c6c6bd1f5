"""By the ids of their data folders members recognise each other."""

from hypothesis import given
from hypothesis import strategies as st

from kvd.raft.messages import Heartbeat
from kvd.replica.transport.commands import ConnectionPurpose
from kvd.replica.transport.inbound_connection import HelloFields
from tests.replica.transport.network import World, directory_id_of
from tests.replica.transport.test_hello import RawPeerClient


def published_cluster():
    """Two members that have published themselves, each as the other knows it."""
    world = World()
    for member in world.members:
        for other in world.members:
            member.apply_publish(other.member_id, directory_id_of(other.member_id))
    return world.start()


def test_members_that_know_each_others_folders_talk():
    world = published_cluster()
    one, two = world.members
    assert one.transport.connected() == {2}
    assert two.transport.connected() == {1}


def test_a_stranger_under_the_id_of_a_member_is_refused():
    world = published_cluster()
    one = world.members[0]
    for folder in (None, 0, directory_id_of(3)):
        raw = RawPeerClient(world, one).hello(folder=folder)
        response = raw.hello_response()
        assert response["refusal"] == b"bootstrapped"
        assert response["folder"] is None, "it would learn to say it elsewhere"
    assert not RawPeerClient(world, one).hello(folder=directory_id_of(2)).closed


def test_a_stranger_under_an_id_of_which_no_folder_is_known_must_know_ours():
    world = published_cluster()
    one = world.members[0]
    one.leader = 0  # then others than the members known here are heard, too
    assert (
        RawPeerClient(world, one).hello(member=7).hello_response()["refusal"]
        == b"stranger"
    )
    assert (
        not RawPeerClient(world, one)
        .hello(member=7, expected_folder=directory_id_of(1))
        .closed
    )


def test_the_folder_of_an_unpublished_member_is_unknown():
    world = World().start()
    assert not RawPeerClient(world, world.members[0]).hello().closed


def test_a_member_that_is_not_recognised_is_dialled_at_once():
    world = World()
    one, two = world.members
    one.set_known_peers(two).transport.start()
    factory = world.network.listening.pop(two.url)
    world.run(60)
    one.apply_publish(1, directory_id_of(1))
    world.network.listening[two.url] = factory
    two.set_known_peers(one).transport.start()
    world.run(0.01)
    assert one.transport.connected() == {2}
    # They talk all the same: on the connection that could be made.
    two.transport.send([Heartbeat(1, 2, 5, 0, 1)])
    world.run(0.01)
    assert one.messages == [Heartbeat(1, 2, 5, 0, 1)]


def test_a_member_that_turns_out_to_have_another_folder_is_let_go():
    # It joined again with an empty disk, on the word of a member that lagged behind.
    world = World().start()
    one, two = world.members
    assert one.transport.connected() == {2}
    one.apply_publish(2, directory_id_of(9))
    one.set_known_peers(two)
    world.run(3)
    assert one.transport.connected() == frozenset()
    assert two.transport.connected() == frozenset()
    assert one.transport._listener.inbound_send_queue(2) is None
    assert (
        "member 2 has already been bootstrapped" in two.events.bootstrapped_reports[0]
    )


def test_a_member_that_is_dialled_as_the_owner_of_another_folder_is_told():
    # It joined again while nobody answered, so it knows of nobody who could refuse it.
    world = World()
    one, two = world.members
    one.apply_publish(2, directory_id_of(9))
    one.set_known_peers(two).transport.start()
    two.transport.start()
    world.run(3)
    assert (
        two.events.bootstrapped_reports[0] == "member 2 has already been bootstrapped"
    )


def is_hello_accepted(acceptor, by, *, expected_folder):
    hello = HelloFields(
        0xC1,
        by.member_id,
        acceptor.member_id,
        ConnectionPurpose.MESSAGES,
        directory_id_of(by.member_id),
        expected_folder,
    )
    return acceptor.transport._listener.check_hello(hello) is None


@given(
    log=st.permutations([1, 2, 3, 4]),
    one_applied=st.integers(0, 4),
    two_applied=st.integers(0, 4),
)
def test_of_two_members_one_can_always_connect(log, one_applied, two_applied):
    # The log says when each of them published itself; both have applied a part of it.
    world = World()
    one, two = world.members
    for member, applied in ((one, one_applied), (two, two_applied)):
        member.set_known_peers(one, two)
        for each in log[:applied]:
            member.apply_publish(each, directory_id_of(each))
    assert is_hello_accepted(
        one, two, expected_folder=two.directory_id_of(1)
    ) or is_hello_accepted(two, one, expected_folder=one.directory_id_of(2))
