"""
The same client operations and recipes, over every way in and every authentication.

One embedded member is reached on its own port, through a Klein site that has its own
TLS, and in process.
"""

from base64 import b64encode
from itertools import count

import pytest
from klein import Klein
from twisted.internet import ssl
from twisted.internet.defer import maybeDeferred
from twisted.web.server import Site

from kvd.api import Config, KvdService
from kvd.client import TLS, ClientError, v2, v3
from kvd.client.recipes import (
    Barrier,
    ConfigWatcher,
    Counter,
    Election,
    LimitMismatch,
    Lock,
    Queue,
    ReadLock,
    Semaphore,
    ServiceRegistry,
    Topic,
    WriteLock,
)
from kvd.embedding import local_client, resource, v3_client
from tests.support.certificates import make_certificates
from tests.support.reactor_thread import react
from tests.support.servers import HOST, free_ports

# Twisted's own certificate classes, which the site uses, cause these warnings.
pytestmark = pytest.mark.filterwarnings("ignore:Passing pyOpenSSL:DeprecationWarning")
PASSWORD = "secret"


class Shop:
    """An application whose member lets the user ann write below ``/app/``."""

    def __init__(self, directory, auth):
        self.directory, self.auth = directory, auth
        self.own_port, self.site_port = free_ports(2)
        self.numbers = count()
        clients = ["--client", "ann", "--client", "stranger"]
        make_certificates([str(directory), *clients])

    async def start(self, reactor):
        files, has_certificates = self.directory, self.auth == "certificate"
        self.member = member = KvdService(
            reactor=reactor,
            config=Config(
                data_dir=files / "data",
                listen_client_urls=f"https://{HOST}:{self.own_port}",
                advertise_client_urls=f"https://{HOST}:{self.own_port}",
                cert_file=files / "server.pem",
                key_file=files / "server.key",
                client_cert_auth=has_certificates,
                trusted_ca_file=files / "ca.pem" if has_certificates else "",
                bcrypt_cost=4,
            ),
        )
        app, api = Klein(), resource(member, client_cert_auth=has_certificates)
        app.route("/shop/kvd/", branch=True)(lambda _request: api)
        own = b"".join(
            (files / f"server.{kind}").read_bytes() for kind in ("pem", "key")
        )
        ca = ssl.Certificate.loadPEM((files / "ca.pem").read_bytes())
        options = ssl.PrivateCertificate.loadPEM(own).options(*[ca][:has_certificates])
        site = Site(app.resource(), parsePOSTFormSubmission=False)
        self.listening = reactor.listenSSL(
            self.site_port, site, options, interface=HOST
        )
        member.startService()
        await member.serving
        if self.auth != "off":
            await self.enable_authentication()

    async def enable_authentication(self):
        root = v3_client(self.member)
        keys = {
            "key": b64encode(b"/app/").decode(),
            "range_end": b64encode(b"/app0").decode(),
        }
        for name in ("root", "ann"):
            await root.call("auth/user/add", {"name": name, "password": PASSWORD})
            await root.call("auth/role/add", {"name": name})
            await root.call("auth/user/grant", {"user": name, "role": name})
        permission = {"name": "ann", "perm": {"permType": "READWRITE", **keys}}
        await root.call("auth/role/grant", permission)
        await root.call("auth/enable", {})
        accounts = local_client(self.member).auth
        await accounts.create_user("root", PASSWORD)
        await accounts.create_role("ann", read=["/app/*"], write=["/app/*"])
        await accounts.create_user("ann", PASSWORD, roles=["ann"])
        await accounts.enable()
        await accounts.revoke_permissions("guest", read=["/*"], write=["/*"])

    async def stop(self, _reactor):
        await maybeDeferred(self.listening.stopListening)
        await self.member.stopService()

    def client(self, reactor, way, api, user="ann"):
        options = {"auth": (user, PASSWORD)} if self.auth == "password" else {}
        if way == "in process":
            connect = local_client if api is v2 else v3_client
            # The password takes precedence over the user, who would be allowed more.
            return connect(self.member, user="root" if options else user, **options)
        files = {"ca_file": self.directory / "ca.pem"}
        if self.auth == "certificate":
            files["cert_file"] = self.directory / f"client-{user}.pem"
            files["key_file"] = self.directory / f"client-{user}.key"
        place = self.own_port if way == "own port" else f"{self.site_port}/shop/kvd"
        url = f"https://{HOST}:{place}"
        return api.Client(reactor, [url], tls=TLS.from_files(**files), **options)

    def run(self, scenario, way, api, user="ann"):
        """Run ``scenario(client, prefix)`` with an unused prefix that ann may write."""

        async def work(reactor):
            client = self.client(reactor, way, api, user)
            try:
                await scenario(client, f"/app/{next(self.numbers)}")
            finally:
                await client.close()

        react(work)


@pytest.fixture(scope="module", params=["off", "password", "certificate"])
def shop(request, tmp_path_factory):
    made = Shop(tmp_path_factory.mktemp("shop"), request.param)
    react(made.start)
    yield made
    react(made.stop)


