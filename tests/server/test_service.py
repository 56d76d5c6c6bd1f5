"""The member service, with a fake reactor, disk and worker thread."""

from __future__ import annotations

import errno
import itertools
from functools import partial
from random import Random

import attrs
import pytest
from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.error import CannotListenError, ConnectionDone
from twisted.internet.testing import MemoryReactorClock, StringTransport
from twisted.logger import globalLogPublisher
from twisted.python.failure import Failure

from kvd.base.histogram import Histogram
from kvd.base.process.descriptors import ConnectionLimits
from kvd.base.process.systemd import EXIT_NO_RESTART
from kvd.config import Config, TokenSigning
from kvd.errors import (
    MISSING_DATA_ADVICE,
    DataLost,
    EntriesLost,
    InvariantViolated,
    PeerError,
    RequestError,
    StorageError,
)
from kvd.frontend.admin.versions import SERVER_VERSION
from kvd.raft.codec import encode_message
from kvd.raft.messages import AppendEntries, Entry, EntryKind, Heartbeat
from kvd.replica.apply.request import (
    Request,
    RequestId,
    encode_request,
    peek_request_id,
)
from kvd.replica.storage.data_dir import Identity
from kvd.replica.storage.directory_identity import (
    DIRECTORY_IDENTITY_BYTES_MAX,
    DirectoryIdentity,
    decode_directory_identity,
    encode_directory_identity,
)
from kvd.replica.transport.settings import PeerSettings
from kvd.server.bootstrap.directories import describe_storage_error
from kvd.server.bootstrap.identity import identity_of, initial_member_records
from kvd.server.components import node_settings
from kvd.server.options.table import BY_NAME
from kvd.server.service import KvdService
from kvd.store.membership.cluster_info import ClusterInfo
from kvd.store.membership.directory_ids import InitialMembers
from kvd.store.membership.feature_level import NEWEST
from kvd.store.membership.machine import ClusterMachine
from kvd.store.membership.members import MemberRecord
from kvd.store.v2.commands import Command, Op, encode_command
from kvd.testing.disk import SimulatedDisk
from tests.client_port import FakeImports

CONFIG = Config(
    data_dir="/data",
    listen_client_urls=("http://127.0.0.1:2379",),
    listen_peer_urls=("http://127.0.0.1:2380", "http://[::1]:2380"),
)
THREE = attrs.evolve(
    CONFIG,
    initial_cluster=(
        ("default", ("http://localhost:2380",)),
        ("second", ("http://10.0.0.2:2380",)),
        ("third", ("http://third.example:2380",)),
    ),
)


class Port:
    """A fake listening port."""

    def __init__(self, host, port, factory):
        self.where = (host, port)
        self.factory = factory
        self.reading = True
        self.closed = False

    def startReading(self):
        self.reading = True

    def stopReading(self):
        self.reading = False

    def stopListening(self):
        self.closed = True
        self.factory.doStop()
        return succeed(None)


class Reactor(MemoryReactorClock):
    """A fake reactor whose ports can be marked as in use, or paused."""

    def __init__(self):
        super().__init__()
        self.taken = set()
        self.ports = {}

    def callFromThread(self, do):
        raise AssertionError("no test here has a second thread")

    def listenTCP(self, port, factory, backlog=50, interface=""):
        if port in self.taken:
            problem = OSError(errno.EADDRINUSE, "Address already in use")
            raise CannotListenError(interface, port, problem)
        factory.doStart()
        opened = self.ports[interface, port] = Port(interface, port, factory)
        return opened


class Worker:
    """A fake worker thread that runs each job in the next reactor iteration."""

    def __init__(self, clock):
        self.clock = clock
        self.stopped = False
        self.held = False
        self.hold_when = lambda: False
        self.jobs = []

    def call(self, job):
        done = Deferred()
        self.call_with_callback(done.callback, job)
        return done

    def call_with_callback(self, told, job):
        self.jobs.append((job, told))
        self.clock.callLater(0, self._next)

    def _next(self):
        if self.held:
            return
        job, reported = self.jobs.pop(0)
        try:
            result = job()
            self.held = self.hold_when()
        except BaseException as error:
            reported(Failure(error))
        else:
            reported(result)

    def release(self):
        self.held = False
        for _ in list(self.jobs):
            self._next()

    def stop(self):
        self.stopped = True
        done = Deferred()
        self.clock.callLater(0, done.callback, None)
        return done


class Process:
    """A process that records the service's calls."""

    gc_pauses = (Histogram((1.0,)),)
    turns = None

    def __init__(self, room=None):
        self.said = []
        self.room = room

    def set_log_level(self, level):
        self.said.append(level)
        return True

    def prepare(self, *, sockets_each=1):
        self.said.append("prepare")
        return self.room

    def on_hangup(self, callback):
        self.hangup = callback

    def recovered(self):
        self.said.append("recovered")

    def freed(self):
        self.said.append("freed")

    def waiting(self, what):
        """Do nothing, since tests check the server log instead."""

    def serving(self):
        self.said.append("serving")

    def end(self, status):
        self.said.append(status)


