"""The membership state machine: records, rejections, IDs and emulated v2 writes."""

import attrs
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvd.errors import RequestError, StorageError
from kvd.raft.messages import ConfigChange, ConfigChangeKind
from kvd.store.membership.codec import (
    decode_record,
    encode_publish_request,
    encode_record,
    encode_version_request,
    load_json,
)
from kvd.store.membership.machine import FORMER_MAX, ClusterMachine
from kvd.store.membership.members import (
    MemberRecord,
    RejectedChange,
    RejectionReason,
    derive_cluster_id,
    derive_member_id,
)
from kvd.store.state_machine import run_to_completion
from tests.support.sizes import random_runs
from tests.unit.store.membership.cluster_helpers import (
    add,
    apply_request,
    cluster,
    record,
)

__all__ = ["cluster"]  # a fixture


def writes(cluster) -> list[tuple[str, str]]:
    return [(write.action, write.key) for write in only_writes(cluster)]


def test_membership_changes_count_as_v2_store_reads_in_the_statistics_as_in_etcd(
    cluster,
):
    """etcd does these reads too, which shows in its store statistics."""

    def reads():
        writes = cluster.take_v2_writes()
        return [(write.key, write.ok) for write in writes if write.action == "get"]

    here, gone = "/0/members", "/0/removed_members"
    add(cluster, record(1))  # rejected
    assert reads() == [(here, True), (gone, False)]
    cluster.change(ConfigChange(ConfigChangeKind.REMOVE, 2))
    assert reads() == [(here, True), (gone, False)]
    cluster.change(ConfigChange(ConfigChangeKind.REMOVE, 2))
    assert reads() == [(here, True), (gone, True)]


def only_writes(cluster):
    """Return the pending emulated v2 writes, excluding gets."""
    return [write for write in cluster.take_v2_writes() if write.action != "get"]


def rejection_reason(value: object) -> RejectionReason:
    assert isinstance(value, RejectedChange)
    return value.reason


def test_member_and_cluster_ids_match_etcd():
    """The expected IDs are those that etcd 3.4.23 prints with its default settings."""
    first = derive_member_id(["http://localhost:2380"], "etcd-cluster")
    assert f"{first:x}" == "8e9e05c52164694d"
    assert f"{derive_cluster_id([first]):x}" == "cdf818194e3a8c32"
    urls = ["http://b:1", "http://a:1"]
    assert derive_member_id(urls, "t") == derive_member_id(sorted(urls), "t")
    assert derive_cluster_id([2, 1]) == derive_cluster_id([1, 2])


def test_members_are_listed_by_id(cluster):
    assert [member.member_id for member in cluster.members()] == [1, 2, 3]
    assert cluster.member(2) == record(2)
    assert cluster.member(9) is None


def test_added_member_is_listed_as_unstarted_until_it_publishes_its_attributes(cluster):
    assert add(cluster, record(4)) == record(4)
    assert writes(cluster) == [("create", "/0/members/4/raftAttributes")]
    urls = ("http://h4:2379",)
    published = apply_request(cluster, encode_publish_request(4, "four", urls))
    assert published == record(4, name="four", client_urls=urls)
    assert cluster.member(4) == published
    (write,) = only_writes(cluster)
    assert (write.action, write.key) == ("set", "/0/members/4/attributes")
    assert write.value == '{"name": "four", "clientURLs": ["http://h4:2379"]}'


def test_duplicate_member_id_or_peer_url_is_rejected(cluster):
    assert rejection_reason(add(cluster, record(1))) is RejectionReason.ID_EXISTS
    taken = record(4, peer_urls=("http://new:1", "http://h1:2380"))
    assert rejection_reason(add(cluster, taken)) is RejectionReason.PEER_URL_EXISTS
    assert len(cluster.members()) == 3
    assert writes(cluster) == []


def test_ids_of_removed_members_are_remembered_up_to_a_limit(cluster):
    for n in range(4, FORMER_MAX + 6):
        add(cluster, record(n))
        cluster.change(ConfigChange(ConfigChangeKind.REMOVE, n))
    assert len(cluster.former) == FORMER_MAX
    assert next(iter(cluster.former)) == 6
    assert cluster.former[6] == record(6)


def test_removed_member_id_cannot_be_reused(cluster):
    assert cluster.change(
        ConfigChange(ConfigChangeKind.REMOVE, 0xAB)
    ) == RejectedChange(RejectionReason.NOT_FOUND, 0xAB)
    assert cluster.change(ConfigChange(ConfigChangeKind.REMOVE, 3)) == record(3)
    assert writes(cluster) == [
        ("delete", "/0/members/3"),
        ("create", "/0/removed_members/3"),
    ]
    assert cluster.removed == {3}
    for kind in ConfigChangeKind:
        change = ConfigChange(kind, 3, encode_record(record(3)))
        assert rejection_reason(cluster.change(change)) is RejectionReason.REMOVED
    result = apply_request(cluster, encode_publish_request(3, "again", ()))
    assert rejection_reason(result) is RejectionReason.REMOVED
    assert writes(cluster) == []


