"""The first member of a grown cluster does not create a second one without its data."""

import pytest

from kvd.bootstrap.sole_member import listening_seconds
from kvd.config import Config
from kvd.errors import ConfigError, ExpectedByPeer, PeerError
from kvd.net.listeners.listeners import endpoint
from kvd.replica.history import HistoryCheck
from kvd.replica.storage.data_dir import Identity
from kvd.replica.transport.commands import ConnectionPurpose
from kvd.replica.transport.outbound_connection import Dialer
from kvd.replica.transport.settings import PeerIdentity, PeerSettings
from kvd.server.components import node_settings
from kvd.testing import InMemoryCluster
from tests.support.sizes import sized
from tests.unit.bootstrap.growing_cluster import GrowingCluster, listed, wipe

GROWTH_ADVICE = "Set initial-cluster-state: existing"


@pytest.fixture
def cluster():
    return GrowingCluster()


def grown(cluster):
    cluster.grow()


def grown_from_a_restore(cluster):
    cluster.restore_first()
    cluster.grow()


def grown_from_a_forced_recovery(cluster):
    cluster.grow()
    for host in cluster.others:
        wipe(host)
    cluster.force_first()
    cluster.grow()


def moved_to_another_peer_url(cluster):
    cluster.grow()
    first, urls = cluster.first, ("http://10.0.0.1:2390",)
    member_id = f"{first.parts.node.member_id:x}"
    cluster.result_of(cluster.at(first).members.update(member_id, urls))
    first.options = {
        "listen_peer_urls": urls,
        "initial_advertise_peer_urls": urls,
        "initial_cluster": ((first.name, urls),),
    }
    cluster.start(first)


def added_again_but_not_started(cluster):
    cluster.grow()
    cluster.remove_first()
    members = cluster.at(cluster.others[0]).members
    cluster.result_of(members.add([cluster.first.peer_url]))


def added_again(cluster):
    added_again_but_not_started(cluster)
    cluster.join(cluster.first, cluster.hosts)


def beside_only_a_replica(cluster):
    cluster.add_learner(cluster.others[0], read_replica=True)


@pytest.mark.slow
@pytest.mark.parametrize(
    "history",
    [
        grown,
        grown_from_a_restore,
        grown_from_a_forced_recovery,
        moved_to_another_peer_url,
        added_again_but_not_started,
        added_again,
        beside_only_a_replica,
    ],
)
def test_emptied_first_member_stops_without_writing_a_log(cluster, history):
    history(cluster)
    first = cluster.first
    wipe(first)
    for _ in range(2):
        cluster.advance(10)  # The peers reach their longest backoff.
        with pytest.raises(ExpectedByPeer):
            cluster.start(first)
        assert first.disk.list("/data/member/wal") == []
        assert not first.disk.exists("/data/member/identity")


def test_message_names_the_peer_and_lists_the_safest_remedy_first(cluster):
    beside_only_a_replica(cluster)
    own, peer = (host.parts.node.member_id for host in cluster.hosts[:2])
    wipe(cluster.first)
    with pytest.raises(
        ExpectedByPeer,
        match=rf"{peer:x} .*10.0.0.2.*mounted.*data-dir.*existing.*remove {own:x}",
    ):
        cluster.start(cluster.first)


@pytest.mark.slow
def test_first_member_serves_again_once_its_disk_is_mounted(cluster):
    cluster.grow()
    disk = wipe(cluster.first)
    with pytest.raises(ExpectedByPeer):
        cluster.start(cluster.first)
    cluster.first.disk = disk
    cluster.start(cluster.first)
    cluster.assert_first_keeps_serving()


def test_peer_that_dials_after_a_timeout_and_its_longest_backoff_is_noticed(cluster):
    wipe(cluster.first)
    cluster.first.start()
    peers = PeerSettings()
    cluster.advance(peers.connect_seconds + peers.backoff_max_seconds)
    with pytest.raises(ExpectedByPeer):
        accuse(cluster, Identity(1, 2))
        cluster.advance(1)


def test_pause_of_the_process_does_not_count_as_listening(cluster):
    cluster.grow()
    wipe(cluster.first)
    first = cluster.members[0]
    first.isolate()
    first.start()
    cluster.advance(1)
    first.pause()
    cluster.advance(10)
    first.resume()
    cluster.advance(0.5)
    first.heal()
    with pytest.raises(ExpectedByPeer):
        first.wait_until_serving()


