"""Joining a cluster: a new member fetches its ID from the running members."""

import attrs
import pytest
from twisted.internet.defer import Deferred, succeed

from kvd.bootstrap.join import ClusterJoiner, JoinResult
from kvd.bootstrap.option_checks import bootstrap_problems
from kvd.config import Config
from kvd.errors import ConfigError
from kvd.replica.storage.data_dir import Identity
from kvd.replica.transport.member_query import QUERY_TIMEOUT_SECONDS
from kvd.store.membership.feature_level import NEWEST, READ_REPLICAS
from kvd.store.membership.members import MemberRecord
from tests.unit.replica.transport.network import TransportCluster

ONE = MemberRecord(1, "one", ("http://m1:2380",), ("http://m1:2379",))
TWO = MemberRecord(2, "two", ("http://m2:2380", "http://b2:2380"), ("http://m2:2379",))
NEW = MemberRecord(7, "", ("http://localhost:2380",), (), learner=True)
TWO_NAMED = ("other", ("http://b2:2380", "http://m2:2380"))
CONFIG = Config(
    name="new",
    initial_cluster_state="existing",
    initial_cluster=(
        ("one", ("http://m1:2380",)),
        TWO_NAMED,
        ("new", ("http://127.0.0.1:2380",)),
    ),
)
IDENTITY = Identity(7, 0xC1)


NAMES = {"m2.example": {"10.0.0.2"}, "b2.example": {"10.0.1.2", "10.0.0.7"}}


def run_join(cluster, config=CONFIG, stored=None, looked_up=None):
    def lookup(host):
        if looked_up is not None:
            looked_up.append(host)
        return succeed(frozenset(NAMES.get(host, ())))

    joining = ClusterJoiner(
        config=config,
        connect=cluster.network.endpoint,
        lookup=lookup,
        clock=cluster.clock,
        stored_identity=stored,
    )
    found = []
    Deferred.fromCoroutine(joining.run()).addBoth(found.append)
    cluster.run(QUERY_TIMEOUT_SECONDS + 0.1)
    return getattr(found[0], "value", found[0])


def running_cluster(*records):
    cluster = TransportCluster().start()
    for member in cluster.members:
        member.records = records
    return cluster


def join_error(*args, **kwargs):
    error = run_join(*args, **kwargs)
    assert isinstance(error, ConfigError)
    (line,) = error.problems
    return line


def test_joining_member_gets_its_id_from_the_cluster():
    assert run_join(running_cluster(ONE, TWO, NEW)) == JoinResult(
        IDENTITY, (ONE, TWO, NEW)
    )


@pytest.mark.parametrize("behind", [0, 1])
def test_joining_member_ignores_the_outdated_member_list_of_a_lagging_peer(behind):
    cluster = running_cluster(ONE, TWO, NEW)
    for member in cluster.members:
        member.applied = 9
    cluster.members[behind].records = (ONE, TWO)
    cluster.members[behind].applied = 8
    assert run_join(cluster).identity == IDENTITY
    # The lagging peer also does not know that this member has run and lost its data.
    started = attrs.evolve(NEW, client_urls=("http://127.0.0.1:2379",))
    cluster = running_cluster(ONE, TWO, started)
    for member in cluster.members:
        member.applied = 9
    cluster.members[behind].records = (ONE, TWO, NEW)
    cluster.members[behind].applied = 8
    assert "has already been bootstrapped" in join_error(cluster)


def test_join_works_with_old_peers_that_report_no_applied_index():
    cluster = running_cluster(ONE, TWO, NEW)
    cluster.members[0].records = (ONE, TWO)
    assert run_join(cluster).identity == IDENTITY


def test_join_fails_if_the_member_was_not_added():
    line = join_error(running_cluster(ONE, TWO))
    assert line.startswith("initial-cluster: error validating peerURLs of cluster c1 (")
    assert "one=http://m1:2380" in line
    assert "member count is unequal" in line
    assert "add this member to the cluster first" in line


def test_join_error_names_the_initial_cluster_entry_that_is_not_a_current_member():
    """This happens when the original configuration is reused after a restore."""
    line = join_error(running_cluster(ONE, NEW))
    assert "initial-cluster lists 3, but the cluster has 2" in line
    assert line.endswith(
        "; the cluster does not include other, so list only its current members"
    )


