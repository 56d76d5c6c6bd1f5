"""
Runs every recipe behind one address while its member fails, with default settings.

``make bad-network`` runs this as root in new namespaces. It needs HAProxy and nftables.
"""

import asyncio
import os
import signal
import socket
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from kvd.client import aio, sync
from kvd.client.v3 import prefix
from tests.support.polling import WAIT_TIMEOUT_SECONDS as WAIT
from tests.support.polling import until
from tests.support.servers import Implementation, cluster, kill_all, start_all

TTL = 30
# The balancer has no health checks, so it keeps choosing the failed member.
HAPROXY = """
defaults
    mode tcp
    timeout connect 5s
    timeout client 1h
    timeout server 1h
listen kvd
    bind 127.0.0.9:2379
    balance roundrobin
"""


def sh(line):
    return subprocess.check_output(["sh", "-c", line], text=True)


def drop(rule):
    sh(f"nft 'add rule ip lab in {rule} drop'")


def drop_connections(pid, *, to):
    """Silently drop a process's connections that involve one of the given ports."""
    for line in sh("ss -Htnp state established").splitlines():
        ports = [int(end.rpartition(":")[2]) for end in line.split()[2:4]]
        if f"pid={pid}," in line and set(ports) & set(to):
            for source, destination in (ports, ports[::-1]):
                drop(f"tcp sport {source} tcp dport {destination}")


def hang(members):
    os.kill(members[0].pid, signal.SIGSTOP)


def forget_connections(members):
    drop_connections(os.getpid(), to=[2379])


def take_quorum(members):
    ports = [int(it.options["listen-peer-urls"].rpartition(":")[2]) for it in members]
    for port in ports:
        drop(f"tcp dport {port} tcp flags syn")
    drop_connections(members[0].pid, to=ports)


@pytest.fixture
def members(tmp_path):
    assert [name for _, name in socket.if_nameindex()] == ["lo"], "use make bad-network"
    sh("ip link set lo up; nft add table ip lab")
    sh("nft 'add chain ip lab in { type filter hook input priority 0; }'")
    servers = cluster(Implementation.KVD, tmp_path, 3)
    for number, server in enumerate(servers, 2):
        server.options["listen-client-urls"] += f",http://127.0.0.{number}:2379"
    try:
        start_all(servers)
        yield servers
    finally:
        kill_all(servers)
        sh("nft delete table ip lab")


@pytest.fixture
def addresses(members, tmp_path):
    """Yield HAProxy's address, and a name that has the addresses of all members."""
    hosts = [f"127.0.0.{number}" for number in (2, 3, 4)]
    backends = "".join(f"    server m{host} {host}:2379\n" for host in hosts)
    (tmp_path / "cfg").write_text(HAPROXY + backends)
    (tmp_path / "hosts").write_text("".join(f"{host} kvd.test\n" for host in hosts))
    sh(f"mount --bind {tmp_path}/hosts /etc/hosts")
    with subprocess.Popen(["haproxy", "-f", tmp_path / "cfg"]) as haproxy:
        until(lambda: "127.0.0.9:2379" in sh("ss -Htln"))
        yield ["127.0.0.9:2379", "kvd.test:2379"]
        haproxy.kill()
    sh("umount /etc/hosts")


def use_every_recipe(client, other, pool):
    """Set up, yield for the fault, cause events, yield for one TTL, and check."""
    other.queue("claimed").put("item")
    other.barrier("barrier").block()
    busy = other.lock("busy")
    held = [
        client.lock("lock"),
        client.lease(TTL),
        client.election("election").campaign("ann"),
        client.queue("claimed").take(),
    ]
    registration = client.registry().register("own", "1", "h:1")
    config, instances = client.config("config", str), client.registry().instances("web")
    leaders = client.election("observed").observe()
    assert next(leaders) is None
    watch = client.watch("config/mode")
    waits = [
        pool.submit(wait)
        for wait in (
            lambda: client.lock("busy"),
            client.queue("queue").take,
            client.barrier("barrier").wait,
            client.double_barrier("double", 2).enter,
            client.topic("topic").subscribe().next,
            leaders.next,
            watch.next,
        )
    ]
    until(lambda: other.range(prefix("busy/")).count == 2)
    until(lambda: other.range(prefix("double/")).count == 1)
    yield
    other.barrier("barrier").release()
    busy.release()
    other.put("config/mode", "new")
    other.queue("queue").put("item")
    other.topic("topic").publish("news")
    other.registry().register("web", "1", "h:1")
    other.election("observed").campaign("bob")
    other.double_barrier("double", 2).enter(WAIT)
    yield
    print(f"{client}: {sum(wait.done() for wait in waits)} of {len(waits)} resumed")
    assert config.get("mode") == "new" or config.is_stale
    assert instances.now or instances.is_stale
    assert waits[-1].done() or watch.is_stale
    for wait in waits:
        wait.result(WAIT)
    until(lambda: config.get("mode") and instances.now)
    assert [item for item in held if not item.is_held] == []
    assert registration.is_registered
    assert client.counter("counter", retry_seconds=WAIT).add() == 1


@pytest.mark.parametrize("fault", [hang, forget_connections, take_quorum])
def test_every_recipe_survives_behind_one_address(members, addresses, fault):
    with ThreadPoolExecutor(14) as pool, ExitStack() as stack:
        runs = []
        for address in addresses:
            client, other = (
                stack.enter_context(sync.Client([url], namespace=address))
                for url in (address, members[1].url)
            )
            runs.append(use_every_recipe(client, other, pool))
            next(runs[-1])
        fault(members)
        expiry = time.monotonic() + TTL
        for run in runs:
            next(run)
        time.sleep(max(0, expiry - time.monotonic()))
        for run in runs:
            next(run, None)


def test_ten_thousand_concurrent_calls_complete_and_cost_no_lock(addresses):
    async def main():
        async with aio.Client(addresses[:1]) as client, client.lock("lock", ttl=10):
            puts = (client.put(f"k{number}", "v") for number in range(10_000))
            return await asyncio.gather(*puts)

    assert len(set(asyncio.run(main()))) == 10_000
