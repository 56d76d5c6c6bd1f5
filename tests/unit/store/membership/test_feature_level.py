"""The feature level rises once all members support it, and stops older releases."""

import pytest

from kvd.errors import UpgradeRequired
from kvd.raft.messages import ConfigChange, ConfigChangeKind
from kvd.store.membership.cluster_info import (
    ClusterInfo,
    decode_cluster_info,
    encode_cluster_info,
)
from kvd.store.membership.codec import (
    encode_feature_level_request,
    encode_publish_request,
    encode_record,
    feature_level_from_json,
)
from kvd.store.membership.machine import ClusterMachine
from kvd.store.membership.members import MemberRecord, RejectionReason
from kvd.store.state_machine import run_to_completion


def add(cluster, member_id, kind=ConfigChangeKind.ADD_VOTER):
    record = MemberRecord(member_id, "", (f"http://h{member_id}:2380",), ())
    cluster.change(ConfigChange(kind, member_id, encode_record(record)))


def publish(cluster, member_id, level):
    body = encode_publish_request(member_id, "", ("http://c",), feature_level=level)
    return cluster.apply(index=1, time_ns=0, body=body)


def raise_level(cluster, level):
    return cluster.apply(index=1, time_ns=0, body=encode_feature_level_request(level))


def cluster_of(*levels, known=9):
    cluster = ClusterMachine(feature_level_max=known)
    for member_id, level in enumerate(levels, 1):
        add(cluster, member_id)
        if level:
            publish(cluster, member_id, level)
    cluster.take_v2_writes()
    return cluster


def content(cluster):
    return b"".join(cluster.snapshot().chunks)


def restored(data, known=9):
    cluster = ClusterMachine(feature_level_max=known)
    run_to_completion(cluster.prepare_restore(version=1, chunks=[data]))()
    return cluster


@pytest.mark.parametrize(
    ("levels", "due"),
    [((), 1), ((0,), 1), ((3, 2, 4), 2), ((3, 0, 4), 1), ((1, 1), 1), ((5,), 5)],
)
def test_cluster_supports_the_lowest_feature_level_among_its_members(levels, due):
    assert cluster_of(*levels).supported_feature_level == due


def test_feature_level_rises_only_as_far_as_all_members_support_and_never_falls():
    cluster = cluster_of(3, 2, 3)
    assert raise_level(cluster, 3) == 1
    assert raise_level(cluster, 2) == cluster.feature_level == 2
    assert raise_level(cluster, 1) == raise_level(cluster, 3) == 2
    assert publish(cluster, 1, 1).feature_level == 1
    assert (cluster.feature_level, cluster.supported_feature_level) == (2, 2)
    publish(cluster, 1, 3)
    publish(cluster, 2, 4)
    assert raise_level(cluster, 3) == 3


def test_learners_and_unstarted_members_limit_the_feature_level():
    cluster = cluster_of(2, 2)
    add(cluster, 3, ConfigChangeKind.ADD_LEARNER)
    assert raise_level(cluster, 2) == 1
    publish(cluster, 3, 2)
    assert raise_level(cluster, 2) == 2


def test_removed_member_does_not_limit_the_feature_level():
    cluster = cluster_of(2, 1)
    cluster.change(ConfigChange(ConfigChangeKind.REMOVE, 2))
    assert raise_level(cluster, 2) == 2


def test_raising_the_feature_level_does_not_advance_the_v2_index():
    cluster = cluster_of(2)
    raise_level(cluster, 2)
    assert cluster.take_v2_writes() == []


def test_unsupported_feature_level_stops_the_member_and_leaves_its_state_unchanged():
    old = cluster_of(2, 2, known=1)
    before = content(old)
    with pytest.raises(UpgradeRequired, match=r"at feature level 2, .* install"):
        raise_level(old, 2)
    assert content(old) == before


def test_rejected_request_to_raise_the_feature_level_does_not_stop_an_old_member():
    assert raise_level(cluster_of(2, 1, known=1), 2) == 1


def test_feature_level_survives_a_snapshot_and_older_releases_refuse_to_load_it():
    cluster = cluster_of(3, 2)
    raise_level(cluster, 2)
    again = restored(content(cluster), known=2)
    assert again.feature_level == 2
    assert again.members() == cluster.members()
    assert content(again) == content(cluster)
    with pytest.raises(UpgradeRequired):
        restored(content(cluster), known=1)


def test_snapshot_from_a_newer_feature_level_raises_upgrade_required():
    data = b'{"members":["?"],"removed":[],"version":"","level":7}'
    with pytest.raises(UpgradeRequired, match="level 7"):
        restored(data, known=6)


def test_records_encoded_at_feature_level_1_omit_the_level_field():
    """Logs, snapshots and checksums stay identical to those of earlier releases."""
    cluster = cluster_of(1, 0)
    assert b"level" not in content(cluster)
    assert b"level" not in encode_publish_request(1, "", ())
    assert restored(content(cluster)).feature_level == 1


@pytest.mark.parametrize("value", [None, True, "2", 0, -1, 2.0, [2]])
def test_invalid_feature_level_in_json_is_read_as_level_1(value):
    assert feature_level_from_json(value) == 1


def test_cluster_info_includes_the_feature_level():
    for level in (1, 4):
        info = ClusterInfo(1, "3.4.0", (), 7, level)
        assert decode_cluster_info(encode_cluster_info(info)) == info


@pytest.mark.parametrize(("level", "stored"), [(4, (0, False)), (5, (3, True))])
def test_expected_cluster_size_and_stopping_flag_are_stored_only_from_level_5(
    level, stored
):
    cluster = cluster_of(5)
    raise_level(cluster, level)
    body = encode_publish_request(
        1, "", ("http://c",), cluster_size=3, is_stopping=True
    )
    cluster.apply(index=1, time_ns=0, body=body)
    record = restored(content(cluster)).member(1)
    assert (record.cluster_size, record.is_stopping) == stored


def test_voter_can_be_demoted_only_from_feature_level_5_and_if_other_voters_remain():
    def demote(member_id):
        return cluster.change(ConfigChange(ConfigChangeKind.ADD_LEARNER, member_id))

    cluster = cluster_of(5, 5)
    assert demote(2).reason is RejectionReason.UNDECODABLE
    raise_level(cluster, 5)
    assert demote(3).reason is RejectionReason.UNDECODABLE
    assert demote(2).learner
    assert demote(1).reason is RejectionReason.LAST_VOTER
