"""Choosing whether a process runs as a member or as a proxy."""

import errno
from random import Random

import attrs
import pytest
from twisted.application.service import Service
from twisted.internet.defer import Deferred

from kvd.config import Config
from kvd.errors import ConfigError
from kvd.server.role import MemberOrProxyService, ProcessRole, determine_role
from kvd.testing.disk import SimulatedDisk
from tests.unit.server.harness import Process, Reactor

CONFIG = Config(data_dir="/data")
PROXY = attrs.evolve(CONFIG, proxy="on")


def disk_with(*paths):
    disk = SimulatedDisk(Random(1))
    for path in paths:
        directory, _, name = path.rpartition("/")
        disk.make_directory(directory)
        if name:
            disk.create(path).close()
    return disk


MEMBER = "/data/member/identity"
KEPT = "/data/proxy/"


@pytest.mark.parametrize(
    ("paths", "config", "role", "note"),
    [
        ((), CONFIG, ProcessRole.MEMBER, ""),
        ((), PROXY, ProcessRole.PROXY, ""),
        ((), attrs.evolve(CONFIG, proxy="readonly"), ProcessRole.PROXY, ""),
        ((MEMBER,), CONFIG, ProcessRole.MEMBER, ""),
        (
            (MEMBER,),
            PROXY,
            ProcessRole.MEMBER,
            "proxy: on is ignored because /data contains a member's data",
        ),
        (
            (KEPT,),
            CONFIG,
            ProcessRole.PROXY,
            "/data contains a proxy's data; starting as a proxy",
        ),
        ((KEPT,), PROXY, ProcessRole.PROXY, ""),
        # A member that never bootstrapped leaves no identity, so it does not fix the
        # role.
        (
            ("/data/member/snap/", KEPT),
            CONFIG,
            ProcessRole.PROXY,
            "/data contains a proxy's data",
        ),
    ],
)
def test_existing_data_decides_between_member_and_proxy_regardless_of_the_option(
    paths, config, role, note
):
    found, output = determine_role(disk_with(*paths), config)
    assert found is role
    assert output.startswith(note) and bool(output) == bool(note)


def test_directory_with_member_and_proxy_data_is_rejected():
    with pytest.raises(ConfigError, match=r"/data: invalid datadir\. Both member and"):
        determine_role(disk_with(MEMBER, KEPT), CONFIG)


def test_unreadable_data_directory_is_reported():
    class Disk(SimulatedDisk):
        def exists(self, path):
            raise PermissionError(errno.EACCES, "Permission denied", path)

    with pytest.raises(ConfigError, match="data-dir /data: Permission denied"):
        determine_role(Disk(Random(1)), CONFIG)


class QuietProcess(Process):
    def prepare(self, *, sockets_per_client=1):
        self.output.append("prepare")


class FakeService(Service):
    """A stand-in for the member service or the proxy service."""

    def __init__(self, **given):
        self.given = given
        self.starts = 0

    def startService(self):
        self.starts += 1


class FakeMemberService(FakeService): ...


class FakeProxyService(FakeService): ...


def daemon(config, disk, *, member=FakeMemberService, proxy=FakeProxyService):
    process = QuietProcess()
    instance = MemberOrProxyService(
        reactor=Reactor(),
        config=config,
        process=process,
        disk=disk,
        warnings=["w"],
        source="s",
        create_member=member,
        proxy=proxy,
    )
    return instance, process


@pytest.mark.parametrize(
    ("config", "kind"), [(CONFIG, FakeMemberService), (PROXY, FakeProxyService)]
)
def test_choice_between_member_and_proxy_is_made_only_when_the_service_starts(
    config, kind
):
    instance, process = daemon(config, disk_with())
    assert instance.inner is None
    assert process.output == []
    instance.startService()
    inner = instance.inner
    assert type(inner) is kind
    assert inner.starts == 1
    assert inner.given["config"] is config
    assert inner.given["warnings"] == ("w",)
    assert inner.given["source"] == "s"


def test_warning_is_issued_when_existing_proxy_data_overrides_the_configured_role():
    instance, _ = daemon(CONFIG, disk_with(KEPT))
    instance.startService()
    assert type(instance.inner) is FakeProxyService
    assert instance.inner.given["warnings"] == (
        "w",
        "/data contains a proxy's data; starting as a proxy",
    )


def test_process_exits_if_the_data_directory_has_both_member_and_proxy_data():
    instance, process = daemon(CONFIG, disk_with(MEMBER, KEPT))
    instance.startService()
    instance._reactor.advance(0)
    assert process.output == ["prepare", 1]
    assert instance.inner is None


URLS = ("http://10.0.0.1:2380",)
DISCOVERED = attrs.evolve(CONFIG, discovery="http://d.example/T", initial_cluster=())


class SlowStoppingMember(FakeService):
    """A fake member service that finishes stopping when the test says so."""

    def stopService(self):
        super().stopService()
        self.stopping = Deferred()
        return self.stopping


class RecordingProxyService(FakeService):
    @property
    def find(self):
        return self.given["find"].__self__._config


def start_proxy_fallback():
    instance, process = daemon(DISCOVERED, disk_with(), member=SlowStoppingMember)
    instance.startService()
    member = instance.inner
    member.given["become_proxy"](URLS)
    return instance, member, process


def test_member_becomes_a_proxy_if_its_cluster_is_full():
    instance, member, process = start_proxy_fallback()
    assert instance.inner is member  # until it releases its ports and files
    member.stopping.callback(None)
    proxy = instance.inner
    assert type(proxy) is FakeProxyService
    assert proxy.given["peer_urls"] == URLS
    assert proxy.given["warnings"] == ()  # the member already logged them
    assert proxy.starts == 1
    assert list(instance) == [proxy]
    assert process.output == []


def test_stop_during_fallback_to_proxy_mode_waits_for_the_member_to_shut_down():
    instance, member, _ = start_proxy_fallback()
    stopped = []
    instance.stopService().addCallback(stopped.append)
    assert stopped == []
    member.stopping.callback(None)
    assert stopped == [None]
    assert instance.inner is member
    assert list(instance) == []


def test_stop_after_fallback_to_proxy_mode_stops_the_proxy():
    instance, member, _ = start_proxy_fallback()
    member.stopping.callback(None)
    stopped = []
    instance.stopService().addCallback(stopped.append)
    assert stopped == [None]
    assert not instance.inner.running


def test_exception_during_proxy_fallback_is_logged(logged_failures):
    instance, member, _ = start_proxy_fallback()
    instance._proxy = "nothing to call"
    member.stopping.callback(None)
    (failure,) = logged_failures
    assert failure.check(TypeError)
    logged_failures.clear()


def test_proxy_uses_discovery_to_find_the_members():
    instance, _ = daemon(
        attrs.evolve(DISCOVERED, proxy="on"), disk_with(), proxy=RecordingProxyService
    )
    instance.startService()
    assert instance.inner.given["peer_urls"] == ()
    assert instance.inner.find is instance.config
