"""Tests recipes with the v3 client, where each renewed key has its own lease."""

import os
import socket
from base64 import b64encode

import pytest

from kvd.client.recipes import ConfigWatcher, Lock
from tests.client.cluster import A, B, is_pending, result
from tests.client.v3.gateway import PUT, b64, kv, line

TTL = 30


def lease_id(gateway):
    assert gateway.methods[-1] == "lease/grant"
    return gateway.message["ID"]


def found(*kvs):
    return {"response_range": {"kvs": kvs, "count": str(len(kvs))}}


def granted(gateway):
    """Respond to the lease grant, and return the lock key that the client writes."""
    number = lease_id(gateway)
    gateway.respond(ID=str(number), TTL=str(TTL))
    put = gateway.message["success"][0]["request_put"]
    key = f"/lock/{number:x}"
    holder = f"host={socket.gethostname()} pid={os.getpid()}"
    assert put == {"key": b64(key), "value": b64(holder), "lease": number}
    return kv(key, "", 7, lease=str(number))


def acquired(gateway, *endpoints):
    acquiring = Lock(gateway.client(*endpoints), "/lock", ttl=TTL).acquire()
    own = granted(gateway)
    gateway.respond_to_txn({"response_put": {}}, found(own))
    gateway.respond(kvs=[own])
    return result(acquiring), own


def test_each_v3_lock_key_gets_its_own_lease(gateway):
    held, own = acquired(gateway)
    assert (held.token, held.is_held) == (7, True)
    released = held.release()
    assert gateway.methods[-1] == "lease/revoke"
    assert gateway.message == {"ID": int(own["lease"])}
    gateway.respond()
    assert result(released) is None


def test_lock_waits_for_a_key_with_a_non_utf8_name(gateway):
    Lock(gateway.client(), "/lock", ttl=TTL).acquire()
    own = granted(gateway)
    gateway.respond_to_txn({"response_put": {}}, found(own))
    before = kv("", revision=3) | {"key": b64encode(b"/lock/\xff").decode()}
    gateway.respond(kvs=[before, own])
    assert gateway.message["create_request"]["key"] == before["key"]


def test_lock_key_creation_is_resent_after_a_lost_response(gateway):
    acquiring = Lock(gateway.client(), "/lock", ttl=TTL).acquire()
    own = granted(gateway)
    first = gateway.message
    gateway.last.drop_connection()
    assert (gateway.endpoints[-2:], gateway.message) == ([A, B], first)
    gateway.respond(responses=[found(own)])  # the key exists, so the condition fails
    gateway.respond(kvs=[own])
    assert result(acquiring).token == 7


def test_canceled_acquire_revokes_its_lease(gateway):
    acquiring = Lock(gateway.client(A), "/lock", ttl=TTL).acquire()
    own = granted(gateway)
    acquiring.addErrback(lambda _: None).cancel()
    assert (gateway.methods[-1], gateway.message) == (
        "lease/revoke",
        {"ID": int(own["lease"])},
    )
    gateway.respond()
    assert not gateway.clock.getDelayedCalls()


def test_lock_requests_a_new_lease_if_the_first_expires_before_its_key_is_written(
    gateway,
):
    acquiring = Lock(gateway.client(A), "/lock", ttl=TTL).acquire()
    first = granted(gateway)
    gateway.refuse(404, 5, "etcdserver: requested lease not found")
    gateway.clock.advance(0.2)
    assert granted(gateway)["lease"] != first["lease"]
    assert is_pending(acquiring)


@pytest.mark.parametrize("other", [[], [kv("/lock/x", "", 9, lease="5")]])
def test_lock_is_lost_when_its_key_is_gone_but_its_lease_is_alive(gateway, other):
    held, own = acquired(gateway)
    lost = held.when_lost()
    gateway.clock.advance(10)
    gateway.last.reply_with(200, {"result": {"ID": own["lease"], "TTL": str(TTL)}})
    gateway.respond(kvs=other)
    assert result(lost) == "the key expired or was deleted"


def test_config_watcher_applies_a_transaction_atomically(gateway):
    seen = []

    def changed(settings, changes):
        seen.append((dict(settings.values), len(changes)))

    config = ConfigWatcher(gateway.client(), "/config/", changed=changed)
    started = config.start()
    assert gateway.message["key"] == b64("/config/")
    gateway.respond(kvs=[kv("/config/a", "1"), kv("/config/b", "1")])
    result(started)
    events = [{"kv": kv(f"/config/{name}", "2", 10)} for name in "ab"]
    gateway.last.send_headers().send_chunk(line(10, *events))
    assert seen == [({"a": "1", "b": "1"}, 2), ({"a": "2", "b": "2"}, 2)]
    config.close()


def test_every_step_of_a_lock_renewal_fails_over_within_the_ttl(gateway):
    Lock(gateway.client(), "/lock", ttl=TTL).acquire()
    own = granted(gateway)
    gateway.respond_to_txn(PUT, {"response_range": {"kvs": [own]}})
    gateway.respond(kvs=[own])
    gateway.clock.advance(TTL / 3)
    gateway.respond(TTL=str(TTL))
    gateway.clock.advance(TTL / 6)
    assert gateway.methods[-3:] == ["lease/keepalive", "kv/range", "kv/range"]
