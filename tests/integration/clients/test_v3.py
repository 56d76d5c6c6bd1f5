"""Tests for the v3 client against real kvd and etcd members."""

import pytest
from twisted.internet.defer import gatherResults
from twisted.internet.task import deferLater

from kvd.client import CompareFailed, Limits, NoResponse, OutcomeUnknown
from kvd.client.recipes import Lock
from kvd.client.v3 import (
    AuthenticationFailed,
    Changes,
    Client,
    Compacted,
    Compare,
    Delete,
    Get,
    LeaseNotFound,
    PermissionDenied,
    Put,
    Relisted,
    Txn,
    absent,
    prefix,
    unchanged,
)
from tests.integration.conftest import require
from tests.support.reactor_thread import react
from tests.support.servers import (
    CHEAP_PASSWORDS,
    Implementation,
    cluster,
    kill_all,
    missing_tools,
    single_member,
    start_all,
)

# The gateway is off in etcd 3.4 with a config file.
GATEWAY = {"enable-grpc-gateway": True, **CHEAP_PASSWORDS}
TTL = 6


@pytest.fixture(
    scope="module",
    params=[pytest.param(item, id=item.value) for item in Implementation],
)
def make(request):
    if request.param is Implementation.ETCD:
        require(not missing_tools("etcd"), "etcd 3.4 (Debian 12: etcd-server)")
    return request.param


@pytest.fixture(scope="module")
def alone(make, tmp_path_factory):
    """A single member shared by tests that leave it running and use distinct keys."""
    server = single_member(make, tmp_path_factory.mktemp("alone"), **GATEWAY)
    try:
        start_all([server])
        yield server
    finally:
        kill_all([server])


@pytest.fixture
def three(make, tmp_path):
    servers = cluster(make, tmp_path / "three", 3, **GATEWAY)
    try:
        start_all(servers)
        yield servers
    finally:
        kill_all(servers)


async def expect_error(kind, requested):
    with pytest.raises(kind) as output:
        await requested
    return output.value


async def every_operation(reactor, url):
    client = Client(reactor, [url], namespace="/ops")
    revision = await client.put("/a", "1")
    kv = await client.get("/a")
    assert (kv.name, kv.text, kv.version, kv.mod_revision) == ("/a", "1", 1, revision)
    assert await client.get("/none") is None
    assert await client.put("/a", "2", when=[unchanged(kv)]) == revision + 1
    await expect_error(CompareFailed, client.put("/a", "3", when=[unchanged(kv)]))
    await client.put(b"/\xff\0", b"\xfe")
    assert (await client.get(b"/\xff\0")).value == b"\xfe"
    done = await client.txn(
        when=[absent("/b"), Compare(prefix("/"), "version", ">", 0)],
        then=[Put("/b", "1"), Get(prefix("/")), Delete("/a")],
    )
    assert (done.succeeded, done.results[0], done.results[2]) == (True, revision + 3, 1)
    assert [item.key for item in done.results[1].kvs] == [b"/a", b"/b", b"/\xff\0"]
    inner = Txn(
        when=[Compare("/b", "value", "=", "1")], then=[Get("/b", keys_only=True)]
    )
    done = await client.txn(when=[absent("/b")], otherwise=[inner, Get("/a")])
    (found,), nothing = done.results[0].results, done.results[1]
    assert (done.succeeded, found.kvs[0].value, nothing.kvs) == (False, b"", ())
    await client.txn(then=[Put(f"/many/{number:03}", "x") for number in range(100)])
    scanned = [item.name async for item in client.scan(prefix("/many/"), page=30)]
    assert scanned == [f"/many/{number:03}" for number in range(100)]
    listing = await client.range(prefix(""), limit=3)
    assert (len(listing.kvs), listing.count, listing.more) == (3, 102, True)
    assert (await client.get("/a", revision=revision)).text == "1"
    assert await client.delete(prefix("")) == 102
    everything = Client(reactor, [url])
    assert not (await everything.range(prefix("/ops"))).kvs
    status = await client.call("maintenance/status", {}, reads=True)
    (member,) = await client.members()
    assert (member.name, f"{int(status['leader']):x}") == ("alone", member.id)
    await gatherResults([client.close(), everything.close()])


async def watch_after_compaction(reactor, url):
    client = Client(reactor, [url], limits=Limits(changes_max=5))
    old = await client.put("/past/a", "1")
    for number in range(20):
        revision = await client.put("/past/b", str(number))
    watch = client.watch(prefix("/past/"), after=old)
    assert (await watch.next()).revision == old + 1
    late = client.watch(prefix("/past/"), after=old, previous=True)
    await client.compact(revision)
    await expect_error(Compacted, client.compact(revision))
    await expect_error(Compacted, client.get("/past/a", revision=old))
    change = await late.next()
    assert isinstance(change, Relisted)
    assert [item.text for item in change.kvs] == ["1", "19"]
    await client.delete("/past/b")
    (event,) = (await late.next()).events
    assert (event.kv.name, event.removed, event.previous.text) == (
        "/past/b",
        True,
        "19",
    )
    for watching in (watch, late):
        watching.close()
    await client.close()


