"""
A host that interrupts each stage of a start, and checks that nothing is left behind.

It runs as a process of its own, so that all threads and descriptors are the member's.
Like many scripts, it never begins logging. Its arguments are a role and three URLs.
"""

import gc
import os
import sys
import threading
import weakref
from contextlib import suppress
from itertools import count
from pathlib import Path

from twisted.internet.protocol import Factory
from twisted.internet.task import deferLater, react

from kvd.api import Config, Embedded, KvdError, KvdService, ProxyService
from kvd.embedding import v3_client
from kvd.errors import ConfigError
from tests.support.polling import WAIT_TIMEOUT_SECONDS

FAULTS = ("fail before", "fail after", "stop")


def create(reactor, on_exit):
    role, client, peer, metrics = sys.argv[1:]
    options = {"listen_client_urls": client, "listen_metrics_urls": metrics}
    if role == "proxy":
        config = Config(proxy="on", **options)
        return ProxyService(
            reactor=reactor, config=config, peer_urls=peer, process=Embedded(on_exit)
        )
    Path("secret").write_text("0123456789abcdef" * 2)
    Path("archive").mkdir(exist_ok=True)
    secure = client.replace("http:", "https:")
    config = Config(
        **options | {"listen_client_urls": secure},
        advertise_client_urls=secure,
        auto_tls=True,
        listen_peer_urls=peer,
        initial_advertise_peer_urls=peer,
        audit_log="audit.log",
        backup_url=Path("archive").absolute().as_uri(),
        root_password_file="secret",
        bcrypt_cost=4,
        snapshot_count=5,
        autopilot=True,
        autopilot_peers=peer,
        autopilot_secret_file="secret",
        cluster_size=1,
    )
    return KvdService(reactor=reactor, config=config, process=Embedded(on_exit))


def resources(reactor):
    """Return what the process holds. Ports and file locks are descriptors."""
    descriptors = []
    for name in os.listdir("/proc/self/fd"):
        with suppress(FileNotFoundError):  # Another thread may close it at any time.
            descriptors.append(os.readlink(f"/proc/self/fd/{name}"))
    shutdown = reactor._eventTriggers["shutdown"]
    return {
        "descriptors": sorted(descriptors),
        "threads": [thread.name for thread in threading.enumerate()],
        "readers": len(reactor.getReaders()),
        "triggers": len(shutdown.before + shutdown.during + shutdown.after),
    }


def plant(member, stage, fault):
    """Interrupt the start of one service. Return a list that receives its name."""
    services, names = member._create_services(), []

    def interrupt(start):
        if fault == "fail before":
            raise ConfigError("planted")
        started = start()
        if fault == "stop":
            member.stopService()
            return started
        if started is not None:
            started.addErrback(lambda _: None)
        raise ConfigError("planted")

    def with_fault():
        for number, service in enumerate(services):
            if number == stage:
                names.append(service.name or type(service).__name__)
                service.startService = lambda s=service.startService: interrupt(s)
            yield service

    member._create_services = with_fault
    return names


async def run(reactor, stage, fault):
    """Run a member. Return the interrupted service's name, and a weak reference."""
    statuses = []
    member = create(reactor, statuses.append)
    names = plant(member, stage, fault)
    member.startService()
    with suppress(KvdError):
        await member.serving
        if isinstance(member, KvdService):
            await v3_client(member).put("/a", "1")
    await deferLater(reactor, 0)
    await member.stopService()
    expected = ["cannot start: planted"] if names and fault != "stop" else []
    assert [status.reason for status in statuses] == expected, statuses
    return "".join(names), weakref.ref(member)


async def main(reactor):
    # With its first port, Twisted reserves a descriptor for the life of the process.
    await reactor.listenTCP(0, Factory(), interface="127.0.0.1").stopListening()
    gc.disable()  # It would close what a member has left open, at an arbitrary time.
    before, members = resources(reactor), []
    for stage in count(-1):  # The first start creates the data that later ones recover.
        for fault in FAULTS:
            name, member = await run(reactor, stage, fault)
            members.append(member)
            await deferLater(reactor, 0)
            assert not reactor.getDelayedCalls(), (
                name,
                fault,
                reactor.getDelayedCalls(),
            )
            # The stop does not wait for the backup's threads, which may be hung.
            deadline = reactor.seconds() + WAIT_TIMEOUT_SECONDS
            while (after := resources(reactor)) != before:
                assert reactor.seconds() < deadline, (name, fault, before, after)
                await deferLater(reactor, 0.01)
            if not name:
                break
        if name:
            sys.stdout.write(f"{name}\n")
        elif stage >= 0:
            break
    gc.collect()
    assert not any(member() for member in members), [member() for member in members]


if __name__ == "__main__":
    react(main)
