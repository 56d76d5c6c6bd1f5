"""Recording lease grants and revocations for the leader's expiry timer."""

from kvd.store.mvcc.rpc_errors import LEASE_EXIST, LEASE_NOT_FOUND


def test_lease_grants_and_revocations_are_recorded_only_while_tracking_is_on(subject):
    subject.grant(7)
    assert subject.v3.lessor.changes is None
    subject.v3.lessor.changes = []
    subject.grant(8)
    assert subject.grant(8) is LEASE_EXIST
    subject.put(b"key", lease=7)
    subject.revoke(7)
    assert subject.revoke(7) is LEASE_NOT_FOUND
    assert subject.v3.lessor.changes == [8, 7]