class MemberHarness:
    """A fake machine on which a member can be started and restarted."""

    def __init__(self, config=CONFIG):
        self.config = config
        self.disk = SimulatedDisk(Random(1))
        self.reactor = Reactor()
        self.lines = []

    def start(self, config=None, *, reactor=None, room=None, **others):
        self.reactor = reactor or Reactor()
        self.process = Process(room)
        self.worker = Worker(self.reactor)
        self.service = KvdService(
            reactor=self.reactor,
            config=config or self.config,
            process=self.process,
            disk=self.disk,
            worker=self.worker,
            **others,
        )
        self.service._late_imports = FakeImports(()).late_imports
        self.service.startService()
        return self.service

    def run(self, seconds=3.0):
        for _ in range(int(seconds / 0.01)):
            self.reactor.advance(0.01)

    def run_next_call(self):
        """Run only the next scheduled call, unlike ``advance``, which runs all."""
        clock = self.reactor
        clock.rightNow = max(clock.rightNow, clock.calls[0].getTime())
        call = clock.calls.pop(0)
        call.called = 1
        call.func(*call.args, **call.kw)

    def stop(self):
        ended = []
        self.service.stopService().addCallback(ended.append)
        for _ in range(300):
            if ended:
                return
            self.reactor.advance(0.05)
        pytest.fail("the service does not stop")

    def ask(self, request, port=2379):
        port = self.reactor.ports["127.0.0.1", port]
        assert port.reading
        protocol = port.factory.buildProtocol(None)
        transport = Transport(protocol, self.reactor)
        protocol.makeConnection(transport)
        protocol.dataReceived(request)
        self.run(0.2)
        return transport.value()

    def line(self, *, level, text):
        skip_bootstrap_agreement = [
            line for line in self.lines if line[0] == level and text in line[1]
        ]
        assert len(skip_bootstrap_agreement) == 1, (text, self.lines)
        return skip_bootstrap_agreement[0][1]


class Transport(StringTransport):
    """A fake transport that reports its closing in a later reactor iteration."""

    def __init__(self, protocol, clock):
        super().__init__()
        self._protocol = protocol
        self._clock = clock

    def loseConnection(self):
        if not self.disconnecting:
            self.disconnecting = True
            gone = Failure(ConnectionDone())
            self._clock.callLater(0, self._protocol.connectionLost, gone)

    abortConnection = loseConnection


@pytest.fixture
def house():
    instance = MemberHarness()

    def observe(event):
        if str(event.get("log_namespace", "")).startswith(
            ("kvd.server.service", "kvd.server.bootstrap.start")
        ):
            text = event["log_format"].format(**event)
            instance.lines.append((event["log_level"].name, text))

    globalLogPublisher.addObserver(observe)
    yield instance
    globalLogPublisher.removeObserver(observe)


PUT = (
    b"PUT /v2/keys/a HTTP/1.1\r\nHost: x\r\nContent-Length: 7\r\n"
    b"Content-Type: application/x-www-form-urlencoded\r\n\r\nvalue=1"
)
GET = b"GET /v2/keys/a HTTP/1.1\r\nHost: x\r\n\r\n"


def test_process_is_notified_when_a_snapshot_compacts_the_log(house):
    house.start(attrs.evolve(CONFIG, snapshot_count=20))
    house.run()
    assert "freed" not in house.process.said
    for _ in range(20):
        house.ask(PUT)
    assert house.process.said.count("freed") == 1


def test_stop_interrupts_wal_recovery(house, monkeypatch):
    house.start()
    house.run()
    house.ask(PUT)
    house.stop()
    house.lines.clear()
    monkeypatch.setattr("kvd.replica.storage.replay.PROGRESS_BYTES", 1)
    house.start()
    house.worker.hold_when = lambda: True
    house.run(0.1)
    stopped = []
    house.service.stopService().addCallback(stopped.append)
    house.worker.hold_when = lambda: False
    house.worker.release()
    house.run(0.1)
    assert stopped == [None]
    house.line(level="info", text="MiB of the WAL, up to index")  # logged exactly once
    assert not any("recovered" in text for _, text in house.lines)
    assert house.process.said == ["prepare"]
    assert house.disk.locked == set()


def test_unset_system_clock_causes_a_warning(house, monkeypatch):
    monkeypatch.setattr("time.time_ns", lambda: 5 * 10**9)
    house.start()
    house.line(level="warn", text="the system clock is set to 1970-01-01; keys")
    house.stop()
    house.lines.clear()
    monkeypatch.undo()
    house.start()
    assert not any("the system clock is set to" in text for _, text in house.lines)
    house.stop()


def test_client_connections_are_limited_by_process_capacity(house):
    house.start(room=ConnectionLimits(clients=1, handshakes=1))
    house.run()
    assert b"HTTP/1.1 404" in house.ask(GET)  # this connection stays open
    assert b"too many connections" in house.ask(GET)
    house.stop()


def test_new_member_bootstraps_its_cluster_and_serves(house):
    service = house.start(warnings=["option x is odd"], source="kvd.yml")
    served = []
    service.serving.addCallback(served.append)
    house.run()
    assert served == [None]
    assert house.process.said == ["prepare", "recovered", "serving"]
    assert house.line(level="warn", text="odd") == "option x is odd"
    house.line(level="info", text="configuration from kvd.yml")
    house.line(level="info", text="using data directory /data")
    house.line(
        level="info",
        text="listening for peers on http://127.0.0.1:2380,http://[::1]:2380",
    )
    house.line(level="info", text="clients on http://127.0.0.1:2379")
    house.line(
        level="info", text="starting member default (ID 8e9e05c52164694d) of cluster"
    )
    house.line(
        level="info", text="bootstrapping a new cluster; initial members: default"
    )
    assert not any("recovered from disk in" in text for _, text in house.lines)
    house.line(level="info", text="ready to serve")
    assert b"201 Created" in house.ask(PUT)
    house.stop()


def test_unauthenticated_public_peer_port_causes_a_warning(house):
    house.start()
    house.run(0.1)
    assert not any("certificates are not required" in text for _, text in house.lines)
    house.stop()
    urls = ("http://127.0.0.1:1", "http://0.0.0.0:2380")
    house.start(attrs.evolve(CONFIG, listen_peer_urls=urls))
    house.run(0.1)
    house.line(
        level="warn",
        text="certificates are not required on http://0.0.0.0:2380, so anyone",
    )
    house.stop()


def test_failed_component_creation_releases_ports_and_locks(house):
    signing = TokenSigning(method="RS256", private_key="/missing")
    house.start(attrs.evolve(CONFIG, auth_token=signing))
    house.run()
    house.line(level="critical", text="cannot start: auth-token")
    house.stop()
    assert house.disk.locked == set()
    assert all(port.closed for port in house.reactor.ports.values())
    house.start()
    house.run()
    assert b"201 Created" in house.ask(PUT)
    house.stop()


