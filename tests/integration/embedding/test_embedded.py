"""Tests for several members embedded in one process, with in-process clients."""

import re
import subprocess
import sys
from pathlib import Path

import attrs
import pytest
from treq.client import HTTPClient
from twisted.application.service import MultiService
from twisted.internet.defer import gatherResults, maybeDeferred
from twisted.internet.task import deferLater
from twisted.web.client import Agent, HTTPConnectionPool, readBody
from twisted.web.resource import Resource
from twisted.web.server import Site

from kvd.api import Config, ConfigError, Embedded, KvdError, KvdService, ProxyService
from kvd.client import ClientError, NoResponse
from kvd.client.recipes import Election, Lock
from kvd.client.v2 import Client, Event
from kvd.embedding import InProcess, local_client, resource, v3_client
from tests.support.polling import WAIT_TIMEOUT_SECONDS
from tests.support.reactor_thread import react
from tests.support.servers import ELECTION_MS, HOST, free_ports


def configurations(directory):
    """Return the configurations of a three-member cluster on loopback."""
    ports = free_ports(6)
    names = ("one", "two", "three")
    peers = {
        name: (f"http://{HOST}:{port}",)
        for name, port in zip(names, ports[:3], strict=True)
    }
    made = []
    for name, port in zip(names, ports[3:], strict=True):
        client = (f"http://{HOST}:{port}",)
        made.append(
            Config(
                name=name,
                data_dir=str(directory / name),
                listen_peer_urls=peers[name],
                initial_advertise_peer_urls=peers[name],
                listen_client_urls=client,
                advertise_client_urls=client,
                initial_cluster=tuple(peers.items()),
                election_timeout=ELECTION_MS,
                bcrypt_cost=4,  # The default cost would only slow the tests down.
            )
        )
    return made


class Program(MultiService):
    """A program with members among its services."""

    def __init__(self, reactor):
        super().__init__()
        self.reactor = reactor
        self.ended = []

    def member(self, config):
        made = KvdService(
            reactor=self.reactor, config=config, process=Embedded(self.ended.append)
        )
        made.setServiceParent(self)
        return made


async def puts(reactor, member):
    """Return the PUT request count from a member's metrics."""
    http = InProcess(member.calls, clock=reactor)
    response = await http.request("GET", "http://localhost:80/metrics")
    page = (await readBody(response)).decode()
    counted = re.findall(
        r'^etcd_http_received_total\{method="PUT"\} (\d+)', page, re.MULTILINE
    )
    return sum(map(int, counted))


def test_three_members_embedded_in_one_process_form_a_cluster(tmp_path):
    configs = configurations(tmp_path)

    async def work(reactor):
        program = Program(reactor)
        members = [program.member(config) for config in configs]
        clients = [local_client(member) for member in members]
        first = clients[0].set("/before", "1")  # before anything has started
        program.startService()
        await gatherResults([member.serving for member in members])
        assert (await first).node.value == "1"
        read = await clients[2].get("/before", quorum=True)
        assert read.node.value == "1"
        assert len(await clients[1].members.list()) == 3
        for number in range(3):
            await clients[0].set("/k", str(number))
        assert [await puts(reactor, member) for member in members] == [4, 0, 0]
        await restart(program, members, clients, reactor)
        await maybeDeferred(program.stopService)
        assert program.ended == []

    react(work)


async def restart(program, members, clients, reactor):
    """
    Stop one member, write through the others, and check that it catches up on restart.
    """
    watch = clients[1].watch("/while", recursive=True)
    await watch.start()
    change = watch.next()
    await maybeDeferred(members[0].disownServiceParent)
    await clients[1].set("/while/away", "2")
    found = await change
    assert isinstance(found, Event)
    assert found.node.value == "2"
    again = program.member(members[0].config)
    client = local_client(again)
    assert (await client.get("/while/away", quorum=True)).node.value == "2"
    assert again.serving.called
    held = await Election(v3_client(again), "/elect").campaign("again")
    leader = await Election(v3_client(members[2]), "/elect").leader()
    assert leader is not None
    assert leader.name == "again"
    await held.release()


