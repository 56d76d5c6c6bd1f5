"""Tests granting, renewing, losing and releasing a v3 lease."""

import gc

import pytest
from twisted.internet.defer import CancelledError

from kvd.client import Limits, RequestRejected
from kvd.client.recipes import Lock
from kvd.client.v3 import LeaseNotFound, Put
from tests.support.sizes import sized
from tests.unit.client.cluster import A, B, C, is_pending, result
from tests.unit.client.v3.gateway import PUT, kv

TTL = 30


def granted(gateway, client=None, ttl=TTL):
    pending = (client or gateway.client()).lease(ttl)
    gateway.respond(ID=str(gateway.message["ID"]), TTL=str(ttl))
    return result(pending)


def renew(gateway, ttl=TTL):
    assert gateway.methods[-1] == "lease/keepalive"
    gateway.last.reply_with(200, {"result": {"ID": "1", "TTL": str(ttl)}})


def test_lease_has_the_ttl_that_the_server_granted(gateway):
    pending = gateway.client().lease(1)
    lease_id = gateway.message["ID"]
    assert (gateway.methods, gateway.message["TTL"]) == (["lease/grant"], 1)
    gateway.respond(ID=str(lease_id), TTL="2")
    lease = result(pending)
    assert (lease.id, lease.ttl, lease.is_held) == (lease_id, 2, True)


def test_put_attaches_the_key_to_its_lease(gateway):
    client = gateway.client()
    lease = granted(gateway, client)
    client.put("/k", "v", lease=lease)
    assert gateway.message["success"][0]["request_put"]["lease"] == lease.id
    client.txn(then=[Put("/k", "v", lease=lease)])
    assert gateway.message["success"][0]["request_put"]["lease"] == lease.id


def test_lease_is_renewed_every_third_of_its_ttl(gateway):
    lease = granted(gateway)
    for _ in range(sized(1000, small=100)):
        pending = len(gateway.requests)
        gateway.clock.advance(9.9)
        assert len(gateway.requests) == pending
        gateway.clock.advance(0.1)
        assert gateway.message == {"ID": lease.id}
        renew(gateway)
    assert lease.is_held
    assert len(gateway.clock.getDelayedCalls()) == 2


def test_failed_renewal_is_retried_on_other_members(gateway):
    lease = granted(gateway)
    gateway.clock.advance(10)
    for _ in range(3):
        gateway.last.drop_connection()
    gateway.clock.advance(0.2)
    assert gateway.endpoints[1:] == [A, B, C, A]
    renew(gateway)
    gateway.clock.advance(10)
    renew(gateway)
    assert lease.is_held


def test_renewal_fails_over_from_a_hung_member_in_time(gateway):
    lease = granted(gateway, ttl=6)
    gateway.clock.advance(2)
    gateway.clock.advance(2)
    assert gateway.endpoints[1:] == [A, B]
    renew(gateway, 6)
    assert lease.is_held


def test_unrenewable_lease_is_reported_lost_before_it_expires(gateway):
    lease = granted(gateway)
    lost = [lease.when_lost(), lease.when_lost()]
    gateway.clock.advance(10)
    while is_pending(lost[0]):
        for _ in range(3):
            gateway.last.refuse()
        gateway.clock.advance(0.2)
    (reason,) = {result(item) for item in lost}
    assert reason.startswith(f"the TTL could not be renewed in time: {A}: An error")
    assert gateway.clock.seconds() == pytest.approx(27, abs=0.21)
    assert not lease.is_held
    assert not gateway.clock.getDelayedCalls()
    assert result(lease.when_lost()) == reason


def test_lease_deadline_counts_from_when_the_request_was_sent(gateway):
    pending = gateway.client().lease(TTL)
    gateway.clock.advance(2)
    gateway.respond(TTL=str(TTL))
    lost = result(pending).when_lost()
    gateway.clock.advance(8)
    gateway.clock.advance(2)
    renew(gateway)  # it was sent after 10 s
    gateway.clock.advance(8)
    assert gateway.methods == ["lease/grant", "lease/keepalive", "lease/keepalive"]
    while gateway.clock.seconds() < 36.9:
        assert is_pending(lost)
        gateway.clock.advance(0.1)
    gateway.clock.advance(0.1)
    assert result(lost).startswith("the TTL could not be renewed in time")


def test_lease_is_seen_as_lost_immediately_after_a_long_process_pause(gateway):
    lease = granted(gateway)
    lost = lease.when_lost()
    gateway.clock.rightNow += 27  # no timer has run yet
    assert not lease.is_held
    gateway.clock.advance(0)
    assert result(lost) == "the TTL could not be renewed in time"
    assert not gateway.clock.getDelayedCalls()


def test_lease_revoked_by_the_cluster_is_lost_at_next_renewal(gateway):
    lease = granted(gateway)
    lost = lease.when_lost()
    gateway.clock.advance(10)
    gateway.last.reply_with(200, {"result": {"ID": "1"}})
    assert result(lost) == "the lease expired or was revoked"
    assert not lease.is_held
    assert not gateway.clock.getDelayedCalls()