def test_join_error_reports_a_duplicate_member_name():
    cluster = (("one", ("http://m1:2380", "http://127.0.0.1:2380")), TWO_NAMED)
    config = attrs.evolve(CONFIG, name="one", initial_cluster=cluster)
    line = join_error(running_cluster(ONE, TWO, NEW), config)
    assert "member count is unequal" in line
    assert line.endswith('2 members are named "one"; give each a unique name')


def test_initial_cluster_must_list_all_peer_urls_of_each_member():
    other = attrs.evolve(TWO, peer_urls=("http://m2:2380",))
    line = join_error(running_cluster(ONE, other, NEW))
    assert "PeerURLs: no match found for existing member (2, [http://m2:2380])" in line
    elsewhere = attrs.evolve(NEW, peer_urls=("http://m9:2380",))
    assert "existing member (7, [http://m9:2380])" in join_error(
        running_cluster(ONE, TWO, elsewhere)
    )


@pytest.mark.parametrize(
    ("recorded", "listed"),
    [
        (["10.0.1.2", "10.0.0.7"], ["b2.example", "m2.example"]),
        (["b2.example", "m2.example"], ["10.0.1.2", "10.0.0.7"]),
        (["b2.example"], ["10.0.1.2", "10.0.0.7"]),
    ],
    ids=["extra listed host", "extra recorded host", "other count"],
)
def test_resolved_peer_urls_must_match_in_both_directions(recorded, listed):
    def urls(hosts):
        return tuple(f"http://{host}:2380" for host in hosts)

    one, _, new = CONFIG.initial_cluster
    config = attrs.evolve(CONFIG, initial_cluster=(one, ("other", urls(listed)), new))
    cluster = running_cluster(ONE, attrs.evolve(TWO, peer_urls=urls(recorded)), NEW)
    assert "no match found for existing member (2, [" in join_error(cluster, config)


def test_host_names_are_resolved_when_peer_urls_do_not_match_textually():
    by_name = ("http://m2.example:2380", "http://b2.example:2380")
    config = attrs.evolve(
        CONFIG,
        initial_cluster=(
            ("one", ("http://m1:2380",)),
            ("other", by_name),
            ("new", ("http://127.0.0.1:2380",)),
        ),
    )
    members = ("http://10.0.1.2:2380", "http://10.0.0.2:2380")
    looked_up = []
    cluster = running_cluster(ONE, attrs.evolve(TWO, peer_urls=members), NEW)
    assert run_join(cluster, config, looked_up=looked_up).identity == IDENTITY
    assert sorted(set(looked_up)) == sorted(looked_up), "each once"
    # A different port, a different address or an unknown host name does not match.
    for wrong in ("http://10.0.1.2:2381", "http://10.0.1.3:2380", "http://x.y:2380"):
        urls = (wrong, members[1])
        line = join_error(
            running_cluster(ONE, attrs.evolve(TWO, peer_urls=urls), NEW), config
        )
        assert "no match found for existing member (2, [" in line
    # Identical URLs match without a DNS lookup.
    looked_up.clear()
    cluster = running_cluster(ONE, attrs.evolve(TWO, peer_urls=by_name), NEW)
    assert run_join(cluster, config, looked_up=looked_up).identity == IDENTITY
    assert set(looked_up) <= {"m1"}


def test_join_fails_if_two_existing_members_match_the_same_initial_cluster_entry():
    assert "no match found" in join_error(
        running_cluster(ONE, TWO, attrs.evolve(ONE, name="x"))
    )


def test_join_fails_if_no_peer_responds():
    cluster = running_cluster(ONE, TWO, NEW)
    for member in cluster.members:
        cluster.network.unreachable.add(member.url)
    line = join_error(cluster)
    assert line.startswith(
        "initial-cluster: cannot fetch cluster info from peer urls: could not retrieve "
        "cluster information from the given URLs (http://m1:2380: no response within"
    )
    alone = attrs.evolve(CONFIG, initial_cluster=CONFIG.initial_cluster[2:])
    assert "initial-cluster lists no other member" in join_error(cluster, alone)


def test_invalid_options_are_rejected_before_any_peer_is_queried():
    cluster = running_cluster(ONE, TWO, NEW)
    cluster.network.attempts.clear()
    assert "couldn't find local name" in join_error(
        cluster, attrs.evolve(CONFIG, name="who")
    )
    assert cluster.network.attempts == []


