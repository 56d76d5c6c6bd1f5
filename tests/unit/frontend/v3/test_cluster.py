"""The Cluster service."""

import pytest
from twisted.logger import capturedLogs, formatEvent

from kvd.errors import ReconfigurationRejected
from kvd.frontend.admin.membership import Membership
from kvd.frontend.v3.cluster import ClusterService
from kvd.frontend.v3.coroutine_calls import coroutine_rpcs
from kvd.raft.messages import ConfigChangeRejection
from kvd.store.membership.codec import (
    encode_feature_level_request,
    encode_publish_request,
)
from kvd.store.membership.feature_level import (
    LEARNER_LIMIT,
    READ_REPLICAS,
    STAYING_LEARNERS,
)
from kvd.store.membership.members import MemberRecord
from kvd.store.mvcc import rpc_errors
from kvd.store.protobuf import messages as pb
from tests.support.client_port import NOW_NS
from tests.unit.frontend.v3.harness import ServiceHarness

ONE = MemberRecord(1, "", ("http://a:1",), ())


@pytest.fixture
def harness(request):
    harness = ServiceHarness(members=(ONE,), **getattr(request, "param", {}))
    member = harness.member
    membership = Membership(
        node=member.node, wall_time_ns=lambda: NOW_NS, config=harness.context.config
    )
    service = ClusterService(harness.context, member.cluster, membership)
    harness.rpcs = coroutine_rpcs("etcdserverpb.Cluster", service)
    member.cluster.feature_level = 1
    return harness


def publish(harness, member_id, feature_level=1):
    """Publish a member's client URLs and feature level, as it does at startup."""
    client_urls = (f"http://client-{member_id}:1",)
    body = encode_publish_request(
        member_id, "", client_urls, feature_level=feature_level
    )
    harness.member.cluster.apply(index=0, time_ns=0, body=body)


def test_added_member_appears_in_the_member_list(harness):
    added = harness.call("MemberAdd", pb.MemberAddRequest(peerURLs=["http://b:1"]))
    assert added.member.peerURLs == ["http://b:1"]
    assert not added.member.isLearner, "the caller did not ask for a learner"
    assert harness.member.cluster.member(added.member.ID).learner
    assert added.header.revision == 0
    assert added.header.member_id == harness.node.member_id
    listed = harness.call("MemberList", pb.MemberListRequest())
    assert listed.members == added.members
    assert {member.ID for member in listed.members} == {1, added.member.ID}


def test_linearizable_member_list_waits_for_a_read_index(harness):
    outcome = harness.start("MemberList", pb.MemberListRequest(linearizable=True))
    assert not outcome
    harness.member.iterate()
    assert outcome[0].members


def test_member_can_be_updated_promoted_and_removed(harness):
    moved = harness.call(
        "MemberUpdate", pb.MemberUpdateRequest(ID=1, peerURLs=["http://c:1"])
    )
    assert moved.members[0].peerURLs == ["http://c:1"]
    added = harness.call(
        "MemberAdd", pb.MemberAddRequest(peerURLs=["http://b:1"])
    ).member
    publish(harness, added.ID)
    promoted = harness.call("MemberPromote", pb.MemberPromoteRequest(ID=added.ID))
    assert not any(member.isLearner for member in promoted.members)
    left = harness.call("MemberRemove", pb.MemberRemoveRequest(ID=added.ID))
    assert [member.ID for member in left.members] == [1]
    again = harness.call("MemberRemove", pb.MemberRemoveRequest(ID=added.ID))
    assert again == rpc_errors.MEMBER_NOT_FOUND


@pytest.mark.parametrize(
    ("method", "request_", "rejection"),
    [
        ("MemberAdd", pb.MemberAddRequest(), rpc_errors.MEMBER_BAD_URLS),
        (
            "MemberAdd",
            pb.MemberAddRequest(peerURLs=["http://a"]),
            rpc_errors.MEMBER_BAD_URLS,
        ),
        (
            "MemberAdd",
            pb.MemberAddRequest(peerURLs=["http://a:1"]),
            rpc_errors.PEER_URL_EXIST,
        ),
        (
            "MemberUpdate",
            pb.MemberUpdateRequest(ID=5, peerURLs=["http://b:1"]),
            rpc_errors.MEMBER_NOT_FOUND,
        ),
        ("MemberUpdate", pb.MemberUpdateRequest(ID=1), rpc_errors.MEMBER_BAD_URLS),
        ("MemberRemove", pb.MemberRemoveRequest(), rpc_errors.MEMBER_NOT_FOUND),
        (
            "MemberRemove",
            pb.MemberRemoveRequest(ID=1),
            rpc_errors.MEMBER_NOT_ENOUGH_STARTED,
        ),
        ("MemberPromote", pb.MemberPromoteRequest(ID=5), rpc_errors.MEMBER_NOT_FOUND),
        ("MemberPromote", pb.MemberPromoteRequest(ID=1), rpc_errors.MEMBER_NOT_LEARNER),
    ],
)
def test_invalid_membership_change_is_rejected(harness, method, request_, rejection):
    assert harness.call(method, request_) == rejection