def test_restart_recovers_the_data(house):
    house.start()
    house.run()
    house.line(level="info", text="configuration from the embedding application")
    house.ask(PUT)
    house.stop()
    assert house.lines[-1] == ("info", "stopped")
    house.lines.clear()
    # The initial-* options are ignored from now on.
    house.start(attrs.evolve(THREE, name="other", initial_cluster_token="other"))
    house.run()
    assert not any("new cluster" in text for _, text in house.lines)
    house.line(level="info", text="recovered from disk in 0.0 s: ")
    house.line(
        level="info", text="starting member other (ID 8e9e05c52164694d) of cluster"
    )
    assert b'"value":"1"' in house.ask(GET)
    house.stop()


def test_restart_recovers_from_the_snapshot(house):
    config = attrs.evolve(CONFIG, snapshot_count=3, snapshot_catchup_entries=1)
    house.start(config)
    house.run()
    for _ in range(5):
        house.ask(PUT)
    house.stop()
    house.lines.clear()
    house.start(config)
    house.run()
    house.line(level="info", text="snapshot at index")
    assert b'"value":"1"' in house.ask(GET)
    house.stop()


def test_restart_applies_the_log_in_small_batches(house):
    house.start()
    house.run()
    head, _ = PUT.split(b"\r\n\r\n")
    value = b"value=" + b"x" * 30_000
    put = head.replace(b": 7", b": %d" % len(value)) + b"\r\n\r\n" + value
    for _ in range(60):
        assert b"\r\n\r\n" in house.ask(put)
    house.stop()
    service = house.start()
    applied = [0]
    while applied[-1] < 60:
        assert house.process.said == ["prepare"], house.lines
        if service._components is not None:
            applied.append(service._components.node.applied_index)
        house.run_next_call()
    slices = [now - before for before, now in itertools.pairwise(applied)]
    assert max(slices) <= 8 * 3
    house.stop()


def test_corrupt_newest_snapshot_loses_no_data(house):
    """The WAL is always kept back to the second-newest snapshot, across restarts."""
    config = attrs.evolve(
        CONFIG,
        snapshot_count=3,
        snapshot_catchup_entries=0,
        segment_bytes=600,
        max_wals=1,
        max_snapshots=2,
    )
    directory = "/data/member/snap"
    chance = Random(3)
    number = 0
    for _ in range(6):
        house.start(config)
        house.run(2.0)
        if number:
            assert b'"value":"%d"' % number in house.ask(GET)
        for _ in range(chance.randint(1, 20)):
            number += 1
            put = PUT.replace(b": 7", b": %d" % len(b"value=%d" % number))
            put = put.removesuffix(b"value=1") + b"value=%d" % number
            assert b'"value":"%d"' % number in house.ask(put)
        if chance.random() < 0.5:
            house.stop()
        else:
            house.disk.power_cut()
        name = [name for name in house.disk.list(directory) if name.endswith(".snap")][
            -1
        ]
        path = f"{directory}/{name}"
        house.disk.truncate(path, chance.randrange(house.disk.size(path)))
    assert house.disk.list("/data/member/wal")[0] > "0000000000000010"
    assert any("and skipping it" in line for _, line in house.lines)


def test_request_ids_are_unique_across_restarts(house, monkeypatch):
    """The wall clock is frozen here. In practice it may even be set back."""
    monkeypatch.setattr(
        "kvd.server.service.time.time_ns", lambda: 1_700_000_000 * 10**9
    )
    for _ in range(3):
        service = house.start()
        house.run()
        house.ask(PUT)
        house.stop()
    entries = service._opened.recovered.entries
    ids = [
        peek_request_id(entry.data)
        for entry in entries
        if entry.kind is EntryKind.NORMAL
    ]
    assert len(ids) > 4
    assert len(set(ids)) == len(ids)


def test_largest_request_fits_into_a_peer_message():
    """A larger entry could never be replicated, and would block the Raft log."""
    longest = BY_NAME["request-bytes-max"].kind.maximum
    settings = node_settings(
        Config(request_bytes_max=longest),
        Identity(member_id=1, cluster_id=2),
        folder_id=3,
    )
    body = bytes(settings.request_bytes_max)
    data = encode_request(Request("x" * 255, RequestId(1, 1), 0, body))
    entry = Entry(1 << 62, 1 << 62, EntryKind.NORMAL, data)
    append = AppendEntries(1, 2, 1 << 62, 0, 0, (entry,), 1 << 62)
    assert len(encode_message(append)) <= PeerSettings().message_bytes_max


def test_a_huge_snapshot_count_does_not_let_the_log_grow_without_bound():
    config = Config(snapshot_count=BY_NAME["snapshot-count"].kind.maximum)
    settings = node_settings(config, Identity(member_id=1, cluster_id=2), folder_id=3)
    assert settings.snapshot_log_bytes == 256 << 20


@pytest.mark.parametrize("strict", [True, False])
def test_strict_reconfig_check_is_passed_to_raft(house, strict):
    service = house.start(attrs.evolve(CONFIG, strict_reconfig_check=strict))
    house.run()
    config = service._components.node._raft.config
    assert config.strict_reconfig is strict
    house.stop()


class FakeAgreement:
    """A fake ``BootstrapAgreement`` with a fixed result."""

    def __init__(self, answer):
        self.answer = answer

    def __call__(self, **_asked):
        return self

    async def agree(self):
        return await self.answer


def skip_bootstrap_agreement(monkeypatch, answer=None):
    """Make the bootstrap agreement succeed, although no peer is reachable afterward."""
    answer = answer or succeed(InitialMembers({1: 0xF1, 2: 0xF2, 3: 0xF3}, NEWEST))
    monkeypatch.setattr(
        "kvd.server.bootstrap.start.BootstrapAgreement", FakeAgreement(answer)
    )


