"""How the membership state machine records and protects read replicas."""

import attrs
import pytest

from kvd.raft.messages import ConfigChange, ConfigChangeKind
from kvd.store.membership import codec
from kvd.store.membership.feature_level import READ_REPLICAS
from kvd.store.membership.machine import ClusterMachine
from kvd.store.membership.members import MemberRecord, RejectedChange, RejectionReason
from tests.unit.store.membership.cluster_helpers import add, record


def cluster_with_learner(feature_level=READ_REPLICAS, **fields):
    cluster = ClusterMachine()
    cluster.feature_level = feature_level
    add(cluster, record(1))
    add(cluster, record(2, **fields), ConfigChangeKind.ADD_LEARNER)
    return cluster


def publish(cluster, member_id, *, is_read_replica=True):
    body = codec.encode_publish_request(
        member_id, "name", ("http://c:1",), is_read_replica=is_read_replica
    )
    return cluster.apply(index=0, time_ns=0, body=body)


def test_learner_that_becomes_a_read_replica_no_longer_counts_toward_max_learners():
    cluster = cluster_with_learner(stays_learner=True)
    assert publish(cluster, 2).is_read_replica
    assert not cluster.stays_learner(2)
    added = add(cluster, record(3, stays_learner=True), ConfigChangeKind.ADD_LEARNER)
    assert isinstance(added, MemberRecord)


def test_voter_does_not_become_a_read_replica():
    assert not publish(cluster_with_learner(), 1).is_read_replica


def test_read_replica_option_is_ignored_below_its_feature_level():
    assert not publish(cluster_with_learner(READ_REPLICAS - 1), 2).is_read_replica


@pytest.mark.parametrize("option", [True, False])
def test_read_replica_cannot_be_promoted_whatever_its_option_is_later(option):
    cluster = cluster_with_learner()
    publish(cluster, 2)
    publish(cluster, 2, is_read_replica=option)
    assert cluster.change(
        ConfigChange(ConfigChangeKind.ADD_VOTER, 2)
    ) == RejectedChange(RejectionReason.READ_REPLICA, 2)
    assert cluster.member(2).learner


def test_forced_promotion_turns_a_read_replica_into_an_ordinary_voter():
    cluster = cluster_with_learner()
    replica = publish(cluster, 2)
    voter = attrs.evolve(replica, learner=False, is_read_replica=False)
    assert add(cluster, replica) == voter
    assert publish(cluster, 2) == voter


def test_read_replica_keeps_its_role_when_encoded_and_is_a_learner_for_etcd():
    replica = publish(cluster_with_learner(), 2)
    assert codec.decode_record(codec.encode_record(replica)) == replica
    assert codec.record_as_etcd_json(replica)["isLearner"]
