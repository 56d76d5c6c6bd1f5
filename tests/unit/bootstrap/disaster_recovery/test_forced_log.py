"""The membership changes that reduce any cluster to a single member."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvd.bootstrap.disaster_recovery.forced_log import (
    build_committed_entries,
    changes_to_single_member,
    committed_removals,
    replay_membership,
    restore_membership,
)
from kvd.errors import InvariantViolated
from kvd.raft.codec import encode_config_change
from kvd.raft.membership import configuration_after_change
from kvd.raft.messages import (
    ConfigChange,
    ConfigChangeKind,
    Configuration,
    Entry,
    EntryKind,
    HardState,
)
from kvd.replica.apply.request import (
    NO_REQUEST,
    EntryRequest,
    RequestId,
    add_request_id_to_change,
    encode_request,
)
from kvd.store.membership.codec import encode_publish_request, encode_record
from kvd.store.membership.machine import ClusterMachine
from kvd.store.membership.members import MemberRecord
from tests.unit.replica.apply.conftest import Machines

HERE = "http://127.0.0.1:2380"


def record(member_id, *urls, learner=False, name=""):
    urls = urls or (f"http://10.0.0.{member_id}:2380",)
    return MemberRecord(member_id, name or f"m{member_id}", urls, (), learner)


def add_member_change(member):
    kind = (
        ConfigChangeKind.ADD_LEARNER if member.learner else ConfigChangeKind.ADD_VOTER
    )
    return ConfigChange(kind, member.member_id, encode_record(member))


def cluster_of(*members):
    cluster = ClusterMachine()
    for member in members:
        cluster.change(add_member_change(member))
    return cluster


def configuration_of(cluster):
    members = cluster.members()
    return Configuration(
        frozenset(member.member_id for member in members if not member.learner),
        frozenset(member.member_id for member in members if member.learner),
    )


def summarize_changes(changes):
    return [(change.kind.name, change.member_id) for change in changes]


def test_forcing_a_new_cluster_removes_all_members_except_the_local_one():
    cluster = cluster_of(record(1), record(2), record(3), record(4, learner=True))
    changes = changes_to_single_member(cluster, record(2, HERE, name="other"))
    assert summarize_changes(changes) == [("REMOVE", 1), ("REMOVE", 3), ("REMOVE", 4)]
    assert cluster.members() == (record(2),)
    assert cluster.removed == {1, 3, 4}
    assert changes_to_single_member(cluster, record(2, HERE)) == ()


def test_forcing_a_new_cluster_on_a_learner_promotes_it_before_removing_the_voters():
    cluster = cluster_of(record(1), record(2, learner=True))
    changes = changes_to_single_member(cluster, record(2, HERE))
    assert summarize_changes(changes) == [("ADD_VOTER", 2), ("REMOVE", 1)]
    assert cluster.members() == (record(2),)


def test_restored_member_is_added_before_the_last_old_voter_is_removed():
    own = record(9, HERE, name="restored")
    cluster = cluster_of(record(1, HERE), record(2), record(3))
    changes = changes_to_single_member(cluster, own)
    assert summarize_changes(changes) == [
        ("REMOVE", 1),
        ("REMOVE", 3),
        ("ADD_VOTER", 9),
        ("REMOVE", 2),
    ]
    assert cluster.members() == (own,)


def test_old_member_gives_up_its_peer_url_before_the_restored_member_is_added():
    own = record(9, HERE)
    cluster = cluster_of(record(1, HERE))
    changes = changes_to_single_member(cluster, own)
    assert summarize_changes(changes) == [
        ("UPDATE", 1),
        ("ADD_VOTER", 9),
        ("REMOVE", 1),
    ]
    assert cluster.members() == (own,)


def test_forcing_a_new_cluster_adds_the_local_member_to_an_empty_membership():
    own = record(9, HERE)
    cluster = ClusterMachine()
    assert summarize_changes(changes_to_single_member(cluster, own)) == [
        ("ADD_VOTER", 9)
    ]
    assert cluster.members() == (own,)


def test_removed_member_cannot_be_added_again():
    cluster = cluster_of(record(1), record(2))
    cluster.change(ConfigChange(ConfigChangeKind.REMOVE, 2))
    with pytest.raises(InvariantViolated):
        changes_to_single_member(cluster, record(2))


@given(
    kinds=st.lists(st.sampled_from(["voter", "learner"]), max_size=7),
    shared=st.integers(0, 6),
    me=st.integers(1, 12),
)
def test_forcing_a_new_cluster_reduces_any_membership_to_a_single_voter(
    kinds, shared, me
):
    members = [
        record(
            number + 1,
            *((HERE,) if number == shared and number + 1 != me else ()),
            learner=kind == "learner",
        )
        for number, kind in enumerate(kinds)
    ]
    cluster = cluster_of(*members)
    # Every cluster has at least one voter.
    if members and not configuration_of(cluster).voters:
        cluster.change(add_member_change(record(7)))
    before = configuration_of(cluster)
    changes = changes_to_single_member(cluster, record(me, HERE, name="own"))
    configuration = before
    for change in changes:
        configuration = configuration_after_change(configuration, change)
        assert configuration.voters, "there is always a voter"
    assert configuration == Configuration(frozenset({me}))
    assert configuration_of(cluster) == configuration
    assert changes_to_single_member(cluster, record(me, HERE)) == ()


def test_forcing_a_new_cluster_commits_the_whole_log_in_a_new_term():
    changes = [
        ConfigChange(ConfigChangeKind.REMOVE, 1),
        ConfigChange(ConfigChangeKind.REMOVE, 2),
    ]
    hard_state, entries = build_committed_entries(
        changes, last_index=7, member_id=3, term=4, time_ns=1
    )
    assert hard_state == HardState(term=5, vote=3, commit=10)
    assert [(entry.index, entry.term) for entry in entries] == [(8, 5), (9, 5), (10, 5)]
    assert entries[0] == Entry(8, 5, EntryKind.NOOP, (1).to_bytes(8))
    cluster = cluster_of(record(1), record(2), record(3))
    replay_membership(cluster, entries)
    assert cluster.members() == (record(3),)
    assert committed_removals(entries, commit=10) == ((9, 1), (10, 2))
    assert committed_removals(entries, commit=9) == ((9, 1),)


def entry(index, kind, data):
    return Entry(index, 1, kind, data)


def test_rebuilding_membership_from_the_log_applies_only_membership_entries():
    cluster = ClusterMachine()
    change = encode_config_change(
        add_request_id_to_change(add_member_change(record(1, name="old")), NO_REQUEST)
    )
    reported = encode_publish_request(1, "new", ("http://127.0.0.1:2379",))

    def request(machine):
        return encode_request(EntryRequest(machine, RequestId(1, 1), 0, reported))

    replay_membership(
        cluster,
        [
            entry(1, EntryKind.CHANGE, change),
            entry(2, EntryKind.NOOP, b""),
            entry(3, EntryKind.NORMAL, b"\xff"),
            entry(4, EntryKind.NORMAL, request("v2")),
            entry(5, EntryKind.NORMAL, request("cluster")),
        ],
    )
    (member,) = cluster.members()
    assert (member.name, member.client_urls) == ("new", ("http://127.0.0.1:2379",))
    assert committed_removals([entry(1, EntryKind.CHANGE, change)], commit=1) == ()


def test_membership_is_restored_by_reading_only_the_start_of_the_snapshot():
    machines = Machines()
    machines.bootstrap(3)
    machines.set("/a", "x" * 1000)
    content = b"".join(machines.applier.snapshot())
    for size in range(len(content) - 900):
        cluster = ClusterMachine()
        if restore_membership(cluster, content[:size]):
            break
    assert size < 1000, "the value was not needed"
    assert cluster.members() == machines.cluster.members()
    assert not restore_membership(ClusterMachine(), content[: size - 1])


def test_membership_is_restored_even_if_it_is_not_the_first_snapshot_section():
    machines = Machines()
    machines.bootstrap(2)
    machines.applier._machines = dict(reversed(machines.applier._machines.items()))
    content = b"".join(machines.applier.snapshot())
    cluster = ClusterMachine()
    assert restore_membership(cluster, content)
    assert cluster.members() == machines.cluster.members()
    other = ClusterMachine()
    other.name = "absent"
    assert not restore_membership(other, content)