PAGE = b"GET /ui/ HTTP/1.1\r\nHost: x\r\n\r\n"
METRICS = b"GET /metrics HTTP/1.1\r\nHost: x\r\n\r\n"
READY = b"GET /readyz HTTP/1.1\r\nHost: x\r\n\r\n"
LOG = b"PUT /config/local/log HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n%b"


def test_metrics_port_serves_metrics_and_probes_without_a_leader(house, monkeypatch):
    skip_bootstrap_agreement(monkeypatch)
    urls = ("http://127.0.0.1:9379",)
    house.start(attrs.evolve(THREE, listen_metrics_urls=urls))
    house.run(5.0)
    house.line(
        level="info", text="serving metrics and health checks on http://127.0.0.1:9379"
    )
    page = house.ask(METRICS, 9379)
    assert b"\netcd_server_has_leader 0.0\n" in page
    assert page.count(b"\netcd_network_active_peers{") == 2
    assert b"etcd_cluster_version{" not in page
    unready = house.ask(READY, 9379)
    assert unready.startswith(b"HTTP/1.1 503 ")
    assert b"[-]published failed" in unready
    assert house.ask(METRICS) == b""
    port = house.reactor.ports["127.0.0.1", 9379]
    house.stop()
    assert port.closed


def test_web_ui_is_served_without_a_leader(house, monkeypatch):
    skip_bootstrap_agreement(monkeypatch)
    house.start(THREE)
    house.run(5.0)
    assert house.ask(PAGE).startswith(b"HTTP/1.1 200 OK\r\n")
    assert house.ask(GET) == b""


def test_disabled_web_ui_returns_404(house):
    service = house.start(attrs.evolve(CONFIG, ui="off"))
    house.run()
    assert house.ask(PAGE).startswith(b"HTTP/1.1 404 Not Found\r\n")
    assert service._components.page is None


def test_metrics_port_in_use_is_reported(house):
    reactor = Reactor()
    reactor.taken = {9379}
    urls = ("http://127.0.0.1:9379",)
    house.start(attrs.evolve(CONFIG, listen_metrics_urls=urls), reactor=reactor)
    house.run(0.1)
    text = "cannot start: listen-metrics-urls: cannot listen on http://127.0.0.1:9379:"
    house.line(level="critical", text=text)
    house.stop()


def test_metrics_reflect_the_served_requests(house):
    service = house.start(attrs.evolve(CONFIG, snapshot_count=3))
    house.run()
    for _ in range(5):
        house.ask(PUT)
    house.ask(GET)
    house.ask(b"GET /v2/keys/no?recursive=true HTTP/1.1\r\nHost: x\r\n\r\n")
    house.run(1.0)
    page = house.ask(METRICS).decode()
    minor = SERVER_VERSION.rpartition(".")[0]
    for line in (
        "etcd_server_is_leader 1.0",
        'etcd_server_id{server_id="8e9e05c52164694d"} 1.0',
        f'etcd_cluster_version{{cluster_version="{minor}"}} 1.0',
        'etcd_http_received_total{method="PUT"} 5.0',
        'etcd_http_failed_total{code="404",method="GET"} 1.0',
        'etcd_http_successful_duration_seconds_count{method="GET"} 1.0',
        'etcd_debugging_store_reads_total{action="getRecursive"} 1.0',
        'etcd_debugging_store_writes_total{action="set"} 7.0',
        'kvd_gc_pause_seconds_count{generation="0"} 0.0',
        "kvd_connections 8.0",
    ):
        assert line in page.split("\n"), line
    newest = service._components.node.snapshots.newest
    assert f"kvd_snapshot_index {newest.index}.0\n" in page
    assert "kvd_snapshot_age_seconds 1." in page
    house.stop()


def test_log_level_request_changes_the_process_log_level(house):
    house.start()
    house.run()
    for body in (b'{"Level":"loud"}', b'{"Level":"W"}'):
        said = house.ask(LOG % (len(body), body))
    assert said.startswith(b"HTTP/1.1 204 ")
    assert house.process.said == ["prepare", "recovered", "serving", "warn"]
    house.stop()


def test_clients_wait_until_there_is_a_leader(house, monkeypatch):
    skip_bootstrap_agreement(monkeypatch)
    house.start(THREE)
    house.run(5.0)
    house.line(level="info", text="initial members: default, second, third")
    assert house.ask(GET) == b""
    assert "recovered" not in house.process.said
    assert not house.service.serving.called
    house.stop()


def test_stop_closes_the_ports_and_unlocks_the_data_directory(house):
    house.start()
    house.run()
    ports = list(house.reactor.ports.values())
    assert [port.where for port in ports] == [
        ("127.0.0.1", 2380),
        ("::1", 2380),
        ("127.0.0.1", 2379),
    ]
    house.stop()
    assert all(port.closed for port in ports)
    assert house.worker.stopped
    assert house.reactor.getDelayedCalls() == []
    house.disk.lock("/data/lock").release()


def test_audit_log_records_writes_and_reopens_on_sighup(house, monkeypatch, tmp_path):
    def worker(reactor, **_):
        return Worker(reactor)

    monkeypatch.setattr("kvd.server.service.ThreadWorker", worker)
    file = tmp_path / "audit.log"
    house.start(attrs.evolve(CONFIG, audit_log=str(file)))
    house.run()
    house.ask(PUT)
    assert b'"key":"/a","index":' in file.read_bytes()
    file.unlink()
    house.process.hangup()
    metrics = house.ask(b"GET /metrics HTTP/1.1\r\nHost: x\r\n\r\n")
    assert b"\nkvd_audit_lines_lost_total 0.0\n" in metrics
    house.ask(PUT.replace(b"PUT", b"DELETE"))
    house.stop()
    assert b'"deleted":["/a"],"index":' in file.read_bytes()


