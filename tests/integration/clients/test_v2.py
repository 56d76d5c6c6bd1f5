"""Tests for the v2 client against real kvd and etcd members."""

import pytest
from twisted.internet.defer import Deferred, gatherResults
from twisted.internet.task import deferLater

from kvd.client import (
    TLS,
    CompareFailed,
    Limits,
    NoResponse,
    OutcomeUnknown,
    RequestRejected,
)
from kvd.client.v2 import (
    Client,
    DirectoryNotEmpty,
    KeyExists,
    KeyNotFound,
    NotADirectory,
    NotAFile,
    Relisted,
    RootReadOnly,
    Unauthorized,
)
from tests.integration.conftest import require
from tests.support.reactor_thread import react
from tests.support.servers import (
    CHEAP_PASSWORDS,
    HOST,
    Implementation,
    cluster,
    free_ports,
    kill_all,
    missing_tools,
    single_member,
    start_all,
)
from tests.support.tls_members import CertificateDirectory, secure_port, tls_cluster
from tests.support.ttls import Countdown

MAKES = [pytest.param(item, id=item.value) for item in Implementation]


@pytest.fixture(scope="module", params=MAKES)
def make(request):
    if request.param is Implementation.ETCD:
        require(not missing_tools("etcd"), "etcd 3.4 (Debian 12: etcd-server)")
    return request.param


@pytest.fixture(scope="module")
def alone(make, tmp_path_factory):
    """A single member shared by tests that do not stop or reconfigure it."""
    server = single_member(make, tmp_path_factory.mktemp("alone"), **CHEAP_PASSWORDS)
    try:
        start_all([server])
        yield server
    finally:
        kill_all([server])


@pytest.fixture
def three(make, tmp_path):
    servers = cluster(make, tmp_path / "three", 3)
    try:
        start_all(servers)
        yield servers
    finally:
        kill_all(servers)


def pause(reactor, seconds):
    return deferLater(reactor, seconds)


async def expect_error(kind, requested: Deferred):
    with pytest.raises(kind) as output:
        await requested
    return output.value


async def every_operation(reactor, url):
    client = Client(reactor, [url])
    made = await client.create("/ops/a", "1")
    assert (made.action, made.created, made.etcd_index) == (
        "create",
        True,
        made.node.created_index,
    )
    assert (
        await expect_error(KeyExists, client.create("/ops/a", "2"))
    ).cause == "/ops/a"
    swapped = await client.compare_and_swap("/ops/a", "2", prev_value="1")
    assert (swapped.action, swapped.previous.value) == ("compareAndSwap", "1")
    await expect_error(
        CompareFailed, client.compare_and_swap("/ops/a", "3", prev_index=1)
    )
    countdown = Countdown()
    countdown.check((await client.update("/ops/a", "3", ttl=countdown.ttl)).node.ttl)
    refreshed = await client.refresh("/ops/a", 200, prev_value="3")
    assert (refreshed.node.value, refreshed.node.created_index) == (
        "3",
        made.node.created_index,
    )
    await expect_error(CompareFailed, client.refresh("/ops/a", 200, prev_value="4"))
    await expect_error(KeyNotFound, client.refresh("/ops/none", 200))
    read = await client.get("/ops/a", quorum=True)
    assert (read.node.value, 0 < read.node.ttl <= 200) == ("3", True)
    await client.mkdir("/ops/d")
    await expect_error(KeyExists, client.mkdir("/ops/d"))
    await expect_error(NotAFile, client.set_dir("/ops/d"))
    await client.update_dir("/ops/d", ttl=100)
    orders = [await client.create_in_order("/ops/d", str(item)) for item in range(3)]
    listed = await client.ls("/ops", recursive=True, quorum=True)
    assert [item.key for item in listed] == [
        "/ops/a",
        "/ops/d",
        *(item.node.key for item in orders),
    ]
    assert [item.value for item in listed[2:]] == ["0", "1", "2"]
    await expect_error(DirectoryNotEmpty, client.rmdir("/ops/d"))
    await expect_error(NotAFile, client.delete("/ops/d"))
    await expect_error(NotADirectory, client.set("/ops/a/b", "x"))
    await expect_error(RootReadOnly, client.delete("/", recursive=True))
    await client.delete("/ops/d", recursive=True)
    index = (await client.get("/ops/a")).node.modified_index
    assert (await client.compare_and_delete("/ops/a", prev_index=index)).event.removed
    await client.set_dir("/ops/e")
    await client.rmdir("/ops/e")
    await client.close()