def test_releasing_a_lease_retries_the_revocation_until_a_member_responds(gateway):
    lease = granted(gateway)
    lost, released = lease.when_lost(), lease.release()
    assert (result(lost), lease.is_held) == ("released by this client", False)
    assert (gateway.methods[-1], gateway.message) == ("lease/revoke", {"ID": lease.id})
    for _ in range(3):
        gateway.last.drop_connection()
    gateway.clock.advance(0.2)
    assert is_pending(released)
    gateway.refuse(404, 5, "etcdserver: requested lease not found")
    assert result(released) is None
    assert not gateway.clock.getDelayedCalls()


def test_releasing_a_lease_stops_retrying_after_the_ttl(gateway):
    released = granted(gateway, ttl=2).release()
    while is_pending(released):
        for _ in range(3):
            gateway.last.refuse()
        gateway.clock.advance(0.2)
    assert 2 <= gateway.clock.seconds() < 2.5


def test_a_lease_of_a_closed_client_is_lost_with_its_next_renewal(gateway):
    client = gateway.client()
    lost = granted(gateway, client).when_lost()
    client.close()
    gateway.clock.advance(10)
    assert result(lost) == "the client was closed"
    assert not gateway.clock.getDelayedCalls()


def test_grant_is_retried_with_the_same_lease_id(gateway):
    pending = gateway.client().lease(TTL)
    first = gateway.message
    gateway.last.drop_connection()
    assert (gateway.endpoints, gateway.message) == ([A, B], first)
    gateway.refuse(412, 9, "etcdserver: lease already exists")
    assert result(pending).id == first["ID"]


def test_canceled_grant_revokes_the_lease(gateway):
    pending = gateway.client().lease(TTL)
    lease_id = gateway.message["ID"]
    pending.cancel()
    with pytest.raises(CancelledError):
        result(pending)
    assert (gateway.methods[-1], gateway.message) == ("lease/revoke", {"ID": lease_id})
    gateway.respond()
    assert not gateway.clock.getDelayedCalls()


def test_canceled_grant_does_not_log_that_it_cannot_revoke_the_lease(
    gateway, logged_failures
):
    pending = gateway.client().lease(TTL)
    pending.cancel()
    with pytest.raises(CancelledError):
        result(pending)
    gateway.refuse(403, 7, "etcdserver: permission denied")
    gc.collect()
    assert logged_failures == []


def test_rejected_grant_raises_request_rejected(gateway):
    pending = gateway.client().lease(10**9)
    gateway.refuse(400, 11, "etcdserver: too large lease TTL")
    with pytest.raises(RequestRejected, match="too large"):
        result(pending)


def test_put_with_expired_lease_raises_lease_not_found(gateway):
    client = gateway.client()
    pending = client.put("/k", "v", lease=granted(gateway, client))
    gateway.refuse(404, 5, "etcdserver: requested lease not found")
    with pytest.raises(LeaseNotFound):
        result(pending)


def test_lease_renewal_does_not_wait_behind_other_requests(gateway):
    client = gateway.client(limits=Limits(pending_max=1, request_seconds=60))
    lease = granted(gateway, client)
    client.get("/a")
    client.get("/b")
    gateway.clock.advance(10)
    assert gateway.methods[1:] == ["kv/range", "lease/keepalive"]
    renew(gateway)
    gateway.clock.advance(20)
    assert lease.is_held


def test_login_for_a_renewal_does_not_wait_for_a_slower_login(gateway):
    client = gateway.client(auth=("ann", "secret"))
    client.get("/a")
    client.lease(TTL)
    gateway.clock.advance(3)
    assert (gateway.methods[-1], gateway.last.endpoint) == ("auth/authenticate", B)


@pytest.mark.parametrize("burst", ["grant", "release", "put", "lock"])
def test_renewal_does_not_wait_behind_work_on_other_leases(gateway, burst):
    client = gateway.client(limits=Limits(pending_max=1, request_seconds=60))
    lease = granted(gateway, client)
    if burst == "grant":
        client.lease(600)
    elif burst == "release":
        granted(gateway, client, ttl=600).release()
    elif burst == "put":
        client.put("/k", "v", ttl=600)
        gateway.respond(ID="7", TTL="600")
    else:
        Lock(client, "/lock", ttl=600).acquire()
        gateway.respond(TTL="600")
    gateway.clock.advance(TTL / 3)
    assert gateway.methods[-1] == "lease/keepalive"
    assert gateway.message == {"ID": lease.id}


def test_every_step_of_a_lock_renewal_fails_over_within_the_ttl(gateway):
    Lock(gateway.client(), "/lock", ttl=TTL).acquire()
    gateway.respond(TTL=str(TTL))
    gateway.respond_to_txn(PUT, {"response_range": {"kvs": [kv("/lock/a", "", 9)]}})
    gateway.clock.advance(TTL / 3)
    gateway.respond(TTL=str(TTL))
    gateway.clock.advance(TTL / 6)
    assert gateway.methods[-3:] == ["lease/keepalive", "kv/range", "kv/range"]


@pytest.mark.parametrize("fields", [{}, {"shared": True}], ids=["etcd", "kvd"])
def test_rejected_put_with_a_ttl_revokes_only_a_lease_of_its_own(gateway, fields):
    gateway.client().put("/k", "v", ttl=600).addErrback(lambda _: None)
    gateway.respond(ID="7", TTL="600", **fields)
    gateway.refuse(403, 7, "etcdserver: permission denied")
    assert gateway.methods[2:] == ([] if fields else ["lease/revoke"])