def test_unwritable_audit_log_fails_startup(house):
    house.start(attrs.evolve(CONFIG, audit_log="/"))
    house.run(0.1)
    house.line(level="critical", text="cannot start: audit-log: cannot write to /")
    house.stop()


def test_ports_in_use_are_all_reported_before_any_file_is_created(house):
    reactor = Reactor()
    reactor.taken = {2379, 2380}
    house.start(reactor=reactor)
    house.run(0.1)
    assert house.process.said == ["prepare", 1]
    assert [text for level, text in house.lines if level == "critical"] == [
        (
            f"cannot start: {option}: cannot listen on {url}: Address already in use; use "
            "an address of this machine and a free port"
        )
        for option, url in (
            ("listen-peer-urls", "http://127.0.0.1:2380"),
            ("listen-peer-urls", "http://[::1]:2380"),
            ("listen-client-urls", "http://127.0.0.1:2379"),
        )
    ]
    house.stop()
    assert not house.disk.exists("/data")


def test_locked_data_directory_is_reported(house):
    house.disk.make_directory("/data")
    taken = house.disk.lock("/data/lock")
    house.start()
    house.run(0.1)
    assert house.process.said == ["prepare", 1]
    text = "cannot start: data-dir: /data/lock: the directory is in use by another kvd"
    house.line(level="critical", text=text)
    house.stop()
    taken.release()


def denied_error(path):
    return StorageError("denied", path=path)


@pytest.mark.parametrize(
    ("wal_dir", "error", "line"),
    [
        ("", denied_error("/here/data"), "data-dir: /here/data: denied"),
        ("", denied_error("/here/data/lock"), "data-dir: /here/data/lock: denied"),
        ("data/log", denied_error("/here/data"), "data-dir: /here/data: denied"),
        (
            "data/log",
            denied_error("/here/data/log/a"),
            "wal-dir: /here/data/log/a: denied",
        ),
        ("log", denied_error("/here/log"), "wal-dir: /here/log: denied"),
        ("log", denied_error("/here/data/a"), "data-dir: /here/data/a: denied"),
        (
            "",
            StorageError("x", path="/here/data/a", offset=7),
            "data-dir: /here/data/a at offset 7: x",
        ),
        # A parent directory, a sibling directory, or no path at all.
        ("", denied_error("/here"), "data-dir /here/data: /here: denied"),
        ("log", denied_error("/"), "data-dir /here/data: /: denied"),
        ("/log/of/a", denied_error("/log"), "wal-dir /log/of/a: /log: denied"),
        ("", denied_error("/here/data2"), "data-dir /here/data: /here/data2: denied"),
        ("log", StorageError("full"), "data-dir /here/data: full"),
        ("log", DataLost("no"), "data-dir /here/data: no"),
    ],
)
def test_storage_error_names_the_option_and_absolute_path_once(
    monkeypatch, wal_dir, error, line
):
    monkeypatch.setattr("os.getcwd", lambda: "/here")
    assert (
        describe_storage_error(Config(data_dir="data", wal_dir=wal_dir), error) == line
    )


def test_permission_error_on_the_data_directory_is_reported(house):
    def make_folder(path):
        raise PermissionError(errno.EACCES, "Permission denied", path)

    house.disk.make_directory = make_folder
    house.start(attrs.evolve(CONFIG, wal_dir="/log"))
    house.run(0.1)
    assert house.process.said == ["prepare", 1]
    text = house.line(level="critical", text="Permission denied")
    assert text == (
        "cannot start: data-dir: /data: Permission denied; it must be owned by the "
        "user that kvd runs as (use chown -R)"
    )
    house.stop()


def test_missing_wal_fails_startup_with_replacement_advice(house):
    house.start()
    house.run()
    house.stop()
    segment, _seal = house.disk.list("/data/member/wal")
    house.disk.remove(f"/data/member/wal/{segment}")
    house.start()
    house.run(0.1)
    line = house.line(level="critical", text="cannot start: data-dir: /data/member/wal")
    assert (
        "the WAL is missing; leave the data directory unchanged and replace this member"
        in line
    )
    house.stop()


def test_member_missing_from_initial_cluster_does_not_start(house):
    house.start(attrs.evolve(CONFIG, name="stranger"))
    house.run(0.1)
    assert house.process.said == ["prepare", 1]
    house.line(level="critical", text='couldn\'t find local name "stranger"')
    house.stop()
    assert not house.disk.exists("/data/member/identity")


def test_member_that_lost_its_data_does_not_bootstrap_again(house, monkeypatch):
    # The member has forgotten its votes and the entries that it acknowledged.
    skip_bootstrap_agreement(
        monkeypatch, fail(DataLost("member 1 has already been bootstrapped"))
    )
    house.start(THREE)
    house.run(0.1)
    assert house.process.said == ["prepare", 1]
    text = "data-dir /data: member 1 has already been bootstrapped"
    house.line(level="critical", text=text)
    house.stop()
    assert not house.disk.exists("/data/member/identity")


def test_empty_directory_gets_a_new_id_at_each_start(house):
    """The directory may come from an image of a machine on which kvd once ran."""
    ids = []
    for _ in range(2):
        house.start(THREE)
        house.run(0.1)
        house.stop()
        content = house.disk.read(
            "/data/member/folder", 0, DIRECTORY_IDENTITY_BYTES_MAX
        )
        assert not decode_directory_identity(content).initial_members.directory_ids
        ids.append(decode_directory_identity(content).directory_id)
    assert ids[0] != ids[1]