def test_last_voter_cannot_be_removed(cluster):
    cluster.change(ConfigChange(ConfigChangeKind.REMOVE, 1))
    cluster.change(ConfigChange(ConfigChangeKind.REMOVE, 2))
    add(cluster, record(4), ConfigChangeKind.ADD_LEARNER)
    last = cluster.change(ConfigChange(ConfigChangeKind.REMOVE, 3))
    assert rejection_reason(last) is RejectionReason.LAST_VOTER
    assert cluster.change(ConfigChange(ConfigChangeKind.REMOVE, 4)).learner


def test_member_update_changes_only_the_peer_urls(cluster):
    apply_request(cluster, encode_publish_request(1, "one", ("http://c:1",)))
    cluster.take_v2_writes()
    given = record(1, peer_urls=("http://new:1",), name="ignored")
    updated = add(cluster, given, ConfigChangeKind.UPDATE)
    assert updated == record(
        1, name="one", peer_urls=("http://new:1",), client_urls=("http://c:1",)
    )
    (write,) = only_writes(cluster)
    assert write[:2] == ("update", "/0/members/1/raftAttributes")
    assert write.value == '{"peerURLs": ["http://new:1"]}'
    own = add(cluster, given, ConfigChangeKind.UPDATE)
    assert own == updated  # Keeping its own URL is allowed, and consumes an index.
    assert len(writes(cluster)) == 1
    missing = add(cluster, record(9), ConfigChangeKind.UPDATE)
    assert rejection_reason(missing) is RejectionReason.NOT_FOUND
    taken = record(1, peer_urls=("http://h2:2380",))
    assert rejection_reason(add(cluster, taken, ConfigChangeKind.UPDATE)) is (
        RejectionReason.PEER_URL_EXISTS
    )


def test_a_learner_is_promoted_by_adding_it_as_a_voter(cluster):
    learner = add(cluster, record(4), ConfigChangeKind.ADD_LEARNER)
    assert learner.learner
    (write,) = only_writes(cluster)
    assert write.value == '{"peerURLs": ["http://h4:2380"]}'
    again = add(cluster, record(4), ConfigChangeKind.ADD_LEARNER)
    assert rejection_reason(again) is RejectionReason.ID_EXISTS
    promoted = cluster.change(ConfigChange(ConfigChangeKind.ADD_VOTER, 4))
    assert promoted == record(4)
    assert cluster.member(4) == promoted
    assert writes(cluster) == [], "the v2 index would change"


def manual_learner(n: int) -> MemberRecord:
    return record(n, stays_learner=True)


def test_only_one_manually_promoted_learner_is_allowed_by_default(
    cluster,
):
    learner = add(cluster, manual_learner(4), ConfigChangeKind.ADD_LEARNER)
    assert (learner.learner, learner.stays_learner) == (True, True)
    assert [id_ for id_ in range(1, 6) if cluster.stays_learner(id_)] == [4]
    second = add(cluster, manual_learner(5), ConfigChangeKind.ADD_LEARNER)
    assert rejection_reason(second) is RejectionReason.TOO_MANY_LEARNERS
    again = add(cluster, manual_learner(4), ConfigChangeKind.ADD_LEARNER)
    assert rejection_reason(again) is RejectionReason.ID_EXISTS
    same_url = attrs.evolve(manual_learner(5), peer_urls=learner.peer_urls)
    outcome = add(cluster, same_url, ConfigChangeKind.ADD_LEARNER)
    assert rejection_reason(outcome) is RejectionReason.PEER_URL_EXISTS
    assert add(cluster, record(5), ConfigChangeKind.ADD_LEARNER).learner
    promoted = cluster.change(ConfigChange(ConfigChangeKind.ADD_VOTER, 4))
    assert promoted == record(4)
    assert add(cluster, manual_learner(6), ConfigChangeKind.ADD_LEARNER).stays_learner


def test_learner_stays_a_learner_when_its_peer_urls_change(cluster):
    # etcd had a bug that promoted such a learner.
    learner = add(cluster, manual_learner(4), ConfigChangeKind.ADD_LEARNER)
    moved = add(
        cluster, record(4, peer_urls=("http://new:1",)), ConfigChangeKind.UPDATE
    )
    assert moved == attrs.evolve(learner, peer_urls=("http://new:1",))