def test_member_can_be_mounted_as_a_resource_in_a_twisted_site(tmp_path):
    (config, *_) = configurations(tmp_path)
    alone = attrs.evolve(config, initial_cluster=config.initial_cluster[:1])
    (port,) = free_ports(1)

    async def work(reactor):
        program = Program(reactor)
        member = program.member(alone)
        root = Resource()
        root.putChild(b"kvd", resource(member))
        listening = reactor.listenTCP(port, Site(root), interface=HOST)
        program.startService()
        pool = HTTPConnectionPool(reactor)
        treq = HTTPClient(Agent(reactor, pool=pool))
        url = f"http://{HOST}:{port}/kvd/v2/keys"
        made = await treq.put(f"{url}/a", data={"value": "x y"})
        assert made.code == 201
        assert (await made.json())["node"]["value"] == "x y"
        watching = treq.get(f"{url}/a", params={"wait": "true"})
        response = await watching
        client = Client(reactor, config.advertise_client_urls)
        await client.set("/a", "z")
        assert (await response.json())["node"]["value"] == "z"
        stream = await treq.get(
            f"{url}/", params={"wait": "true", "stream": "true", "recursive": "true"}
        )
        chunks = []
        ended = stream.collect(chunks.append)
        await client.set("/b", "1")
        while not chunks:
            await deferLater(reactor, 0.01)
        stopped = maybeDeferred(program.stopService)
        await gatherResults([stopped, ended])
        assert b'"key":"/b"' in b"".join(chunks)
        gone = await treq.get(f"{url}/a")
        assert gone.code == 503
        assert await gone.text() == "the member has stopped\n"
        await client.close()
        await maybeDeferred(listening.stopListening)
        await pool.closeCachedConnections()

    react(work)


def test_lock_and_watch_survive_the_failover_of_an_embedded_leader(tmp_path):
    """Authentication is enabled while the lock is held, and no client port is open."""
    configs = [
        attrs.evolve(config, listen_client_urls=(), advertise_client_urls=())
        for config in configurations(tmp_path)
    ]

    async def work(reactor):
        program = Program(reactor)
        members = [program.member(config) for config in configs]
        program.startService()
        await gatherResults([member.serving for member in members])
        for member in members:
            status = await v3_client(member).call("maintenance/status", {})
            if status["leader"] == status["header"]["member_id"]:
                leader = member
        first, second = (v3_client(other) for other in members if other is not leader)
        held = await Lock(first, "/lock", ttl=30).acquire()
        await first.call("auth/user/add", {"name": "root", "password": "secret"})
        await first.call("auth/role/add", {"name": "root"})
        await first.call("auth/user/grant", {"user": "root", "role": "root"})
        await first.call("auth/enable", {})
        with pytest.raises(ClientError, match="user name is empty"):
            await v3_client(leader, user=None).get("/a")
        # Until its member has applied the change, a client's writes carry no user.
        await second.get("/a")
        waiting = Lock(second, "/lock").acquire()
        watch = second.watch("/a", after=await first.put("/a", "before"))
        change = watch.next()
        await maybeDeferred(leader.disownServiceParent)
        await first.put("/a", "after")
        assert (await change).events[0].kv.value == b"after"
        assert (held.is_held, waiting.called) == (True, False)
        with pytest.raises(NoResponse, match="the member has stopped"):
            await v3_client(leader).put("/a", "stopped")
        await held.release()
        await (await waiting).release()
        await gatherResults([first.close(), second.close()])
        await maybeDeferred(program.stopService)
        assert program.ended == []

    react(work)


def test_member_that_cannot_start_says_why_and_releases_its_ports(tmp_path):
    (port,) = free_ports(1)
    (tmp_path / "file").touch()
    url = f"http://{HOST}:{port}"
    ports = {"listen_client_urls": url, "advertise_client_urls": url}

    async def work(reactor):
        program = Program(reactor)
        broken = program.member(Config(data_dir=tmp_path / "file" / "data", **ports))
        early = broken.serving
        broken.startService()
        for serving in (early, broken.serving):
            with pytest.raises(KvdError, match=r"cannot start: .*file/data"):
                await serving
        while broken.running:
            await deferLater(reactor, 0.01)
        assert program.ended == [1]
        member = program.member(Config(data_dir=tmp_path / "data", **ports))
        member.startService()
        await member.serving
        await member.serving
        await member.stopService()

    react(work)


def test_member_opens_no_port_and_changes_nothing_that_its_host_can_observe(tmp_path):
    command = [sys.executable, Path(__file__).with_name("host_application.py")]
    subprocess.run(command, cwd=tmp_path, check=True, timeout=WAIT_TIMEOUT_SECONDS)


