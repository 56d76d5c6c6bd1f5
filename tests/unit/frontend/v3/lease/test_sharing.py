"""Keys that are written with a TTL share leases, and never expire early."""

from functools import partial
from random import Random

import pytest
from twisted.internet.defer import gatherResults

from kvd.client import CompareFailed, RequestRejected, v3
from kvd.frontend.v3.lease import sharing
from kvd.testing import InMemoryCluster, InMemoryMember
from tests.support.sizes import random_runs, sized

DAY = 86400


@pytest.fixture
def member():
    with InMemoryMember() as member:
        yield member


def call(member, method, auth=None, **message):
    return member.result_of(member.v3_client(auth=auth).call(method, message))


def lease_count(member):
    return len(call(member, "lease/leases").get("leases", ()))


def put(member, key, ttl, auth=None):
    """Write a key with a new client, as a script would, and return its lease."""
    client = member.v3_client(auth=auth)
    member.result_of(client.put(key, "", ttl=ttl))
    return member.result_of(client.get(key)).lease


def seconds_left(member, lease):
    return int(call(member, "lease/timetolive", ID=lease)["TTL"])


@pytest.mark.parametrize(("ttl", "change"), [(30, 0), (DAY, 0), (DAY, 7), (DAY, -7)])
def test_short_lived_clients_do_not_accumulate_leases(member, ttl, change):
    for number in range(12):
        put(member, f"/{number % 3}", ttl + change * number)
    assert lease_count(member) <= 2


def test_concurrent_puts_share_one_grant(member):
    client = member.v3_client()
    member.result_of(gatherResults([client.put(k, "", ttl=DAY) for k in "abcdefgh"]))
    assert lease_count(member) == 1


def test_full_lease_is_not_shared_until_it_has_fewer_keys(member):
    client, full = member.v3_client(), put(member, "/first", DAY)
    for batch in range(10):
        puts = [v3.Put(f"/{batch}/{number}", "", lease=full) for number in range(100)]
        member.result_of(client.txn(then=puts))
    assert full != put(member, "/a", DAY) == put(member, "/b", DAY)
    member.result_of(client.delete(v3.prefix("/0/")))
    assert put(member, "/c", DAY) == full


def test_key_lasts_at_least_its_ttl_and_not_much_longer(member):
    random = Random(1)
    for _ in range(random_runs(40)):
        ttl = random.choice([2, 60, 300, DAY, 365 * DAY]) + random.randrange(4)
        left = seconds_left(member, put(member, "/k", ttl))
        assert ttl - 1 <= left < ttl * 1.02 + 3  # The response is rounded down.
        member.advance(random.random() / 2)


@pytest.mark.parametrize(
    ("earlier", "ttl"),
    [(46, 6), (300, 10), (127, 64), (130, 64), (63, 32)][:: sized(1, small=2)],
)
def test_restart_of_a_shared_lease_at_most_doubles_a_keys_ttl(member, earlier, ttl):
    put(member, "/earlier", earlier)
    member.advance(earlier - ttl - 1)
    granted = 0
    for _ in range(6):  # One of these has the rounded deadline of the earlier key.
        lease = call(member, "lease/timetolive", ID=put(member, "/k", ttl))
        granted = max(granted, int(lease["grantedTTL"]))
        member.advance(1)
    assert granted <= 2 * ttl
    assert (granted >= earlier) == (earlier < 2 * ttl)


def test_longest_ttl_is_not_rounded_beyond_the_maximum(member):
    assert seconds_left(member, put(member, "/k", 9 * 10**9)) <= 9 * 10**9


def test_failed_write_deletion_and_expiry_leave_other_keys_alone(member):
    client = member.v3_client()
    assert len({put(member, key, DAY) for key in "abc"}) == 1
    with pytest.raises(CompareFailed):
        member.result_of(client.put("a", "", ttl=DAY, when=[v3.absent("a")]))
    member.result_of(client.delete("b"))
    put(member, "c", 2)
    member.advance(5)
    assert [kv.name for kv in member.result_of(client.range(v3.prefix("")))] == ["a"]


@pytest.mark.parametrize("new_ttl", [None, 60, 2 * DAY])
def test_lease_that_is_revoked_or_has_another_deadline_is_replaced(member, new_ttl):
    lease = put(member, "/k", DAY)
    member.result_of(member.v3_client().delete("/k"))
    call(member, "lease/revoke", ID=lease)
    if new_ttl:
        call(member, "lease/grant", ID=lease, TTL=new_ttl)
    assert lease != put(member, "/k", DAY) == put(member, "/k", DAY)