def test_directory_keeps_its_id_if_peers_may_rely_on_it(house):
    own = initial_member_records(THREE)[0].member_id
    known = DirectoryIdentity(
        0xF1, InitialMembers({own: 0xF1, 2: 0xF2, 3: 0xF3}, NEWEST)
    )
    for directory, is_kept in (
        (known, True),
        (attrs.evolve(known, directory_id=0xF2), False),  # copied from another member
    ):
        house.disk = SimulatedDisk(Random(1))
        house.start(THREE)
        house.run(0.1)
        house.stop()
        house.disk.remove("/data/member/folder")
        house.disk.create("/data/member/folder").append(
            encode_directory_identity(directory)
        )
        house.start(THREE)
        house.run(0.1)
        house.stop()
        content = house.disk.read(
            "/data/member/folder", 0, DIRECTORY_IDENTITY_BYTES_MAX
        )
        assert (decode_directory_identity(content) == directory) is is_kept


def test_stop_cancels_bootstrap_and_creates_no_identity(house):
    house.start(THREE)
    house.run(0.1)
    house.line(level="info", text="checking with the other initial members")
    ports = [house.reactor.ports[where, 2380] for where in ("127.0.0.1", "::1")]
    assert all(port.reading for port in ports)  # bootstrap queries are served
    house.stop()
    assert house.process.said == ["prepare"]
    assert not any(level == "critical" for level, _ in house.lines)
    assert not house.disk.exists("/data/member/identity")


def test_interrupted_bootstrap_is_repeated(house):
    house.start()
    house.worker.hold_when = lambda: house.disk.exists("/data/member/identity")
    house.run(0.1)
    assert not any("new cluster" in text for _, text in house.lines)
    house.disk.process_exit()  # crash before the first entries are written
    house.lines.clear()
    house.start()
    house.run()
    house.line(
        level="info", text="bootstrapping a new cluster; initial members: default"
    )
    house.line(level="info", text="ready to serve")
    house.stop()


def test_interrupted_bootstrap_rejects_a_changed_cluster_token(house):
    house.start()
    house.worker.hold_when = lambda: house.disk.exists("/data/member/identity")
    house.run(0.1)
    assert not any("new cluster" in text for _, text in house.lines)
    house.disk.process_exit()
    house.start(attrs.evolve(CONFIG, initial_cluster_token="another"))
    house.run()
    house.line(level="critical", text="initial-cluster: the value has changed")
    assert house.process.said == ["prepare", 1]
    house.stop()


def test_the_event_history_survives_restarts_from_a_snapshot(house):
    """The history has 5,000 events, and its limit changes between restarts."""
    larger = attrs.evolve(
        CONFIG, event_history=5000, snapshot_count=1500, snapshot_catchup_entries=0
    )
    house.start(larger)
    house.run()
    for _ in range(50):
        for number in range(100):
            body = encode_command(Command(Op.SET, "/k", str(number)))
            house.service._components.node.propose("v2", body)
        house.run(0.1)

    def first_event(since):
        watched = house.service._components.v2.watch(
            "/", recursive=True, stream=False, since=since, callback=house.lines.append
        )
        return watched.event.node.modified_index

    index = house.service._components.v2.index
    first = index - 4999
    assert first_event(first) == first
    house.stop()
    # Each start adds an event. The snapshot also contains some older events.
    for size, oldest in ((5000, first + 1), (10_000, first), (2000, index - 1996)):
        house.lines.clear()
        house.start(attrs.evolve(larger, event_history=size))
        house.run()
        house.line(
            level="info", text="recovered from disk in 0.0 s: snapshot at index 4"
        )
        assert first_event(oldest) == oldest
        if size <= 5000:
            with pytest.raises(RequestError, match="cleared"):
                first_event(oldest - 1)
        house.stop()


def fake_member_query(*answers):
    """Return a fake member query with these results. Later queries fail."""
    left = list(answers)

    async def ask_members(*args, **options):
        return await (left.pop(0) if left else fail(PeerError("nobody")))

    return ask_members


EXISTING = attrs.evolve(THREE, initial_cluster_state="existing")
FACTS = ClusterInfo(
    0xC1,
    "3.4.0",
    (
        MemberRecord(1, "", ("http://127.0.0.1:2380",), (), learner=True),
        MemberRecord(2, "second", ("http://10.0.0.2:2380",), ("http://10.0.0.2:1",)),
        MemberRecord(3, "third", ("http://third.example:2380",), ("http://t:1",)),
    ),
)


def test_joining_member_waits_for_the_leader(house, monkeypatch):
    monkeypatch.setattr(
        "kvd.server.bootstrap.join.query_members", fake_member_query(succeed(FACTS))
    )
    house.start(EXISTING)
    house.run(0.5)
    house.line(level="info", text="joining cluster c1, which has 3 members")
    house.line(level="info", text="starting member default (ID 1) of cluster c1")
    parts = house.service._components
    assert parts.cluster.members() == ()
    assert set(parts.transport._peers) == {2, 3}
    assert not parts.node.is_leader
    house.run(5)
    assert parts.node.status().raft.term == 0
    house.stop()
    # Resuming the join is safe, even if no peer responds.
    house.lines.clear()
    monkeypatch.setattr("kvd.server.bootstrap.join.query_members", fake_member_query())
    house.start(EXISTING)
    house.run(0.5)
    house.line(level="info", text="starting member default (ID 1) of cluster c1")
    house.stop()


def test_joining_member_keeps_its_term_across_a_restart(house, monkeypatch):
    monkeypatch.setattr(
        "kvd.server.bootstrap.join.query_members", fake_member_query(succeed(FACTS))
    )
    house.start(EXISTING)
    house.run(0.5)
    house.service._components.node.received(Heartbeat(1, 2, 7, 0, 1))
    house.run(0.5)
    assert house.service._components.node.status().raft.term == 7
    house.run(5)
    house.stop()
    monkeypatch.setattr(
        "kvd.server.bootstrap.join.query_members", fake_member_query(succeed(FACTS))
    )
    house.start(EXISTING)
    house.run(0.5)
    assert house.service._components.node.status().raft.term >= 7
    assert set(house.service._components.transport._peers) == {2, 3}
    house.stop()