@pytest.mark.parametrize(
    "context",
    [
        b"",
        b"[]",
        b"{",
        b"[" * 100_000,
        b"9" * 5_000,
        b"\xff",
        encode_record(record(5)),  # A different member's record.
        encode_record(record(4, peer_urls=())),
        encode_record(record(4)).replace(b'"4"', b'"zz"'),
        encode_record(record(4)).replace(b'"4"', b'"0"'),
        encode_record(record(4)).replace(b'"4"', b'"1' + b"0" * 16 + b'"'),
        encode_record(record(4)).replace(b'"http://h4:2380"', b"7"),
        encode_record(record(4)).replace(b"false", b"0"),
    ],
)
def test_malformed_member_record_is_rejected(cluster, context):
    change = ConfigChange(ConfigChangeKind.ADD_VOTER, 4, context)
    assert rejection_reason(cluster.change(change)) is RejectionReason.UNDECODABLE
    assert len(cluster.members()) == 3


@pytest.mark.parametrize(
    "body", [b"", b"null", b'{"publish": 1}', b'{"version": 3}', b'{"x": {}}']
)
def test_malformed_membership_request_returns_an_error(cluster, body):
    assert isinstance(apply_request(cluster, body), RequestError)
    assert writes(cluster) == []


def test_unknown_member_cannot_publish_its_name_and_client_urls(cluster):
    result = apply_request(cluster, encode_publish_request(9, "nine", ()))
    assert rejection_reason(result) is RejectionReason.NOT_FOUND


def test_cluster_version_only_increases_and_each_increase_advances_the_v2_index(
    cluster,
):
    assert cluster.version == ""
    assert apply_request(cluster, encode_version_request("3.4.0")) == "3.4.0"
    assert writes(cluster) == [("set", "/0/version")]
    assert apply_request(cluster, encode_version_request("3.4.0")) == "3.4.0"
    assert apply_request(cluster, encode_version_request("3.3.9")) == "3.4.0"
    assert writes(cluster) == []
    assert apply_request(cluster, encode_version_request("3.10.0")) == "3.10.0"
    assert cluster.version == "3.10.0"
    for bad in ("", "3.4", "3.4.x", "3.4.٣", "3.4.9999999999"):
        assert isinstance(
            apply_request(cluster, encode_version_request(bad)), RequestError
        )


urls = st.lists(st.text(max_size=10), max_size=3).map(tuple)


@given(
    st.builds(
        MemberRecord,
        member_id=st.integers(min_value=1, max_value=2**64 - 1),
        name=st.text(max_size=10),
        peer_urls=urls,
        client_urls=urls,
        learner=st.booleans(),
        stays_learner=st.booleans(),
    )
)
@settings(max_examples=random_runs(60), deadline=None)
def test_member_record_round_trips(member):
    assert decode_record(encode_record(member)) == member


def test_snapshot_preserves_members_removed_member_ids_and_the_cluster_version(cluster):
    cluster.change(ConfigChange(ConfigChangeKind.REMOVE, 3))
    add(cluster, record(2**64 - 1), ConfigChangeKind.ADD_LEARNER)
    apply_request(cluster, encode_publish_request(1, "one", ("http://c:1",)))
    apply_request(cluster, encode_version_request("3.4.0"))
    section = cluster.snapshot()
    again = ClusterMachine()
    add(again, record(8))
    run_to_completion(
        again.prepare_restore(version=section.version, chunks=section.chunks)
    )()
    assert again.members() == cluster.members()
    assert again.removed == {3}
    assert again.version == "3.4.0"
    assert writes(again) == []
    assert b"".join(again.snapshot().chunks) == b"".join(cluster.snapshot().chunks)


@pytest.mark.parametrize(
    "data",
    [
        b"",
        b"{}",
        b'{"members":[{}],"removed":[],"version":""}',
        b'{"members":[],"removed":["zz"],"version":""}',
        b'{"members":[],"removed":[1],"version":""}',
    ],
)
def test_corrupt_snapshot_is_rejected(cluster, data):
    with pytest.raises(StorageError):
        run_to_completion(cluster.prepare_restore(version=1, chunks=[data]))()
    assert len(cluster.members()) == 3


def test_snapshot_with_an_unknown_version_is_rejected(cluster):
    with pytest.raises(StorageError):
        run_to_completion(
            cluster.prepare_restore(version=2, chunks=cluster.snapshot().chunks)
        )()


def test_membership_state_machine_has_no_watchers_or_expiring_keys(cluster):
    cluster.publish()
    cluster.emulate_v2_writes([])
    assert cluster.due_requests(time_ns=2**62) == ()


def test_invalid_json_raises_request_error():
    with pytest.raises(RequestError):
        load_json(b"\x80")
