"""Tracking members' data directory IDs, and deciding who may bootstrap."""

import attrs
import pytest

from kvd.raft.messages import ConfigChange, ConfigChangeKind
from kvd.store.membership.cluster_info import (
    ClusterInfo,
    decode_cluster_info,
    encode_cluster_info,
)
from kvd.store.membership.codec import encode_publish_request
from kvd.store.membership.directory_ids import UNKNOWN, DirectoryIds, InitialMembers
from kvd.store.membership.members import MemberRecord
from kvd.store.state_machine import run_to_completion
from tests.unit.store.membership.cluster_helpers import apply_request, cluster, record

__all__ = ["cluster"]  # a fixture

INITIAL_MEMBERS = {1: 0xF1, 2: 0xF2}


def directory_ids(
    machine, *, initial_members=INITIAL_MEMBERS, has_started=True, own_id=1
):
    return DirectoryIds(
        initial_members=InitialMembers(initial_members),
        has_started=has_started,
        own_id=own_id,
        cluster=machine,
    )


def test_data_directory_id_is_learned_at_bootstrap_or_when_its_member_publishes_it(
    cluster,
):
    known = directory_ids(cluster)
    assert [known.id_of(item) for item in (1, 2, 3, 9)] == [
        0xF1,
        0xF2,
        UNKNOWN,
        UNKNOWN,
    ]
    assert known.published_directory_id(1) == UNKNOWN
    apply_request(
        cluster, encode_publish_request(3, "three", ("http://c3:2379",), 0xF3)
    )
    assert known.id_of(3) == known.published_directory_id(3) == 0xF3


def test_data_directory_ids_logged_before_the_local_member_joined_are_ignored(cluster):
    """
    force-new-cluster gives a member a new ID, while its log still has the old one.
    """
    apply_request(cluster, encode_publish_request(2, "two", ("http://c2:2379",), 0xF2))
    assert directory_ids(cluster, initial_members={}, own_id=9).id_of(2) == UNKNOWN
    assert directory_ids(cluster, initial_members={}, own_id=3).id_of(2) == 0xF2


def test_removed_member_still_knows_the_data_directory_ids_of_its_former_peers(cluster):
    """A removed leader must not count responses from a member that lost its data."""
    apply_request(cluster, encode_publish_request(2, "two", ("http://c2:2379",), 0xF2))
    cluster.change(ConfigChange(ConfigChangeKind.REMOVE, 3))
    assert directory_ids(cluster, initial_members={}, own_id=3).id_of(2) == 0xF2


@pytest.mark.parametrize(
    ("initial_members", "has_started", "member_id", "directory_id", "may"),
    [
        (INITIAL_MEMBERS, True, 1, 0xF1, True),
        (INITIAL_MEMBERS, True, 1, 0xF9, False),  # it lost its disk
        (INITIAL_MEMBERS, True, 1, 0, False),
        (INITIAL_MEMBERS, True, 3, 0, False),  # It joined later.
        # An older release bootstrapped the cluster, so the IDs are unknown.
        ({}, True, 1, 0xF1, False),
        ({}, False, 1, 0xF1, True),  # The local member has not started either.
    ],
)
def test_only_initial_members_with_their_original_data_directory_may_bootstrap(
    cluster, initial_members, has_started, member_id, directory_id, may
):
    known = directory_ids(
        cluster, initial_members=initial_members, has_started=has_started
    )
    assert known.may_peer_bootstrap(member_id, directory_id) is may


@pytest.mark.parametrize("client_urls", [("http://c1:2379",), ()])
def test_member_that_has_already_run_may_not_bootstrap_again(cluster, client_urls):
    known = directory_ids(cluster)
    apply_request(cluster, encode_publish_request(1, "one", client_urls, 0xF1, 6))
    assert not known.may_peer_bootstrap(1, 0xF1)


def test_data_directory_ids_are_in_snapshots_but_not_in_the_cluster_info_for_peers(
    cluster,
):
    apply_request(cluster, encode_publish_request(2, "two", ("http://c2:2379",), 0xF2))
    section = cluster.snapshot()
    other = type(cluster)()
    run_to_completion(
        other.prepare_restore(version=section.version, chunks=section.chunks)
    )()
    assert other.member(2).directory_id == 0xF2
    encoded = encode_cluster_info(ClusterInfo(1, "3.4.0", cluster.members()))
    assert b"folder" not in encoded
    assert decode_cluster_info(encoded).members[1] == attrs.evolve(
        cluster.member(2), directory_id=0
    )


def test_member_record_from_an_older_release_has_no_data_directory_id(cluster):
    assert record(1) == MemberRecord(1, "", ("http://h1:2380",), (), False, UNKNOWN)
    apply_request(cluster, encode_publish_request(1, "one", ("http://c1:2379",)))
    assert cluster.member(1).directory_id == UNKNOWN