def test_member_without_client_urls_grows_into_a_cluster(tmp_path):
    one, two, _ = (
        attrs.evolve(config, listen_client_urls=(), advertise_client_urls=())
        for config in configurations(tmp_path)
    )
    two = attrs.evolve(
        two, initial_cluster=two.initial_cluster[:2], initial_cluster_state="existing"
    )
    one = attrs.evolve(one, initial_cluster=one.initial_cluster[:1])
    without_port = attrs.evolve(one, listen_peer_urls=())

    async def work(reactor):
        program = Program(reactor)
        program.startService()

        def add(member):
            request = {"peerURLs": list(two.listen_peer_urls)}
            return v3_client(member).call("cluster/member/add", request)

        alone = program.member(without_port)
        with pytest.raises(ClientError, match="restart it with listen-peer-urls"):
            await add(alone)
        await alone.disownServiceParent()
        first = program.member(one)
        await add(first)
        second = program.member(two)
        await second.serving
        while any(item.is_learner for item in await v3_client(first).members()):
            await deferLater(reactor, 0.05)
        await second.disownServiceParent()
        # It has voted, so it must not come back under the same ID without its data.
        emptied = program.member(attrs.evolve(two, data_dir=tmp_path / "empty"))
        with pytest.raises(KvdError, match="has already been bootstrapped"):
            await emptied.serving
        await first.disownServiceParent()
        with pytest.raises(KvdError, match=r"listen-peer-urls: .* has 2 members"):
            await program.member(without_port).serving
        await program.stopService()

    react(work)


def test_kvctl_checks_members_that_are_only_mounted(tmp_path):
    async def work(reactor):
        program, root = Program(reactor), Resource()
        for config in configurations(tmp_path):
            member = program.member(
                attrs.evolve(config, listen_client_urls=(), advertise_client_urls=())
            )
            root.putChild(config.name.encode(), resource(member))
        port = reactor.listenTCP(0, Site(root), interface=HOST)
        program.startService()
        await gatherResults([member.serving for member in program])
        return program, port

    def kvctl(command, *names):
        urls = ",".join(f"http://{HOST}:{port.getHost().port}/{name}" for name in names)
        return subprocess.run(
            [Path(sys.executable).with_name("kvctl"), "--endpoints", urls, command],
            capture_output=True,
            text=True,
            check=False,
            timeout=WAIT_TIMEOUT_SECONDS,
        ).stdout

    async def stop(_reactor):
        await maybeDeferred(port.stopListening)
        await program.stopService()

    program, port = react(work)
    try:
        assert "cluster is healthy" in kvctl("cluster-health", "one", "two", "three")
        partial = kvctl("check", "one")
    finally:
        react(stop)
    assert "3 of 3 voting members are healthy" in partial
    assert partial.count("not checked directly") == 2
    assert "force-new-cluster" not in partial


def test_stopped_member_cannot_be_started_again(tmp_path):
    async def work(reactor):
        member = KvdService(reactor=reactor, config=Config(data_dir=tmp_path))
        member.startService()
        await member.serving
        await member.stopService()
        with pytest.raises(RuntimeError, match="only once"):
            member.startService()
        assert not member.running

    react(work)


def test_failed_member_stops_even_if_its_exit_function_raises(
    tmp_path, logged_failures
):
    (tmp_path / "file").touch()
    config = Config(data_dir=tmp_path / "file" / "data")

    async def work(reactor):
        process = Embedded(lambda status: status / 0)
        member = KvdService(reactor=reactor, config=config, process=process)
        member.startService()
        while member.running:
            await deferLater(reactor, 0.01)

    react(work)
    assert logged_failures.pop().check(ZeroDivisionError)


@pytest.mark.parametrize("as_argument", [str, str.split])
def test_embedded_proxy_serves_the_member_at_its_peer_urls(tmp_path, as_argument):
    config = configurations(tmp_path)[0]
    config = attrs.evolve(config, initial_cluster=config.initial_cluster[:1])
    url = f"http://{HOST}:{free_ports(1)[0]}"
    proxying = Config(proxy="on", listen_client_urls=url, data_dir=tmp_path / "proxy")

    async def work(reactor):
        with pytest.raises(ConfigError, match="peer_urls: URL scheme"):
            ProxyService(reactor=reactor, config=proxying, peer_urls=as_argument("a:1"))
        program = Program(reactor)
        program.startService()
        await program.member(config).serving
        peer_urls = as_argument(config.listen_peer_urls[0])
        proxy = ProxyService(reactor=reactor, config=proxying, peer_urls=peer_urls)
        proxy.setServiceParent(program)
        await proxy.serving
        client = Client(reactor, [url])
        assert (await client.set("/a", "1")).node.value == "1"
        await client.close()
        await program.stopService()

    react(work)
