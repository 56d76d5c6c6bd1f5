"""Recipes on the keys of the v3 API: a lease for each one that is kept alive."""

from base64 import b64encode

import pytest

from kvd.client.recipes import ConfigWatcher, Lock, Topic
from tests.client.cluster import A, B, result, waiting
from tests.client.v3.gateway import b64, kv, line

TTL = 30


def lease_id(gateway):
    assert gateway.methods[-1] == "lease/grant"
    return gateway.message["ID"]


def found(*kvs):
    return {"response_range": {"kvs": kvs, "count": str(len(kvs))}}


def granted(gateway):
    """Answer the request for a lease; the key that it gets."""
    number = lease_id(gateway)
    gateway.respond(ID=str(number), TTL=str(TTL))
    put = gateway.message["success"][0]["request_put"]
    key = f"/lock/{number:x}"
    assert put == {"key": b64(key), "value": "", "lease": number}
    return kv(key, "", 7, lease=str(number))


def acquired(gateway, *endpoints):
    acquiring = Lock(gateway.client(*endpoints), "/lock", ttl=TTL).acquire()
    own = granted(gateway)
    gateway.done({"response_put": {}}, found(own))
    gateway.respond(kvs=[own])
    return result(acquiring), own


def test_a_lock_is_a_key_with_a_lease_of_its_own(gateway):
    held, own = acquired(gateway)
    assert (held.token, held.is_held) == (7, True)
    released = held.release()
    assert gateway.methods[-1] == "lease/revoke"
    assert gateway.message == {"ID": int(own["lease"])}
    gateway.respond()
    assert result(released) is None


def test_a_lock_waits_for_a_key_whose_name_is_no_text(gateway):
    Lock(gateway.client(), "/lock", ttl=TTL).acquire()
    own = granted(gateway)
    gateway.done({"response_put": {}}, found(own))
    before = kv("", revision=3) | {"key": b64encode(b"/lock/\xff").decode()}
    gateway.respond(kvs=[before, own])
    assert gateway.message["create_request"]["key"] == before["key"]


def test_a_creation_whose_answer_was_lost_is_sent_again(gateway):
    acquiring = Lock(gateway.client(), "/lock", ttl=TTL).acquire()
    own = granted(gateway)
    first = gateway.message
    gateway.last.break_off()
    assert (gateway.endpoints[-2:], gateway.message) == ([A, B], first)
    gateway.respond(responses=[found(own)])  # it exists: the condition does not hold
    gateway.respond(kvs=[own])
    assert result(acquiring).token == 7


def test_a_creation_that_is_given_up_ends_its_lease(gateway):
    acquiring = Lock(gateway.client(A), "/lock", ttl=TTL).acquire()
    own = granted(gateway)
    acquiring.addErrback(lambda _: None).cancel()
    assert (gateway.methods[-1], gateway.message) == (
        "lease/revoke",
        {"ID": int(own["lease"])},
    )
    gateway.respond()
    assert not gateway.clock.getDelayedCalls()


def test_a_lease_that_ran_out_before_its_key_was_created_is_followed_by_another(
    gateway,
):
    acquiring = Lock(gateway.client(A), "/lock", ttl=TTL).acquire()
    first = granted(gateway)
    gateway.refuse(404, 5, "etcdserver: requested lease not found")
    gateway.clock.advance(0.2)
    assert granted(gateway)["lease"] != first["lease"]
    assert waiting(acquiring)


@pytest.mark.parametrize("other", [[], [kv("/lock/x", "", 9, lease="5")]])
def test_a_holder_is_told_when_its_key_is_gone_and_its_lease_is_not(gateway, other):
    held, own = acquired(gateway)
    lost = held.when_lost()
    gateway.clock.advance(10)
    gateway.last.answer(200, {"result": {"ID": own["lease"], "TTL": str(TTL)}})
    gateway.respond(kvs=other)
    assert result(lost) == "the key expired or was deleted"


def test_settings_are_never_half_a_transaction(gateway):
    seen = []

    def changed(settings, changes):
        seen.append((dict(settings.values), len(changes)))

    config = ConfigWatcher(gateway.client(), "/config/", changed=changed)
    started = config.start()
    assert gateway.message["key"] == b64("/config/")
    gateway.respond(kvs=[kv("/config/a", "1"), kv("/config/b", "1")])
    result(started)
    events = [{"kv": kv(f"/config/{name}", "2", 10)} for name in "ab"]
    gateway.last.begin().piece(line(10, *events))
    assert seen == [({"a": "1", "b": "1"}, 2), ({"a": "2", "b": "2"}, 2)]
    config.close()


def test_a_topic_names_what_takes_its_place(gateway):
    with pytest.raises(TypeError, match=r"watch.*after=revision"):
        Topic(gateway.client(), "/topic")
