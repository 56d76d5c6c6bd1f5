"""Members with different histories exchange nothing, and all others are unaffected."""

import pytest
from twisted.protocols import amp

from kvd.raft.messages import Heartbeat, InstallSnapshot
from kvd.replica.history import HANDSHAKE_MARKS, REMEMBERED_SECONDS
from kvd.store.membership.history import History, Mark
from tests.unit.replica.transport.network import META, TransportCluster, directory_id_of
from tests.unit.replica.transport.raw_peer import RawPeerClient

SHARED = Mark(4, b"shared..")
BEFORE_FORK = History(0, 40, (SHARED,))
RESTORED = History(0, 45, (SHARED, Mark(41, b"restored")))
SURVIVOR = History(0, 90, (SHARED,))


def cluster_with(*histories, dialer=None):
    """Start two members. With ``dialer``, only the one at that position can connect."""
    cluster = TransportCluster()
    for member, history in zip(cluster.members, histories, strict=True):
        member.history = history
        for other in cluster.members:
            member.apply_publish(other.member_id, directory_id_of(other.member_id))
    if dialer is not None:
        del cluster.network.listening[cluster.members[dialer].url]
    cluster.start().run(0.1)
    return cluster


def exchange(cluster):
    """Send a message each way, and return the number of those that arrive."""
    one, two = cluster.members
    before = len(one.messages) + len(two.messages)
    one.transport.send([Heartbeat(2, 1, 1, 0, 1, 0)])
    two.transport.send([Heartbeat(1, 2, 1, 0, 1, 0)])
    cluster.run(0.001)
    return len(one.messages) + len(two.messages) - before


def differing(cluster):
    return [member.transport.differing_members() for member in cluster.members]


def after_elections(history, count):
    marks = [Mark(history.through + n, n.to_bytes(8)) for n in range(1, count + 1)]
    return History(0, history.through + count, (*history.marks, *marks))


@pytest.mark.parametrize("dialer", [None, 0, 1])
def test_members_with_different_histories_exchange_nothing(dialer):
    cluster = cluster_with(RESTORED, SURVIVOR, dialer=dialer)
    for _ in range(10):
        assert exchange(cluster) == 0
        cluster.run(REMEMBERED_SECONDS / 5)
        assert differing(cluster) == [{2: "m2"}, {1: "m1"}]


@pytest.mark.parametrize("behind", [History(), BEFORE_FORK])
def test_member_that_is_only_behind_is_accepted(behind):
    cluster = cluster_with(after_elections(RESTORED, 2 * HANDSHAKE_MARKS), behind)
    cluster.run(5)
    assert exchange(cluster) == 2
    assert differing(cluster) == [{}, {}]


@pytest.mark.parametrize("dialer", [None, 0, 1])
def test_member_that_is_ahead_sees_a_difference_that_its_handshake_omits(dialer):
    ahead = after_elections(RESTORED, 2 * HANDSHAKE_MARKS)
    cluster = cluster_with(ahead, SURVIVOR, dialer=dialer)
    assert not ahead.newest(HANDSHAKE_MARKS).differs_from(SURVIVOR)
    assert exchange(cluster) == 0
    assert differing(cluster)[0] == {2: "m2"}


@pytest.mark.parametrize("dialer", [None, 0, 1])
def test_peer_that_connected_before_the_fork_is_disconnected_at_once(dialer):
    cluster = cluster_with(BEFORE_FORK, SURVIVOR, dialer=dialer)
    assert exchange(cluster) == 2
    cluster.members[0].history = RESTORED
    cluster.members[0].transport.compare_histories()
    assert exchange(cluster) == 0


@pytest.mark.parametrize("dialer", [0, 1])
def test_pings_separate_peers_that_have_both_moved_on_since_the_handshake(dialer):
    cluster = cluster_with(BEFORE_FORK, BEFORE_FORK, dialer=dialer)
    one, two = cluster.members
    one.history, two.history = RESTORED, after_elections(SURVIVOR, 2)
    cluster.run(0.6)
    assert exchange(cluster) == 0


def test_difference_is_forgotten_once_the_peer_has_the_same_history():
    cluster = cluster_with(RESTORED, SURVIVOR)
    cluster.members[1].history = BEFORE_FORK
    cluster.run(REMEMBERED_SECONDS + 1)
    assert exchange(cluster) == 2
    assert differing(cluster) == [{}, {}]


def send_snapshot(cluster):
    one, two = cluster.members
    one.disk.snapshot = META, bytes(1 << 20)
    one.transport.send([InstallSnapshot(2, 1, 7, META)])
    return one, two


def test_snapshot_of_another_history_is_rejected_before_anything_is_written():
    cluster = cluster_with(RESTORED, SURVIVOR)
    one, two = send_snapshot(cluster)
    cluster.run(1)
    assert one.events.snapshots == [(2, False)]
    assert two.disk.writers == []


def test_transfer_is_aborted_once_the_receiver_knows_its_own_history():
    cluster = cluster_with(RESTORED, History())
    one, two = send_snapshot(cluster)
    two.disk.delay_seconds = 0.1
    cluster.run(0.05)
    two.history = SURVIVOR
    two.transport.compare_histories()
    cluster.run(5)
    assert one.events.snapshots == [(2, False)]
    assert [writer.state for writer in two.disk.writers] == ["aborted"]
    assert two.messages == []


@pytest.mark.parametrize(
    ("history", "is_told"), [(BEFORE_FORK, True), (SURVIVOR, False)]
)
def test_removal_is_reported_only_to_a_member_of_the_same_history(history, is_told):
    cluster = cluster_with(RESTORED, history)
    one, two = cluster.members
    one.removed_ids.add(2)
    one.set_known_peers()
    cluster.run(2 * REMEMBERED_SECONDS)
    assert bool(two.events.removals) == is_told
    assert differing(cluster) == ([{}, {}] if is_told else [{2: "m2"}, {1: "m1"}])


@pytest.mark.parametrize(
    "claims",
    [
        {},
        {"folder": 1, "expected_folder": 1},
        {"member": 77},
        {"purpose": b"founding"},
        {"purpose": b"snapshot"},
        {"cluster": 0xC2, "expected_folder": directory_id_of(1)},
    ],
    ids=str,
)
def test_stranger_cannot_separate_members_by_claiming_another_history(claims):
    cluster = cluster_with(RESTORED, RESTORED)
    stranger = RawPeerClient(cluster, cluster.members[0])
    response = stranger.hello(history=SURVIVOR, **claims).hello_response()
    assert response["refusal"] not in {b"", b"other-history"}
    assert response["history"] is None
    assert exchange(cluster) == 2
    assert differing(cluster) == [{}, {}]


def ping(**fields):
    return amp.AmpBox(_command=b"Ping", _ask=b"2", **fields).serialize()


def test_peer_that_sends_no_history_is_accepted():
    """Releases up to 27.2.4 send none."""
    cluster = cluster_with(RESTORED, RESTORED)
    cluster.members[1].transport.stop()
    older = RawPeerClient(cluster, cluster.members[0]).hello(folder=directory_id_of(2))
    assert older.hello_response()["refusal"] == b""
    assert not older.write(ping()).closed


def test_malformed_history_closes_the_connection_without_a_verdict():
    cluster = cluster_with(RESTORED, RESTORED)
    cluster.members[1].transport.stop()
    peer = RawPeerClient(cluster, cluster.members[0]).hello(folder=directory_id_of(2))
    assert peer.write(ping(history=SURVIVOR.encode()[:-1])).closed
    assert differing(cluster) == [{}, {}]
