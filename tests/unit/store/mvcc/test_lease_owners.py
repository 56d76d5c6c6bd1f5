"""The user who was granted a lease can always use it."""

import pytest

from kvd.errors import StorageError
from kvd.store.membership.feature_level import LEASE_OWNERS
from kvd.store.mvcc import rpc_errors
from kvd.store.mvcc.machine import V3
from kvd.store.mvcc.results import ApplyResult
from kvd.store.protobuf import messages as pb
from kvd.store.state_machine import run_to_completion
from tests.unit.store.mvcc.accounts_helpers import READ, READWRITE, WRITE, Guarded

from .conftest import finished

LEASE = 7
ANNS_PUT = pb.PutRequest(key=b"/ann/session", lease=LEASE)
USES = [
    ANNS_PUT,
    pb.TxnRequest(success=[pb.RequestOp(request_put=ANNS_PUT)]),
    pb.LeaseKeepAliveRequest(ID=LEASE),
    pb.LeaseRevokeRequest(ID=LEASE),
]


def cluster(feature_level=LEASE_OWNERS, owner="ann"):
    """Ann and Bob write under their own prefixes, and one user was granted a lease."""
    subject = Guarded()
    subject.v3.set_feature_level(feature_level)
    subject.add_role("ann", (b"/ann/", b"/ann0", READWRITE))
    subject.add_role("bob", (b"/bob/", b"/bob0", READWRITE), (b"\0", b"\0", READ))
    for name in ("ann", "bob"):
        subject.add_user(name, name)
    subject.add_user("colleague", "ann")
    subject.enable()
    subject.become(owner)
    assert isinstance(subject.grant(LEASE), ApplyResult)
    return subject


def hijacked(feature_level=LEASE_OWNERS):
    subject = cluster(feature_level)
    subject.become("bob")
    assert isinstance(subject.put(b"/bob/x", lease=LEASE), ApplyResult)
    subject.become("ann")
    return subject


def snapshot_of(subject):
    return b"".join(subject.v3.snapshot().chunks)


@pytest.mark.parametrize("request_", USES)
def test_owner_may_use_its_lease_after_another_user_attaches_a_key_to_it(request_):
    subject = hijacked()
    assert subject.v3.check_permission(subject.by, request_) is None
    assert subject.restored().v3.check_permission(subject.by, request_) is None


def test_owner_can_still_use_and_revoke_its_lease_with_another_users_key_on_it():
    subject = hijacked()
    assert isinstance(subject.submit(put=ANNS_PUT), ApplyResult)
    assert isinstance(subject.revoke(LEASE), ApplyResult)
    assert subject.range(b"\0", b"\0")[0] == []


@pytest.mark.parametrize(
    "request_",
    [
        pb.LeaseTimeToLiveRequest(ID=LEASE, keys=True),
        pb.RangeRequest(key=b"/bob/x"),
        pb.PutRequest(key=b"/bob/x", lease=LEASE),
    ],
)
def test_lease_owner_gains_no_access_to_another_users_key_on_its_lease(request_):
    subject = hijacked()
    assert (
        subject.v3.check_permission(subject.by, request_)
        == rpc_errors.PERMISSION_DENIED
    )


def test_non_owner_with_different_permissions_cannot_revoke_the_lease():
    for subject in (cluster(), hijacked()):
        subject.become("bob")
        assert subject.revoke(LEASE) == rpc_errors.PERMISSION_DENIED


def test_non_owner_needs_every_range_that_the_owner_may_write_to_revoke_a_lease():
    subject = cluster()
    subject.become("root")
    subject.add_role("drop box", (b"/box/", b"/box0", WRITE))
    subject.grant_role("ann", "drop box")
    subject.become("colleague")
    assert subject.revoke(LEASE) == rpc_errors.PERMISSION_DENIED


def test_lease_ownership_survives_a_password_change():
    subject = hijacked()
    subject.become("root")
    change = pb.AuthUserChangePasswordRequest(name="ann", hashedPassword="new")
    subject.submit(user_change_password=change)
    subject.become("bob")
    assert subject.revoke(LEASE) == rpc_errors.PERMISSION_DENIED
    subject.become("ann")
    assert isinstance(subject.revoke(LEASE), ApplyResult)


@pytest.mark.parametrize(
    ("owner", "user"), [("ann", "colleague"), ("ann", "root"), ("root", "bob")]
)
def test_non_owner_with_sufficient_permissions_may_revoke_a_lease(owner, user):
    subject = cluster(owner=owner)
    subject.become(user)
    assert isinstance(subject.revoke(LEASE), ApplyResult)
    assert subject.revoke(LEASE) == rpc_errors.LEASE_NOT_FOUND


@pytest.mark.parametrize("is_added_again", [False, True])
def test_lease_ownership_ends_when_the_owner_is_deleted(is_added_again):
    subject = hijacked()
    subject.become("root")
    subject.submit(user_delete=pb.AuthUserDeleteRequest(name="ann"))
    if is_added_again:
        subject.add_user("ann", "ann")
        subject.become("ann")
        assert subject.revoke(LEASE) == rpc_errors.PERMISSION_DENIED
    subject.become("bob")
    assert isinstance(subject.revoke(LEASE), ApplyResult)


def test_a_lease_granted_without_authentication_has_no_owner():
    subject = cluster()
    subject.become("root")
    subject.submit(auth_disable=pb.AuthDisableRequest())
    subject.grant(8)
    assert subject.v3.lessor.leases[8].owner is None


@pytest.mark.parametrize("request_", USES)
def test_lease_granted_in_a_mixed_version_cluster_never_has_an_owner(request_):
    subject = hijacked(LEASE_OWNERS - 1)
    subject.v3.set_feature_level(LEASE_OWNERS)
    assert (
        subject.v3.check_permission(subject.by, request_)
        == rpc_errors.PERMISSION_DENIED
    )


def test_lease_owner_does_not_affect_snapshot_or_checksum_in_mixed_version_cluster():
    by_ann, by_bob = (cluster(LEASE_OWNERS - 1, owner) for owner in ("ann", "bob"))
    assert snapshot_of(by_ann) == snapshot_of(by_bob)
    assert finished(by_ann.v3.compute_checksum()) == finished(
        by_bob.v3.compute_checksum()
    )


def test_lease_owner_is_part_of_the_state_checksum_until_the_lease_is_revoked():
    by_ann, by_bob = cluster(owner="ann"), cluster(owner="bob")
    checksum = finished(by_ann.v3.compute_checksum())
    assert checksum != finished(by_bob.v3.compute_checksum())
    assert checksum == finished(by_ann.restored().v3.compute_checksum())
    for subject in (by_ann, by_bob):
        subject.revoke(LEASE)
    assert finished(by_ann.v3.compute_checksum()) == finished(
        by_bob.v3.compute_checksum()
    )


def test_snapshot_with_a_corrupt_lease_owner_is_rejected():
    data = snapshot_of(cluster())
    assert data.count(b"ann\x09") == 1  # the name, followed by the first user item
    with pytest.raises(StorageError):
        run_to_completion(
            V3().prepare_restore(
                version=1, chunks=[data.replace(b"ann\x09", b"an\xff\x09")]
            )
        )
