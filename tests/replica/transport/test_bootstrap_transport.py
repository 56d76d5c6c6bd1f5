"""Members without data ask each other, and those that have begun."""

import pytest
from twisted.internet.defer import CancelledError, Deferred

from kvd.errors import DataLost, PeerError
from kvd.raft.codec import encode_message
from kvd.raft.messages import RequestVote
from kvd.replica.transport.bootstrap_transport import BootstrapTransport
from kvd.replica.transport.inbound_connection import InboundConnection
from kvd.replica.transport.listener import PeerListener
from kvd.replica.transport.member_query import query_members
from kvd.replica.transport.message_stream import batch_box, frame
from kvd.replica.transport.settings import PeerIdentity
from kvd.store.membership.directory_ids import UNKNOWN, BootstrapState, InitialMembers
from tests.replica.transport.network import FEATURE_LEVEL, World, directory_id_of
from tests.replica.transport.test_hello import RawPeerClient

INITIAL_MEMBERS = {1: directory_id_of(1), 2: directory_id_of(2)}


def url_of(member_id):
    return f"http://m{member_id}:2380"


def state_without_peers(member_id, level=4):
    """The answer of a founder before it has heard of all others."""
    return BootstrapState(
        InitialMembers({member_id: directory_id_of(member_id)}, level),
        has_started=False,
    )


def bootstrapping_member(
    world, member_id, *, directory_id=None, cluster_id=0xC1, urls=()
):
    """A member without data, on its peer port."""
    new_connection = BootstrapTransport(
        connect=world.network.endpoint,
        clock=world.clock,
        identity=PeerIdentity(
            member_id, cluster_id, directory_id or directory_id_of(member_id)
        ),
        urls={1: (url_of(1),), 2: urls or (url_of(2),)},
        founders=state_without_peers(member_id).initial_members,
        persistence=None,  # of use only for who takes a snapshot
    )
    new_connection.start()
    world.network.listening[url_of(member_id)] = new_connection.factory
    return new_connection


def result_of(world, query, seconds=0.01):
    """The answer, or the error, or None while there is neither."""
    found = []
    query.addBoth(lambda result: found.append(getattr(result, "value", result)))
    world.run(seconds)
    return found[0] if found else None


def begun(**changes):
    """Member 2 has begun, with member 1 as it was then."""
    world = World().start()
    first, second = world.members
    first.transport.stop()
    world.run(1)
    second.initial_members.update(INITIAL_MEMBERS | changes.pop("founders", {}))
    return world, second


def test_two_founders_without_data_tell_each_other_what_they_know():
    world = World(0)
    one, two = bootstrapping_member(world, 1), bootstrapping_member(world, 2)
    assert result_of(world, one.query_state(2)) == state_without_peers(2)
    assert result_of(world, two.query_state(1)) == state_without_peers(1)
    known = InitialMembers({1: 0xF7, 2: UNKNOWN}, 3)
    one.announce(known)
    assert result_of(world, two.query_state(1)) == BootstrapState(
        known, has_started=False
    )


def test_a_founder_is_asked_with_the_folder_that_it_told_last():
    world, _ = begun(founders={1: 0xF7})
    one = bootstrapping_member(world, 1)
    assert isinstance(result_of(world, one.query_state(2)), DataLost)
    one.announce(InitialMembers({1: 0xF7, 2: directory_id_of(2)}, 4))
    assert result_of(world, one.query_state(2)).has_started


def test_a_founder_that_has_begun_tells_the_founders():
    world, _ = begun()
    state = BootstrapState(
        InitialMembers(INITIAL_MEMBERS, FEATURE_LEVEL), has_started=True
    )
    assert result_of(world, bootstrapping_member(world, 1).query_state(2)) == state


def simulate_older_release(monkeypatch):
    """Members of a release that says nothing of levels, nor of what it knows."""
    respond = InboundConnection._hello_response

    def older_response(self, *arguments):
        return respond(self, *arguments) | {"known": None, "level": None}

    monkeypatch.setattr(InboundConnection, "_hello_response", older_response)


def test_a_founder_of_an_older_release_says_its_folder_alone(monkeypatch):
    simulate_older_release(monkeypatch)
    world = World(0)
    bootstrapping_member(world, 2)
    assert result_of(
        world, bootstrapping_member(world, 1).query_state(2)
    ) == state_without_peers(2, level=1)
    world, _ = begun()
    state = BootstrapState(InitialMembers(INITIAL_MEMBERS, 1), has_started=True)
    assert result_of(world, bootstrapping_member(world, 1).query_state(2)) == state