def test_membership_change_rejected_by_the_leader_returns_etcds_error(harness):
    error = ReconfigurationRejected(ConfigChangeRejection.UNHEALTHY.value)
    request = pb.MemberAddRequest(peerURLs=["http://b:1"])
    outcome = harness.start("MemberAdd", request)
    harness.member.fail_write(error)
    assert outcome == [rpc_errors.UNHEALTHY]


def test_member_added_as_a_learner_stays_one_until_it_is_promoted(harness):
    publish(harness, 1, STAYING_LEARNERS)
    harness.member.cluster.apply(
        index=0, time_ns=0, body=encode_feature_level_request(STAYING_LEARNERS)
    )
    request = pb.MemberAddRequest(peerURLs=["http://b:1"], isLearner=True)
    with capturedLogs() as events:
        added = harness.call("MemberAdd", request).member
    assert added.isLearner
    assert f"etcdctl member promote {added.ID:x}" in "".join(map(formatEvent, events))
    assert harness.member.cluster.member(added.ID).stays_learner
    second = pb.MemberAddRequest(peerURLs=["http://c:1"], isLearner=True)
    assert harness.call("MemberAdd", second) == rpc_errors.TOO_MANY_LEARNERS
    promotion = pb.MemberPromoteRequest(ID=added.ID)
    assert harness.call("MemberPromote", promotion) == rpc_errors.LEARNER_NOT_READY
    publish(harness, added.ID, STAYING_LEARNERS)
    harness.member.send_heartbeats()
    assert not any(
        m.isLearner for m in harness.call("MemberPromote", promotion).members
    )


def test_promoting_a_lagging_read_replica_does_not_suggest_a_retry(harness):
    cluster = harness.member.cluster
    cluster.feature_level = READ_REPLICAS
    request = pb.MemberAddRequest(peerURLs=["http://b:1"], isLearner=True)
    added = harness.call("MemberAdd", request).member
    body = encode_publish_request(added.ID, "", ("http://c:1",), is_read_replica=True)
    cluster.apply(index=0, time_ns=0, body=body)
    promotion = pb.MemberPromoteRequest(ID=added.ID)
    assert harness.call("MemberPromote", promotion) == rpc_errors.READ_REPLICA


def test_adding_a_learner_requires_a_high_enough_cluster_feature_level(harness):
    request = pb.MemberAddRequest(peerURLs=["http://b:1"], isLearner=True)
    assert harness.call("MemberAdd", request) == rpc_errors.NOT_CAPABLE
    assert len(harness.member.cluster.members()) == 1


@pytest.mark.parametrize(
    ("harness", "level", "allowed"),
    [
        ({"max_learners": 0}, LEARNER_LIMIT, 0),
        ({"max_learners": 3}, LEARNER_LIMIT, 3),
        ({"max_learners": 3}, LEARNER_LIMIT - 1, 1),  # Older members allow one.
    ],
    indirect=["harness"],
)
def test_max_learners_option_limits_the_number_of_permanent_learners(
    harness, level, allowed
):
    def add(number, is_learner=True):
        urls = [f"http://new-{number}:1"]
        request = pb.MemberAddRequest(peerURLs=urls, isLearner=is_learner)
        return harness.call("MemberAdd", request)

    publish(harness, 1, level)
    harness.member.cluster.apply(
        index=0, time_ns=0, body=encode_feature_level_request(level)
    )
    learners = [add(number).member.ID for number in range(allowed)]
    assert add(allowed) == rpc_errors.TOO_MANY_LEARNERS
    assert add(allowed, is_learner=False).member.ID
    for member_id in learners:
        update = pb.MemberUpdateRequest(
            ID=member_id, peerURLs=[f"http://{member_id}:1"]
        )
        assert harness.call("MemberUpdate", update).members