async def a_large_transaction(reactor, url):
    """Check that a transaction's fragmented events are delivered as one change."""
    client = Client(reactor, [url])
    before = await client.put("/large", "")
    for number in range(40):
        await client.put(f"/large/{number}", "x" * 100_000)
    await client.delete(prefix("/large/"))
    watch = client.watch(prefix("/large/"), after=before, previous=True)
    changes = [await watch.next() for _ in range(41)]
    assert [len(item.events) for item in changes] == [1] * 40 + [40]
    assert len(changes[-1].events[-1].previous.value) == 100_000
    watch.close()
    await client.close()


async def users_with_tokens(reactor, url):
    stranger = Client(reactor, [url])
    for name, role in (("root", "root"), ("ann", "reader")):
        await stranger.call("auth/user/add", {"name": name, "password": "secret"})
        await stranger.call("auth/role/add", {"name": role})
        await stranger.call("auth/user/grant", {"user": name, "role": role})
    queue = prefix("/locks/a/")
    locks = {"permType": "READWRITE", "key": queue.first, "range_end": queue.end}
    for permission in ({"permType": "READ", "key": b"/users/a"}, locks):
        await stranger.call("auth/role/grant", {"name": "reader", "perm": permission})
    root = Client(reactor, [url], auth=("root", "secret"))
    ann = Client(reactor, [url], auth=("ann", "secret"))
    await root.put("/users/a", "1")  # authentication is still disabled
    assert (await ann.get("/users/a")).text == "1"
    await root.call("auth/enable", {})
    revision = await root.put("/users/a", "2")
    watch = ann.watch("/users/a", after=revision - 1)
    assert (await watch.next()).revision == revision
    await expect_error(PermissionDenied, ann.put("/users/a", "3"))
    await expect_error(PermissionDenied, ann.watch("/users/b", after=revision).next())
    async with Lock(ann, "/locks/a") as held:
        assert held.is_held
    await expect_error(PermissionDenied, Lock(ann, "/locks").acquire())
    wrong = Client(reactor, [url], auth=("ann", "wrong"))
    await expect_error(AuthenticationFailed, wrong.get("/users/a"))
    # Changing a password invalidates the user's tokens, but the watch continues.
    await root.call("auth/user/changepw", {"name": "root", "password": "secret"})
    lease = await root.lease(TTL)
    await root.put("/users/a", "3", lease=lease)
    await lease.release()
    assert [(await watch.next()).events[0].removed for _ in range(2)] == [False, True]
    await root.call("auth/disable", {})
    await root.put("/users/a", "4")
    watch.close()
    await gatherResults([item.close() for item in (stranger, root, ann, wrong)])


def test_all_key_value_operations_work(alone):
    react(every_operation, alone.url)


def test_watch_rereads_all_keys_after_its_revision_is_compacted(alone):
    react(watch_after_compaction, alone.url)


def test_watch_delivers_large_transaction_as_one_change(alone):
    react(a_large_transaction, alone.url)


def test_permissions_are_enforced_and_tokens_are_renewed(alone):
    react(users_with_tokens, alone.url)


async def write_with_retries(reactor, client, number):
    """
    Write three keys in a guarded transaction, retrying until the outcome is known.
    """
    keys = [f"/over/{number}/{part}" for part in "abc"]
    while True:
        try:
            puts = [Put(key, "x") for key in keys]
            await client.txn(when=[absent(keys[0])], then=puts)
        except OutcomeUnknown, NoResponse:
            await deferLater(reactor, 0.2)
        else:
            return


def test_lease_and_watch_survive_the_failure_of_the_member_they_are_connected_to(three):
    by_url = {item.url: item for item in three}

    async def work(reactor):
        client = Client(reactor, [three[0].url], limits=Limits(request_seconds=2))
        assert set(await client.sync()) == set(by_url)
        lease = await client.lease(TTL)
        lost = lease.when_lost()
        await client.put("/alive", "yes", lease=lease)
        watch = client.watch(prefix("/over/"))
        await watch.start()
        received = []
        listening = watch.each(received.append)
        for number in range(30):
            if number == 15:
                by_url[client.endpoints[0]].kill()
            await write_with_retries(reactor, client, number)
        await deferLater(reactor, 2 * TTL)
        assert lease.is_held
        assert (await client.get("/alive")).lease == lease.id
        assert all(isinstance(item, Changes) for item in received)
        assert [[event.kv.name for event in item.events] for item in received] == [
            [f"/over/{number}/{part}" for part in "abc"] for number in range(30)
        ]
        watch.close()
        await listening
        await lease.release()
        assert await client.get("/alive") is None
        await expect_error(LeaseNotFound, client.put("/alive", "no", lease=lease))
        assert await lost == "released by this client"
        await client.close()

    react(work)