@pytest.mark.parametrize("keys", ["a", "ab"])
def test_shared_lease_with_keys_cannot_be_revoked_through_any_member(keys):
    with InMemoryCluster() as cluster:
        client = cluster.v3_client(cluster.leader)
        for key in keys:
            cluster.result_of(client.put(key, "", ttl=DAY))
        message = {"ID": cluster.result_of(client.get("a")).lease}
        for member in cluster.members:
            with pytest.raises(RequestRejected, match="delete the keys instead"):
                cluster.result_of(
                    cluster.v3_client(member).call("lease/revoke", message)
                )
        assert len(cluster.result_of(client.range(v3.prefix("")))) == len(keys)


def test_plain_grant_and_grant_with_an_id_are_never_shared(member):
    lease = put(member, "/k", DAY)
    for fields in {}, {"ID": 7, "shared": True}:
        granted = call(member, "lease/grant", TTL=DAY, **fields)
        assert int(granted["ID"]) != lease
        assert (int(granted["TTL"]), granted.get("shared")) == (DAY, None)


@pytest.fixture
def as_user(member):
    """Enable authentication, and return a function that calls the Lease service."""
    for name in "root", "eve":
        call(member, "auth/user/add", name=name, password="secret")
    call(member, "auth/user/grant", user="root", role="root")
    call(member, "auth/enable")
    return lambda name, method, **message: call(
        member, f"lease/{method}", (name, "secret"), **message
    )


def test_user_never_gets_a_lease_that_another_user_can_revoke(as_user):
    grant = partial(as_user, method="grant", TTL=DAY, shared=True)
    first = grant("root")
    assert grant("eve")["ID"] != first["ID"] == grant("root")["ID"]
    as_user("root", "revoke", ID=first["ID"])
    as_user("eve", "grant", ID=first["ID"], TTL=first["TTL"])
    assert grant("root")["ID"] != first["ID"]


def test_recreated_user_does_not_get_the_lease_of_its_predecessor(member, as_user):
    root = ("root", "secret")
    first = as_user("eve", "grant", TTL=DAY, shared=True)
    call(member, "auth/user/delete", root, name="eve")
    call(member, "auth/user/add", root, name="eve", password="secret")
    assert as_user("eve", "grant", TTL=DAY, shared=True)["ID"] != first["ID"]


def test_key_with_a_ttl_can_be_rewritten_beside_a_key_of_another_user(member, as_user):
    root, eve = ("root", "secret"), ("eve", "secret")
    permission = {"permType": "READWRITE", "key": "ZXZl"}  # The key is "eve".
    call(member, "auth/role/add", root, name="own")
    call(member, "auth/role/grant", root, name="own", perm=permission)
    call(member, "auth/user/grant", root, user="eve", role="own")
    lease = put(member, "eve", DAY, root)
    assert put(member, "other", DAY, root) == lease
    with pytest.raises(v3.PermissionDenied):
        member.result_of(member.v3_client(auth=eve).put("eve", "", lease=lease))
    call(member, "kv/put", eve, key="ZXZl", ignore_lease=True)
    assert put(member, "eve", DAY, eve) != lease


def test_user_cannot_replace_a_lease_between_roots_grant_and_put(as_user):
    """As the owner of the replacement, eve could delete the key that root attaches."""
    lease = as_user("root", "grant", TTL=DAY, shared=True)["ID"]
    with pytest.raises(v3.PermissionDenied):
        as_user("eve", "revoke", ID=lease)


@pytest.mark.parametrize("name", ["eve", "root"])
def test_owner_and_root_can_revoke_a_shared_lease_without_keys(as_user, name):
    lease = as_user("eve", "grant", TTL=DAY, shared=True)["ID"]
    as_user(name, "revoke", ID=lease)
    with pytest.raises(v3.LeaseNotFound):
        as_user(name, "revoke", ID=lease)


def test_follower_keeps_sharing_after_an_election():
    with InMemoryCluster() as cluster:
        follower = next(it for it in cluster.members if not it.is_leader)
        client = cluster.v3_client(follower)
        cluster.result_of(client.put("a", "", ttl=DAY))
        cluster.leader.kill()
        cluster.wait_for_leader()
        cluster.result_of(client.put("b", "", ttl=DAY))
        a, b = cluster.result_of(client.range(v3.prefix("")))
        assert a.lease == b.lease


def test_member_forgets_the_oldest_lease_at_its_limit(member, monkeypatch):
    monkeypatch.setattr(sharing, "SLOTS_MAX", 1)
    leases = [put(member, "/k", ttl) for ttl in (DAY, 2 * DAY, DAY)]
    assert len(set(leases)) == 3