@pytest.mark.parametrize("heard", [True, False])
def test_joined_member_ignores_the_initial_options_on_restart(
    house, monkeypatch, heard
):
    """The data directory holds its identity even before the first snapshot arrives."""
    monkeypatch.setattr(
        "kvd.server.bootstrap.join.query_members", fake_member_query(succeed(FACTS))
    )
    house.start(EXISTING)
    house.run(0.5)
    if heard:
        house.service._components.node.received(Heartbeat(1, 2, 7, 0, 1))
        house.run(0.5)
    house.stop()
    house.lines.clear()
    for options in (CONFIG, THREE, attrs.evolve(CONFIG, initial_cluster=())):
        house.start(options)
        house.run(0.5)
        assert house.process.said == ["prepare"]
        house.line(level="info", text="starting member default (ID 1) of cluster c1")
        house.stop()
        house.lines.clear()
    # It has no data yet from which to force a new cluster.
    house.start(attrs.evolve(CONFIG, force_new_cluster=True))
    house.run(0.5)
    house.line(level="critical", text="contains no member data")
    house.stop()


def test_joining_member_that_was_not_added_creates_no_identity(house, monkeypatch):
    facts = attrs.evolve(FACTS, members=FACTS.members[1:])
    responses = succeed(facts), succeed(facts)
    monkeypatch.setattr(
        "kvd.server.bootstrap.join.query_members", fake_member_query(*responses)
    )
    house.start(EXISTING)
    house.run(0.5)
    assert house.process.said == ["prepare", 1]
    house.line(level="critical", text="cannot start: initial-cluster: error validating")
    house.stop()
    assert not house.disk.exists("/data/member/identity")


def test_stop_waits_for_a_disk_operation_in_progress(house):
    house.start()
    house.worker.held = True
    house.run(0.1)
    ended = []
    house.service.stopService().addCallback(ended.append)
    house.run(0.1)
    assert ended == []
    house.worker.release()
    house.run(0.5)
    assert ended == [None]
    assert house.worker.stopped
    assert house.reactor.getDelayedCalls() == []


def test_startup_exception_is_logged_with_its_traceback(house, logged_failures):
    house.start()
    house.disk.make_directory = None
    house.run(0.1)
    assert house.process.said == ["prepare", 1]
    (failure,) = logged_failures
    assert failure.check(TypeError)
    logged_failures.clear()
    house.stop()


def test_exception_in_raft_core_is_fatal(house, monkeypatch, logged_failures):
    """T03: the member must not keep running with partially updated state."""
    house.start()
    house.run()
    raft = house.service._components.node._raft

    def tick():
        raise InvariantViolated("planted")

    monkeypatch.setattr(raft, "tick", tick)
    house.run(0.5)
    assert house.process.said == ["prepare", "recovered", "serving", 1]
    line = house.line(level="critical", text="InvariantViolated: planted")
    assert "restart it" in line
    assert all(failure.check(InvariantViolated) for failure in logged_failures)
    logged_failures.clear()
    house.stop()


def test_data_lost_error_is_logged_with_recovery_advice(house):
    house.start()
    house.run()
    error = DataLost(f"member 1 has already been bootstrapped{MISSING_DATA_ADVICE}")
    house.service._on_fatal_error(error)
    line = house.line(level="critical", text="member 1 has already been bootstrapped")
    assert "remove the member, add it again" in line
    assert line.endswith("; stopping this member")
    house.stop()


def test_diverged_member_is_quarantined_with_recovery_advice(house):
    house.start()
    house.run()
    house.service._components.node._on_corrupt_state(
        "the state at log index 7 is wrong"
    )
    house.run(0.1)
    assert house.process.said == ["prepare", "recovered", "serving", 1]
    line = house.line(
        level="critical", text="the state at log index 7 is wrong; stopping"
    )
    assert (
        "the other members have all of it. Move this member's data directory aside"
        in line
    )
    house.stop()
    house.start()
    house.run(0.1)
    text = "cannot start: data-dir: /data/member/quarantine: the state at log index 7"
    house.line(level="critical", text=text)
    house.stop()


def test_member_with_lost_entries_is_quarantined(house):
    house.start()
    house.run()
    house.service._components.node.driver.fail(EntriesLost("index 9 is committed but"))
    house.run(0.1)
    assert house.process.said == ["prepare", "recovered", "serving", 1]
    line = house.line(level="critical", text="EntriesLost: index 9 is committed but")
    assert "Do not restart it on this data directory" in line
    assert "fix the cause and restart it" not in line
    house.stop()
    house.start()
    house.run(0.1)
    line = house.line(level="critical", text="member/quarantine: index 9 is committed")
    assert "replace" in line
    assert "Lost log entries" in line
    assert "Inconsistent data" not in line
    house.stop()


@pytest.mark.parametrize(
    ("snapshot_count", "begins"), [(3, "cannot start: "), (1000, "UpgradeRequired: ")]
)
def test_outdated_release_exits_and_leaves_the_data_intact(
    house, monkeypatch, snapshot_count, begins
):
    config = attrs.evolve(CONFIG, snapshot_count=snapshot_count)
    newer = partial(ClusterMachine, feature_level_max=NEWEST + 1)
    for start in range(2):
        with monkeypatch.context() as patched:
            patched.setattr("kvd.server.components.ClusterMachine", newer)
            house.start(config)
            house.run()
            assert b"kvd_feature_level %d.0\n" % (NEWEST + 1) in house.ask(METRICS)
            for _ in range(5):
                house.ask(PUT)
            assert (b'"prevNode"' in house.ask(PUT)) or not start
            house.stop()
        if start == 0:
            house.lines.clear()
            house.start(config)
            house.run(0.5)
            assert house.process.said[-1] == 1
            assert "serving" not in house.process.said
            text = (
                f"is at feature level {NEWEST + 1}, but this kvd release supports "
                "only up to"
            )
            line = house.line(level="critical", text=text)
            assert line.startswith(begins)
            assert "install a newer kvd" in line
            house.stop()