@pytest.mark.parametrize("count", [1, 3][:: sized(1, small=2)])
def test_existing_state_prevents_a_bootstrap_while_the_peers_are_down(cluster, count):
    cluster.grow()
    for host in cluster.others:
        host.kill()
    with pytest.raises(ConfigError, match=r"disk is mounted.*list the peer URLs"):
        cluster.join(cluster.first, cluster.hosts[:count])


@pytest.mark.slow
@pytest.mark.parametrize("recover", ["restore_first", "force_first"])
def test_survivor_keeps_serving_while_old_members_dial_it(cluster, recover):
    cluster.grow()
    getattr(cluster, recover)()
    cluster.assert_first_keeps_serving()
    cluster.start(cluster.first)
    cluster.assert_first_keeps_serving()


def accuse(cluster, identity):
    """Send the first member a Hello that expects another data directory."""
    dialer = Dialer(
        connect=lambda url: endpoint(cluster.reactor, url),
        clock=cluster.reactor,
        settings=PeerSettings(),
        identity=PeerIdentity(666, identity.cluster_id, 666),
        histories=HistoryCheck(clock=cluster.reactor, member_id=666),
        directory_id_of=lambda _: 667,
    )
    hello = dialer.dial(
        cluster.first.peer_url,
        expected=identity.member_id,
        purpose=ConnectionPurpose.MESSAGES,
    )
    with pytest.raises(PeerError, match=r"not yet known|mismatch"):
        cluster.result_of(hello)


def test_forged_handshakes_do_not_stop_a_member_that_has_data(cluster):
    for _ in range(2):
        for _ in range(10):
            accuse(cluster, cluster.first.parts.identity)
            cluster.advance(0.5)
        cluster.assert_first_keeps_serving()
        cluster.start(cluster.first)


@pytest.mark.slow
def test_cluster_that_was_stopped_and_wiped_bootstraps_again(cluster, log_lines):
    cluster.grow()
    for host in cluster.hosts:
        wipe(host)
    cluster.start(cluster.first)
    assert any("listening for 6 s" in line for line in log_lines)
    cluster.grow()


@pytest.mark.slow
def test_address_can_be_reused_after_its_member_was_removed(cluster):
    cluster.grow()
    cluster.remove_first()
    cluster.start(cluster.first)
    assert len(cluster.first.parts.cluster.members()) == 1


def test_member_can_be_stopped_while_it_listens(cluster):
    wipe(cluster.first)
    cluster.first.start()
    cluster.advance(1)
    cluster.members[0].stop(seconds=1)
    assert not cluster.first.disk.exists("/data/member/identity")


@pytest.mark.parametrize(
    ("advertised", "listen", "seconds"),
    [
        ("localhost", "localhost", 0),
        ("127.0.0.2 [::1]", "0.0.0.0", 0),
        ("10.0.0.1", "", 0),
        ("10.0.0.1", "127.0.0.1", 6),
        ("kvd1", "0.0.0.0", 6),
        ("127.0.0.1", "10.0.0.1", 6),
        ("127.0.0.1 10.0.0.1", "0.0.0.0", 9),
    ],
)
def test_only_a_member_that_other_machines_may_dial_listens(
    advertised, listen, seconds
):
    def urls(hosts):
        return tuple(f"http://{host}:2380" for host in hosts.split())

    config = Config(
        initial_advertise_peer_urls=urls(advertised), listen_peer_urls=urls(listen)
    )
    assert listening_seconds(config) == seconds


def test_single_in_memory_member_does_not_listen():
    assert InMemoryCluster(1).seconds < 3


@pytest.mark.slow
def test_outgrown_member_gives_advice_at_the_growth_and_at_each_start(
    cluster, log_lines
):
    def count():
        cluster.advance(2)
        return sum(GROWTH_ADVICE in line for line in log_lines)

    assert count() == 0
    cluster.grow()
    assert count() == 1
    cluster.start(cluster.first)
    assert count() == 2
    cluster.start(cluster.first, initial_cluster_state="existing")
    assert count() == 2
    cluster.start(cluster.first, initial_cluster=listed(*cluster.hosts))
    assert count() == 2
    cluster.force_first()
    assert count() == 2


def test_autopilot_needs_no_advice_about_growth():
    config = Config(autopilot=True)
    assert node_settings(config, Identity(1, 2), directory_id=3).bootstrap_size == 0