@pytest.fixture(params=["own port", "mounted", "in process"])
def way(request):
    return request.param


async def v2_keys(client, prefix):
    first = await client.set(f"{prefix}/a", "1", ttl=60)
    watch = client.watch(prefix, recursive=True, after_index=first.etcd_index)
    change = watch.next()
    await client.compare_and_swap(f"{prefix}/a", "2", prev_value="1")
    assert (await change).node.value == "2"
    await client.create_in_order(f"{prefix}/queue", 200_000 * "x")
    assert len((await watch.next()).node.value) == 200_000
    assert (await client.get(f"{prefix}/a", quorum=True)).node.value == "2"
    await client.delete(prefix, recursive=True)
    with pytest.raises(v2.KeyNotFound):
        await client.get(f"{prefix}/a")
    assert len(await client.members.list()) == 1


async def v3_keys(client, prefix):
    key = f"{prefix}/a"
    revision = await client.put(key, "1")
    watch = client.watch(key, after=revision)
    change = watch.next()
    lease = await client.lease(60)
    await client.put(key, 200_000 * "x", lease=lease)
    assert len((await change).events[0].kv.value) == 200_000
    assert (await client.get(key, revision=revision)).value == b"1"
    await lease.release()
    await watch.next()
    assert await client.get(key) is None
    await client.sync()
    assert len(await client.members()) == 1


async def locks(client, prefix):
    first = await Lock(client, f"{prefix}/lock").acquire()
    waiting = Lock(client, f"{prefix}/lock").acquire()
    held = await Election(client, f"{prefix}/election").campaign("ann")
    assert (await Election(client, f"{prefix}/election").leader()).name == "ann"
    assert not waiting.called
    await first.release()
    second = await waiting
    assert second.token > first.token
    await second.release()
    await held.release()
    barrier = Barrier(client, f"{prefix}/barrier")
    await barrier.block()
    passed = barrier.wait()
    await barrier.release()
    await passed


async def shared_locks(client, prefix):
    slots = Semaphore(client, f"{prefix}/slots", 2)
    first, second = await slots.acquire(), await slots.acquire()
    assert await slots.try_acquire() is None
    waiting = slots.acquire()
    with pytest.raises(LimitMismatch):
        await Semaphore(client, f"{prefix}/slots", 3).acquire()
    await first.release()
    third = await waiting
    assert [it.key for it in await slots.contenders()] == [second.key, third.key]
    readers = [await ReadLock(client, f"{prefix}/rw").acquire() for _ in range(2)]
    writing = WriteLock(client, f"{prefix}/rw").acquire()
    for held in (second, third, *readers):
        await held.release()
    await (await writing).release()

    async def work(held):
        return await client.put(f"{prefix}/a", "1", ttl=60, when=[v3.owned(held)])

    assert await Election(client, f"{prefix}/election").lead("ann", work)
    assert await Election(client, f"{prefix}/election").leader() is None


async def messages(client, prefix):
    queue = Queue(client, f"{prefix}/queue")
    taking = queue.take()
    await queue.put("job")
    await (await taking).done()
    assert await queue.items() == ()
    topic = Topic(client, f"{prefix}/topic")
    first = await topic.publish("old")
    delivery = topic.subscribe(after=first).next()
    await topic.publish("new")
    assert (await delivery).text == "new"
    assert await Counter(client, f"{prefix}/counter").add(2) == 2


async def directories(client, prefix):
    registry = ServiceRegistry(client, f"{prefix}/services")
    registration = await registry.register("web", "a", "10.0.0.1:80")
    instances = registry.instances("web")
    await instances.start()
    assert instances.pick().address == "10.0.0.1:80"
    await registration.stop()
    await client.put(f"{prefix}/settings/color", "blue")
    settings = ConfigWatcher(client, f"{prefix}/settings")
    await settings.start()
    assert dict(settings) == {"color": "blue"}


@pytest.mark.parametrize(
    ("api", "scenario"),
    [
        (v2, v2_keys),
        (v3, v3_keys),
        (v3, locks),
        (v3, shared_locks),
        (v3, messages),
        (v3, directories),
    ],
    ids=lambda value: value.__name__.rpartition(".")[2],
)
def test_user_can_work_below_its_prefix(shop, way, api, scenario):
    shop.run(scenario, way, api)


@pytest.mark.parametrize("api", [v2, v3], ids=["v2", "v3"])
@pytest.mark.parametrize(("user", "key"), [("ann", "/other"), ("stranger", "/app/a")])
def test_authentication_denies_other_keys_and_other_users(shop, way, api, user, key):
    async def write(client, _prefix):
        await (client.set if api is v2 else client.put)(key, "1")

    if shop.auth == "off":
        shop.run(write, way, api, user)
    else:
        with pytest.raises(ClientError, match=r"(?i)denied|authentication|credentials"):
            shop.run(write, way, api, user)