async def any_key_and_value(reactor, url):
    client = Client(reactor, [url])
    for key in ("/odd/ ?#%2F;+&=", "/odd/ключ", "/odd/\x01\n", "/odd/_h", "/odd/..."):
        await client.set(key, key)
        node = (await client.get(key)).node
        assert (node.key, node.value) == (key, key)
        found = await client.compare_and_delete(key, prev_value=key)
        assert found.previous.value == key
    await client.set(b"/odd/\xc3\xbf\x00", b"\xc3\xbe")
    assert (await client.get(b"/odd/\xc3\xbf\x00")).node.value == "\xfe"
    await client.compare_and_swap(b"/odd/\xc3\xbf\x00", "", prev_value=b"\xc3\xbe")
    await client.set("/odd/long", "x" * 3_000_000)
    assert len((await client.get("/odd/long")).node.value) == 3_000_000
    assert [item.key for item in await client.ls("/odd")] == [
        "/odd/long",
        "/odd/\xff\x00",
    ]
    await client.delete("/odd", recursive=True)
    await client.close()


async def cluster_information(reactor, url):
    client = Client(reactor, [url])
    (member,) = await client.members.list()
    assert member == await client.members.leader()
    assert member.name == "alone"
    await expect_error(RequestRejected, client.members.remove("1234"))
    assert await client.health()
    assert (await client.version()).server
    assert (await client.stats())["name"] == "alone"
    assert (await client.stats("leader"))["leader"] == member.id
    assert (await client.stats("store"))["getsSuccess"] >= 0
    # The member advertises another loopback port, as if it were behind a tunnel.
    assert await client.sync() == (url,)
    await client.set("/said", "1")
    assert (await client.get("/said", quorum=True)).endpoint == client.endpoints[0]
    await client.close()


async def users_that_exist_already(reactor, url):
    client = Client(reactor, [url])
    auth = client.auth
    await auth.create_user("root", "first")
    await auth.create_user("bob", "first", ["not-there"])
    for name in ("root", "bob"):
        problem = await expect_error(RequestRejected, auth.create_user(name, "second"))
        assert (problem.status, "exists" in problem.message) == (409, True)
    problem = await expect_error(
        RequestRejected, auth.change_password("nobody", "second")
    )
    assert (problem.status, "exist" in problem.message) == (404, True)
    await auth.change_password("bob", "second")
    await auth.enable()
    root = Client(reactor, [url], auth=("root", "first"))  # the password is unchanged
    await root.auth.remove_user("bob")
    assert [item.name for item in await root.auth.users()] == ["root"]
    await root.auth.disable()
    await gatherResults([client.auth.remove_user("root"), root.close()])
    await client.close()


def test_creating_an_existing_user_or_updating_a_missing_user_fails(alone):
    react(users_that_exist_already, alone.url)


def test_client_key_operations_work_against_a_real_server(alone):
    react(every_operation, alone.url)


def test_client_round_trips_arbitrary_bytes_in_keys_and_values(alone):
    react(any_key_and_value, alone.url)


def test_client_reads_members_health_version_and_statistics(alone):
    react(cluster_information, alone.url)


def test_connection_refused_raises_no_response_error():
    (port,) = free_ports(1)

    async def send_request(reactor):
        client = Client(reactor, [f"http://{HOST}:{port}"])
        problem = await expect_error(NoResponse, client.set("/k", "v"))
        assert "refused" in str(problem)
        await client.close()

    react(send_request)


async def create_with_retries(reactor, client, key, value):
    """Handle OutcomeUnknown as a program should: read, and write again if necessary."""
    while True:
        try:
            return await client.create(key, value)
        except OutcomeUnknown, NoResponse:
            await pause(reactor, 0.2)
        except KeyExists:
            return await client.get(key, quorum=True)


def test_client_fails_over_when_its_member_is_killed(three):
    by_url = {item.url: item for item in three}

    async def work(reactor):
        client = Client(reactor, [three[0].url], limits=Limits(request_seconds=2))
        assert set(await client.sync()) == set(by_url)
        watch = client.watch("/over", recursive=True)
        await watch.start()
        received = []
        listening = watch.each(received.append)
        for number in range(30):
            if number == 15:
                by_url[client.endpoints[0]].kill()
            await create_with_retries(reactor, client, f"/over/{number}", "x")
        while len(received) < 30:
            await pause(reactor, 0.05)
        assert [item.node.key for item in received] == [
            f"/over/{number}" for number in range(30)
        ]
        watch.close()
        await listening
        assert len(await client.ls("/over", quorum=True)) == 30
        await client.close()

    react(work)