def test_join_resumed_after_a_crash_keeps_the_member_id():
    # The member crashed between writing its identity and its first entry.
    cluster = running_cluster(ONE, TWO, NEW)
    assert run_join(cluster, stored=IDENTITY).identity == IDENTITY
    for member in cluster.members:
        cluster.network.unreachable.add(member.url)
    assert run_join(cluster, stored=IDENTITY) == JoinResult(IDENTITY, ())


def test_resumed_join_does_not_validate_the_options_again():
    """The membership may have changed since the first start, or a list may be stale."""
    third = MemberRecord(3, "three", ("http://m3:2380",), ())
    moved = attrs.evolve(NEW, peer_urls=("http://m9:2380",))
    for members in ((ONE, TWO, third, NEW), (ONE, NEW), (ONE, TWO, moved), (ONE, TWO)):
        cluster = running_cluster(*members)
        assert run_join(cluster, stored=IDENTITY) == JoinResult(IDENTITY, members)
        assert isinstance(run_join(cluster), ConfigError), (
            "the first start validates options"
        )
    other_name = attrs.evolve(CONFIG, name="new-name")
    assert (
        run_join(running_cluster(ONE, TWO, NEW), other_name, stored=IDENTITY).identity
        == IDENTITY
    )


def test_member_with_a_stored_cluster_id_cannot_join_a_different_cluster():
    line = join_error(running_cluster(ONE, TWO, NEW), stored=Identity(7, 0xC9))
    assert line.startswith(
        "data-dir: the data belongs to member 7 of cluster c9, but initial-"
    )
    assert "points to cluster c1" in line


def test_member_that_lost_its_data_cannot_join_again():
    # The member has forgotten its votes and the entries that it acknowledged.
    started = attrs.evolve(NEW, client_urls=("http://127.0.0.1:2379",))
    line = join_error(running_cluster(ONE, TWO, started))
    assert line.startswith("data-dir: member 7 has already been bootstrapped")
    assert "Never start it from an older copy of its data" in line
    assert (
        run_join(running_cluster(ONE, TWO, started), stored=IDENTITY).identity
        == IDENTITY
    )


@pytest.mark.parametrize(
    ("version", "fits"),
    [("", True), ("3.4.99", True), ("2.3.0", True), ("3.5.0", False)],
)
def test_member_cannot_join_a_cluster_with_a_newer_version(monkeypatch, version, fits):
    monkeypatch.setattr("tests.unit.replica.transport.network.VERSION", version)
    cluster = running_cluster(ONE, TWO, NEW)
    if fits:
        assert run_join(cluster).identity == IDENTITY
    else:
        line = join_error(cluster)
        assert "incompatible with current running cluster" in line
        assert "3.5.0" in line


def test_member_cannot_join_a_cluster_with_a_higher_feature_level(monkeypatch):
    monkeypatch.setattr(
        "tests.unit.replica.transport.network.FEATURE_LEVEL", NEWEST + 1
    )
    line = join_error(running_cluster(ONE, TWO, NEW))
    assert line.startswith(
        f"initial-cluster: the cluster is at feature level {NEWEST + 1}, "
    )
    assert line.endswith("install a newer kvd")


@pytest.mark.parametrize(
    ("feature_level", "is_learner", "message"),
    [
        (READ_REPLICAS - 1, True, "read-replica: the cluster needs feature level"),
        (READ_REPLICAS, False, "read-replica: member 7 was added as a voter"),
    ],
)
def test_read_replica_does_not_join_if_it_would_get_a_vote(
    monkeypatch, feature_level, is_learner, message
):
    monkeypatch.setattr(
        "tests.unit.replica.transport.network.FEATURE_LEVEL", feature_level
    )
    cluster = running_cluster(ONE, TWO, attrs.evolve(NEW, learner=is_learner))
    config = attrs.evolve(CONFIG, read_replica=True)
    assert join_error(cluster, config).startswith(message)


def test_read_replica_cannot_bootstrap_a_cluster():
    (problem,) = bootstrap_problems(Config(read_replica=True), {})
    assert "a read replica cannot bootstrap a cluster" in problem