def test_a_member_with_another_folder_than_at_the_founding_has_lost_its_data(log_lines):
    world, _ = begun()
    response = result_of(
        world, bootstrapping_member(world, 1, directory_id=7).query_state(2)
    )
    assert isinstance(response, DataLost)
    assert "member 1 has already been bootstrapped" in str(response)
    assert any(
        "rejected a peer connection" in line and "already been bootstrapped" in line
        for line in log_lines
    )


def test_a_founder_that_answers_every_process_would_be_noticed(monkeypatch):
    monkeypatch.setattr(PeerListener, "check_hello", lambda self, hello: None)
    with pytest.raises(AssertionError):
        test_a_member_with_another_folder_than_at_the_founding_has_lost_its_data([])


def test_a_member_that_has_published_itself_took_part_whatever_its_folder():
    world, second = begun()
    second.apply_publish(1, directory_id_of(1))
    assert isinstance(
        result_of(world, bootstrapping_member(world, 1).query_state(2)), DataLost
    )


def test_a_removed_member_does_not_begin_again():
    world, second = begun()
    second.removed_ids.add(1)
    response = result_of(world, bootstrapping_member(world, 1).query_state(2))
    assert isinstance(response, DataLost)
    assert "was removed from the cluster; add the member again" in str(response)
    assert "initial-cluster-state: existing" in str(response)


def test_an_answer_of_another_cluster_is_ignored():
    world, second = begun()
    second.removed_ids.add(1)
    response = result_of(
        world, bootstrapping_member(world, 1, cluster_id=0xC2).query_state(2)
    )
    assert isinstance(response, PeerError)
    assert "tried to connect to cluster c1" in str(response)


def test_silence_has_a_reason_for_each_url():
    world = World(0)
    world.network.unreachable.add("http://silent:2380")
    urls = ("http://nowhere:2380", "no url", "http://silent:2380")
    response = result_of(
        world, bootstrapping_member(world, 1, urls=urls).query_state(2), seconds=5
    )
    assert isinstance(response, PeerError)
    assert "refused" in str(response)
    assert "not a URL" in str(response)
    assert "no response within 3 seconds" in str(response)
    bootstrapping_member(world, 2)
    two = bootstrapping_member(world, 1, urls=(*urls, url_of(2)))
    assert result_of(world, two.query_state(2), seconds=5) == state_without_peers(2)


def test_founders_that_cannot_be_read_are_no_answer(monkeypatch):
    monkeypatch.setattr(
        "kvd.replica.transport.inbound_connection.encode_initial_members",
        lambda _: b"x" * 17,
    )
    world, _ = begun()
    response = result_of(world, bootstrapping_member(world, 1).query_state(2))
    assert isinstance(response, PeerError)
    assert "invalid length: 17 bytes" in str(response)


def test_a_stopped_founder_asks_no_more():
    world = World(0)
    world.network.unreachable.add(url_of(2))
    one = bootstrapping_member(world, 1)
    query = one.query_state(2)
    query.cancel()
    assert isinstance(result_of(world, query), CancelledError)
    one.stop()
    world.run(1)
    assert world.clock.getDelayedCalls() == []


def test_one_without_data_takes_no_messages_and_knows_no_members():
    world = World(0)
    one = bootstrapping_member(world, 1)
    for purpose in (b"messages", b"snapshot"):
        assert (
            RawPeerClient(world, MemberAt(1))
            .hello(purpose=purpose)
            .hello_response()["refusal"]
        )
    asking = query_members(world.network.endpoint, world.clock, [url_of(1)])
    response = result_of(world, Deferred.fromCoroutine(asking))
    assert "empty member list" in str(response)
    one.stop()


class MemberAt:
    """A founder with the address at which it listens."""

    def __init__(self, member_id):
        self.url = url_of(member_id)


def test_a_question_carries_no_messages_and_replaces_no_connection():
    world = World().start()
    one, two = world.members
    one.initial_members[2] = directory_id_of(2)
    vote = RequestVote(1, 2, 9, 5, 5, False, True)
    box = batch_box(frame(encode_message(vote)))
    asked = RawPeerClient(world, one).hello(
        purpose=b"founding", folder=directory_id_of(2)
    )
    assert asked.hello_response()["refusal"] == b""
    assert asked.write(box).closed
    assert one.messages == []
    assert two.transport.connected() == {1}