def test_watch_resumes_after_a_restart_and_rereads_keys_if_event_history_is_lost(
    make, tmp_path
):
    server = single_member(make, tmp_path / "again")
    start_all([server])

    async def before(reactor):
        client = Client(reactor, [server.url])
        watch = client.watch("/again", recursive=True)
        await watch.start()
        await client.set("/again/0", "0")
        first = await watch.next()
        changes = [watch.next()]
        return client, watch, first, changes

    async def write(reactor, client):
        await client.set("/again/_hidden", "no")
        await client.set("/again/1", "1")
        await client.delete("/again/1")
        await client.close()

    async def after(reactor, client, watch, changes):
        got = [await changes[0], await watch.next()]
        old = client.watch("/again", recursive=True, after_index=1)
        other = Client(reactor, [server.url])
        for _ in range(11):
            await gatherResults([other.set("/elsewhere", "x") for _ in range(100)])
        relisted = await old.next()
        written = await other.set("/again/2", "2")
        got_later = [await watch.next(), await old.next()]
        await other.close()
        await client.close()
        return got, relisted, written, got_later

    try:
        client, watch, first, changes = react(before)
        assert first.node.value == "0"
        server.kill()
        server.start()
        server.wait_ready()
        react(write, react(make_client, server.url))
        got, relisted, written, later = react(after, client, watch, changes)
        assert [(item.action, item.node.key) for item in got] == [
            ("set", "/again/1"),
            ("delete", "/again/1"),
        ]
        assert isinstance(relisted, Relisted)
        assert [item.key for item in relisted.node.walk()] == ["/again/0"]
        # The first watch may also have lost history, in which case it must relist.
        assert later[1] == written.event
        assert later[0] == written.event or isinstance(later[0], Relisted)
    finally:
        kill_all([server])


async def make_client(reactor, url):
    return Client(reactor, [url])


def test_client_works_with_mutual_tls_and_password_auth(make, tmp_path):
    files = CertificateDirectory(tmp_path / "files")
    (server,) = tls_cluster(tmp_path / "secured", files, 1, make)
    if make is Implementation.ETCD:
        server.options.pop("tls-reload-interval")
    start_all([server])
    url = f"https://{HOST}:{secure_port(server)}"

    def client(reactor, name="", user=None, ca="ca.pem"):
        own = {
            "cert_file": files.file(f"client-{name}.pem"),
            "key_file": files.file(f"client-{name}.key"),
        }
        tls = TLS.from_files(ca_file=files.file(ca), **(own if name else {}))
        return Client(reactor, [url], tls=tls, auth=user)

    async def send_request(reactor):
        anna = client(reactor, "anna")
        await anna.set("/tls", "1")
        assert await anna.sync() == (url,)
        for stranger in (client(reactor), client(reactor, "anna", ca="peer.pem")):
            problem = await expect_error(NoResponse, stranger.set("/tls", "2"))
            assert "TLS" in str(problem)
            await stranger.close()
        await anna.auth.create_user("root", "pw")
        await anna.auth.create_role("reader", read=["/tls", "/web/*"])
        await anna.auth.create_user("ann", "secret", ["reader"])
        await anna.auth.enable()
        root = client(reactor, "anna", ("root", "pw"))
        assert await root.auth.enabled()
        await root.auth.revoke_permissions("guest", ["/*"], ["/*"])
        ann = client(reactor, "anna", ("ann", "secret"))
        assert (await ann.get("/tls")).node.value == "1"
        written = await root.set("/web/a", "1")
        assert (await ann.get("/web/", recursive=True)).node.nodes[0].key == "/web/a"
        watch = ann.watch("/web/", recursive=True, after_index=written.etcd_index - 1)
        assert (await watch.next()).node.key == "/web/a"
        await expect_error(Unauthorized, ann.set("/tls", "2"))
        await expect_error(Unauthorized, anna.get("/tls"))
        await expect_error(Unauthorized, ann.watch("/other", after_index=1).next())
        await expect_error(RequestRejected, ann.auth.users())
        users = await root.auth.users()
        assert [(item.name, item.roles) for item in users] == [
            ("ann", ("reader",)),
            ("root", ("root",)),
        ]
        await root.auth.disable()
        await gatherResults([item.close() for item in (root, ann, anna)])

    try:
        react(send_request)
    finally:
        kill_all([server])