def test_failed_fsync_stops_the_member(house, monkeypatch, logged_failures):
    house.start()
    house.run()
    monkeypatch.setattr(
        house.service._opened.persistence,
        "_save",
        lambda *_: (_ for _ in ()).throw(StorageError("planted", path="/data/x")),
    )
    response = house.ask(PUT)
    assert b"201" not in response
    assert house.process.said == ["prepare", "recovered", "serving", 1]
    house.line(level="critical", text="StorageError: /data/x: planted")
    logged_failures.clear()
    house.stop()


def test_removed_member_exits_with_advice(house):
    house.start()
    house.run()
    house.service._components.node._on_removed("it was removed")
    assert house.process.said == ["prepare", "recovered", "serving", EXIT_NO_RESTART]
    house.line(level="critical", text="Move its data directory /data")
    house.stop()


def test_pending_requests_fail_immediately_on_a_removed_member(house):
    house.start()
    house.run()
    house.service._components.node.driver.stopped = True  # so that no request completes
    client = house.service._components.site.buildProtocol(None)
    wire = Transport(client, house.reactor)
    client.makeConnection(wire)
    client.dataReceived(PUT)
    assert wire.value() == b""
    house.service._components.node._on_removed("it was removed")
    started = house.reactor.seconds()
    house.stop()
    assert b"etcdserver: server stopped" in wire.value()
    assert house.reactor.seconds() - started < 1


def test_torn_wal_write_is_logged_as_a_warning(house):
    house.start()
    house.run()
    house.stop()
    name, _seal = house.disk.list("/data/member/wal")
    file = house.disk.append_to(f"/data/member/wal/{name}")
    file.append(b"\x01\x02\x03")  # a torn write
    file.close()
    house.lines.clear()
    house.start()
    house.run()
    assert any(level == "warn" and name in text for level, text in house.lines)
    house.line(level="info", text="ready to serve")
    house.stop()


def test_exception_when_starting_to_serve_stops_the_member(house, monkeypatch):
    house.start()
    house.process.recovered = None
    house.run()
    assert house.process.said == ["prepare", 1]
    house.line(level="critical", text="TypeError")
    house.stop()


def test_second_stop_waits_for_the_same_shutdown(house):
    """An application may stop its member, and then the reactor with all services."""
    service = house.start()
    house.run()
    house.worker.held = True
    port = house.reactor.ports["127.0.0.1", 2379]
    protocol = port.factory.buildProtocol(None)
    protocol.makeConnection(Transport(protocol, house.reactor))
    protocol.dataReceived(b"PUT /v2/keys/a?value=1 HTTP/1.1\r\nHost: x\r\n\r\n")
    stops = [service.stopService()]
    house.run(0.1)
    stops.append(service.stopService())
    house.run(1)
    assert [stop.called for stop in stops] == [False, False]
    house.worker.release()
    house.run(7)
    stops.append(service.stopService())
    assert [stop.called for stop in stops] == [True, True, True]
    house.line(level="info", text="stopped")


def test_member_stopped_before_it_has_a_leader_never_serves(house):
    service = house.start()
    while not service._components:
        assert house.process.said == ["prepare"], house.lines
        house.reactor.advance(0)
    house.stop()
    service._serve(service._components)
    assert not service.serving.called
    assert house.process.said == ["prepare"]


class Recorder:
    """A fake component that records the service's calls in order."""

    def __init__(self, name, calls, **answers):
        self._name = name
        self._calls = calls
        self._answers = answers

    def __getattr__(self, method):
        response = self._answers.get(method)
        if isinstance(response, bool):
            return response

        def call(*arguments):
            self._calls.append((f"{self._name}.{method}", *arguments))
            return succeed(None) if response is None else response(*arguments)

        return call


@pytest.mark.parametrize("handed", [True, False])
def test_leader_transfers_leadership_before_closing_anything(house, handed):
    """Checks the shutdown order of T04. tests/integration tests the real transfer."""
    service = house.start()
    house.run()
    parts = service._components
    calls = []
    service._components = Recorder("parts", calls)
    service._components.node = Recorder(
        "node",
        calls,
        is_leader=True,
        successor=lambda: 7,
        transfer_leadership=lambda _: succeed(handed),
    )
    service._components.v3_api = Recorder("v3 api", calls)
    service._components.page = Recorder("page", calls)
    service._components.site = Recorder("site", calls)
    service._components.metrics = Recorder("metrics", calls)
    service._components.transport = Recorder("transport", calls)
    service._components.threads = Recorder("threads", calls)
    service._client_ports = Recorder("clients", calls)
    service._peer_ports = Recorder("peers", calls)
    service._metrics_ports = Recorder("metrics ports", calls)
    service._opened = Recorder("opened", calls)
    service._opened.persistence = Recorder("storage", calls)
    house.stop()
    assert calls == [
        ("node.successor",),
        ("node.transfer_leadership", 7),
        ("v3 api.stop",),
        ("page.stop",),
        ("clients.close",),
        ("site.drain", 5.0),
        ("metrics ports.close",),
        ("metrics.drain", 5.0),
        ("node.stop",),
        ("peers.close",),
        ("transport.stop",),
        ("threads.stop",),
        ("storage.close",),
    ]
    text = (
        "transferred leadership to 7"
        if handed
        else "leadership transfer to 7 timed out"
    )
    house.line(level="info", text=text)
    parts.node.stop()


def test_member_and_cluster_ids_match_etcd():
    """The same URLs and token give the same IDs as in etcd."""
    service = MemberHarness().start()
    assert service is not None
    members = initial_member_records(Config())
    assert identity_of(Config(), members) == Identity(
        0x8E9E05C52164694D, 0xCDF818194E3A8C32
    )
