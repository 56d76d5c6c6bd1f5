"""The member service, with a fake reactor, disk and worker thread."""

import errno
import gc
import itertools
import sys
from functools import partial
from random import Random
from types import SimpleNamespace

import attrs
import pytest
from twisted.internet.defer import fail, succeed

from kvd.base.process.descriptors import ConnectionLimits
from kvd.base.process.systemd import EXIT_NO_RESTART
from kvd.bootstrap.directories import describe_storage_error
from kvd.bootstrap.identity import (
    initial_member_identity,
    initial_member_records,
)
from kvd.config import Config, TokenSigning
from kvd.config.options import BY_NAME, WRITE_BYTES_MAX
from kvd.errors import (
    MISSING_DATA_ADVICE,
    DataLost,
    EntriesLost,
    InvariantViolated,
    KvdError,
    PeerError,
    RequestError,
    StorageError,
)
from kvd.features.ui.service import WebUi
from kvd.frontend.admin.versions import SERVER_VERSION
from kvd.raft.codec import encode_message
from kvd.raft.messages import AppendEntries, Entry, EntryKind, Heartbeat
from kvd.replica.apply.request import (
    EntryRequest,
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
from kvd.server.components import Components, node_settings
from kvd.store.membership.cluster_info import ClusterInfo
from kvd.store.membership.directory_ids import InitialMembers
from kvd.store.membership.feature_level import NEWEST
from kvd.store.membership.machine import ClusterMachine
from kvd.store.membership.members import MemberRecord
from kvd.store.v2.commands import Command, Op, encode_command
from kvd.testing.disk import SimulatedDisk
from tests.support.raft_log import entries_of
from tests.unit.server.harness import (
    CONFIG,
    GET,
    METRICS,
    PUT,
    THREE,
    MemberHarness,
    Reactor,
    Transport,
    Worker,
    recording_log,
    skip_bootstrap_agreement,
)


@pytest.fixture
def harness():
    yield from recording_log(
        MemberHarness(), "kvd.server.service", "kvd.bootstrap.start"
    )


def test_raft_log_compaction_notifies_the_process_that_memory_was_freed(harness):
    harness.start(attrs.evolve(CONFIG, snapshot_count=20))
    harness.run()
    assert "freed" not in harness.process.output
    for _ in range(20):
        harness.fetch(PUT)
    assert harness.process.output.count("freed") == 1


def test_stop_interrupts_wal_recovery(harness, monkeypatch):
    harness.start()
    harness.run()
    harness.fetch(PUT)
    harness.stop()
    harness.lines.clear()
    monkeypatch.setattr("kvd.replica.storage.replay.PROGRESS_BYTES", 1)
    harness.start()
    harness.worker.hold_when = lambda: True
    harness.run(0.1)
    stopped = []
    harness.service.stopService().addCallback(stopped.append)
    harness.worker.hold_when = lambda: False
    harness.worker.release()
    harness.run(0.1)
    assert stopped == [None]
    harness.line(
        level="info", text="MiB of the WAL, up to index"
    )  # logged exactly once
    assert not any("recovered" in text for _, text in harness.lines)
    assert harness.process.output == ["prepare"]
    assert harness.disk.locked == set()


def test_system_clock_set_to_1970_causes_a_warning_at_startup(harness, monkeypatch):
    monkeypatch.setattr("time.time_ns", lambda: 5 * 10**9)
    harness.start()
    harness.line(level="warn", text="the system clock is set to 1970-01-01; v2 keys")
    harness.stop()
    harness.lines.clear()
    monkeypatch.undo()
    harness.start()
    assert not any("the system clock is set to" in text for _, text in harness.lines)
    harness.stop()


def test_client_connections_are_limited_by_the_file_descriptor_limit(harness):
    harness.start(capacity=ConnectionLimits(clients=1, handshakes=1))
    harness.run()
    assert b"HTTP/1.1 404" in harness.fetch(GET)  # this connection stays open
    assert b"too many connections" in harness.fetch(GET)
    harness.stop()


def test_new_member_bootstraps_its_cluster_and_serves(harness):
    service = harness.start(warnings=["option x is odd"], source="kvd.yml")
    served = []
    service.serving.addCallback(served.append)
    harness.run()
    assert served == [None]
    assert harness.process.output == ["prepare", "serving"]
    assert harness.line(level="warn", text="odd") == "option x is odd"
    harness.line(level="info", text="configuration from kvd.yml")
    harness.line(level="info", text="using data directory /data")
    harness.line(
        level="info",
        text="listening for peers on http://127.0.0.1:2380,http://[::1]:2380",
    )
    harness.line(level="info", text="clients on http://127.0.0.1:2379")
    harness.line(
        level="info", text="starting member default (ID 8e9e05c52164694d) of cluster"
    )
    harness.line(
        level="info", text="bootstrapping a new cluster; initial members: default"
    )
    assert not any("recovered from disk in" in text for _, text in harness.lines)
    harness.line(level="info", text="ready to serve")
    assert b"201 Created" in harness.fetch(PUT)
    harness.stop()


def test_unauthenticated_public_peer_port_causes_a_warning(harness):
    harness.start()
    harness.run(0.1)
    assert not any("certificates are not required" in text for _, text in harness.lines)
    harness.stop()
    urls = ("http://127.0.0.1:1", "http://0.0.0.0:2380")
    harness.start(attrs.evolve(CONFIG, listen_peer_urls=urls))
    harness.run(0.1)
    harness.line(
        level="warn",
        text="certificates are not required on http://0.0.0.0:2380, so anyone",
    )
    harness.stop()


def test_failure_to_build_a_member_component_at_startup_releases_ports_and_locks(
    harness,
):
    signing = TokenSigning(method="RS256", private_key="/missing")
    harness.start(attrs.evolve(CONFIG, auth_token=signing))
    harness.run()
    harness.line(level="critical", text="cannot start: auth-token")
    harness.stop()
    assert harness.disk.locked == set()
    assert all(port.closed for port in harness.reactor.ports.values())
    harness.start()
    harness.run()
    assert b"201 Created" in harness.fetch(PUT)
    harness.stop()


def test_restart_recovers_the_data(harness):
    harness.start()
    harness.run()
    harness.line(level="info", text="configuration from the embedding application")
    harness.fetch(PUT)
    harness.stop()
    assert harness.lines[-1] == ("info", "stopped")
    harness.lines.clear()
    # The initial-* options are ignored from now on.
    harness.start(attrs.evolve(THREE, name="other", initial_cluster_token="other"))
    harness.run()
    assert not any("new cluster" in text for _, text in harness.lines)
    harness.line(level="info", text="recovered from disk in 0.0 s: ")
    harness.line(
        level="info", text="starting member other (ID 8e9e05c52164694d) of cluster"
    )
    assert b'"value":"1"' in harness.fetch(GET)
    harness.stop()


def test_restart_recovers_from_the_snapshot(harness):
    config = attrs.evolve(CONFIG, snapshot_count=3, snapshot_catchup_entries=1)
    harness.start(config)
    harness.run()
    for _ in range(5):
        harness.fetch(PUT)
    harness.stop()
    harness.lines.clear()
    harness.start(config)
    harness.run()
    harness.line(level="info", text="snapshot at index")
    assert b'"value":"1"' in harness.fetch(GET)
    harness.stop()


@pytest.mark.slow
def test_recovered_entries_are_freed_after_the_next_snapshot(harness):
    harness.start()
    harness.run()
    harness.fetch(PUT)
    harness.stop()
    service = harness.start(attrs.evolve(CONFIG, snapshot_count=15))
    harness.run()
    log = service._components.raft.log
    recovered = entries_of(log)[1]
    for _ in range(20):
        harness.fetch(PUT)
    assert log.offset > recovered.index == 2
    gc.collect()
    unreferenced = object()
    references = sys.getrefcount(recovered) - sys.getrefcount(unreferenced)
    assert references == 0
    harness.stop()


def test_restart_replays_the_raft_log_in_small_batches(harness):
    harness.start()
    harness.run()
    head, _ = PUT.split(b"\r\n\r\n")
    value = b"value=" + b"x" * 30_000
    put = head.replace(b": 7", b": %d" % len(value)) + b"\r\n\r\n" + value
    for _ in range(60):
        assert b"\r\n\r\n" in harness.fetch(put)
    harness.stop()
    service = harness.start()
    applied = [0]
    while applied[-1] < 60:
        assert harness.process.output == ["prepare"], harness.lines
        if service._components is not None:
            applied.append(service._components.node.applied_index)
        harness.run_next_call()
    slices = [now - before for before, now in itertools.pairwise(applied)]
    assert max(slices) <= 8 * 3
    harness.stop()


@pytest.mark.slow
def test_member_recovers_all_data_if_its_newest_snapshot_is_corrupt(harness):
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
    rng = Random(3)
    number = 0
    for _ in range(6):
        harness.start(config)
        harness.run(2.0)
        if number:
            assert b'"value":"%d"' % number in harness.fetch(GET)
        for _ in range(rng.randint(1, 20)):
            number += 1
            put = PUT.replace(b": 7", b": %d" % len(b"value=%d" % number))
            put = put.removesuffix(b"value=1") + b"value=%d" % number
            assert b'"value":"%d"' % number in harness.fetch(put)
        if rng.random() < 0.5:
            harness.stop()
        else:
            harness.disk.power_cut()
        name = [
            name for name in harness.disk.list(directory) if name.endswith(".snap")
        ][-1]
        path = f"{directory}/{name}"
        harness.disk.truncate(path, rng.randrange(harness.disk.size(path)))
    assert harness.disk.list("/data/member/wal")[0] > "0000000000000010"
    assert any("and skipping it" in line for _, line in harness.lines)


def test_request_ids_are_unique_across_restarts(harness, monkeypatch):
    """The wall clock is frozen here. In practice it may even be set back."""
    monkeypatch.setattr(
        "kvd.server.service.time.time_ns", lambda: 1_700_000_000 * 10**9
    )
    for _ in range(3):
        service = harness.start()
        harness.run()
        harness.fetch(PUT)
        harness.stop()
    entries = entries_of(service._components.raft.log)
    ids = [
        peek_request_id(entry.data)
        for entry in entries
        if entry.kind is EntryKind.NORMAL
    ]
    assert len(ids) > 4
    assert len(set(ids)) == len(ids)


@pytest.mark.parametrize("name", ["max-request-bytes", "max-v2-request-bytes"])
def test_largest_allowed_client_request_fits_into_one_peer_message(name):
    """A larger entry could never be replicated, and would block the Raft log."""
    option = BY_NAME[name]
    settings = node_settings(
        Config(**{option.config_field: option.kind.maximum}),
        Identity(member_id=1, cluster_id=2),
        directory_id=3,
    )
    assert settings.request_bytes_max > WRITE_BYTES_MAX
    body = bytes(settings.request_bytes_max)
    data = encode_request(EntryRequest("x" * 255, RequestId(1, 1), 0, body))
    entry = Entry(1 << 62, 1 << 62, EntryKind.NORMAL, data)
    append = AppendEntries(1, 2, 1 << 62, 0, 0, (entry,), 1 << 62)
    assert len(encode_message(append)) <= PeerSettings().message_bytes_max


def test_a_huge_snapshot_count_does_not_let_the_log_grow_without_bound():
    config = Config(snapshot_count=BY_NAME["snapshot-count"].kind.maximum)
    settings = node_settings(
        config, Identity(member_id=1, cluster_id=2), directory_id=3
    )
    assert settings.snapshot_log_bytes == 256 << 20


@pytest.mark.parametrize("strict", [True, False])
def test_strict_reconfig_check_is_passed_to_raft(harness, strict):
    service = harness.start(attrs.evolve(CONFIG, strict_reconfig_check=strict))
    harness.run()
    config = service._components.node._raft.config
    assert config.strict_reconfig is strict
    harness.stop()


PAGE = b"GET /ui/ HTTP/1.1\r\nHost: x\r\n\r\n"
LIVE = b"GET /livez HTTP/1.1\r\nHost: x\r\n\r\n"
READY = b"GET /readyz HTTP/1.1\r\nHost: x\r\n\r\n"
LOG = b"PUT /config/local/log HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n%b"


def test_metrics_port_serves_metrics_and_probes_without_a_leader(harness, monkeypatch):
    skip_bootstrap_agreement(monkeypatch)
    urls = ("http://127.0.0.1:9379",)
    harness.start(attrs.evolve(THREE, listen_metrics_urls=urls))
    harness.run(5.0)
    harness.line(
        level="info", text="serving metrics and health checks on http://127.0.0.1:9379"
    )
    page = harness.fetch(METRICS, 9379)
    assert b"\netcd_server_has_leader 0\n" in page
    assert page.count(b"\netcd_network_active_peers{") == 2
    assert b"etcd_cluster_version{" not in page
    unready = harness.fetch(READY, 9379)
    assert unready.startswith(b"HTTP/1.1 503 ")
    assert b"[-]published failed" in unready
    assert harness.fetch(METRICS) == b""
    port = harness.reactor.ports["127.0.0.1", 9379]
    harness.stop()
    assert port.closed


@pytest.mark.parametrize("ui", [CONFIG.ui, "off"])
def test_client_port_serves_probes_without_a_quorum(harness, monkeypatch, ui):
    skip_bootstrap_agreement(monkeypatch)
    harness.start(attrs.evolve(THREE, ui=ui))
    harness.run(0.5)
    for method in (b"GET", b"HEAD"):
        for path, status in (
            (b"/livez", b"200"),
            (b"/livez/disk?verbose", b"200"),
            (b"/readyz", b"503"),
        ):
            response = harness.fetch(
                b"%b %b HTTP/1.1\r\nHost: x\r\n\r\n" % (method, path)
            )
            assert response[9:12] == status, (method, path)
    assert harness.fetch(GET) == b""


def test_member_waiting_for_its_peers_to_bootstrap_is_live_but_not_ready(harness):
    harness.start(attrs.evolve(THREE, listen_metrics_urls=("http://127.0.0.1:9379",)))
    harness.run(0.5)
    assert harness.fetch(LIVE, 9379).startswith(b"HTTP/1.1 200 ")
    for request in (READY, METRICS):
        assert b"this member is starting" in harness.fetch(request, 9379)
    harness.stop()


def test_probe_connection_opened_during_wal_recovery_sees_the_member_become_ready(
    harness,
):
    harness.start(attrs.evolve(CONFIG, listen_metrics_urls=("http://127.0.0.1:9379",)))
    protocol = harness.reactor.ports["127.0.0.1", 9379].factory.buildProtocol(None)
    transport = Transport(protocol, harness.reactor)
    protocol.makeConnection(transport)
    protocol.dataReceived(READY)
    assert transport.value().startswith(b"HTTP/1.1 503 ")
    harness.run()
    transport.clear()
    protocol.dataReceived(READY)
    harness.run(0.2)
    assert transport.value().startswith(b"HTTP/1.1 200 ")


def test_web_ui_is_served_without_a_leader(harness, monkeypatch):
    skip_bootstrap_agreement(monkeypatch)
    harness.start(THREE)
    harness.run(5.0)
    assert harness.fetch(PAGE).startswith(b"HTTP/1.1 200 OK\r\n")
    assert harness.fetch(GET) == b""


def test_disabled_web_ui_returns_404(harness):
    service = harness.start(attrs.evolve(CONFIG, ui="off"))
    harness.run()
    assert harness.fetch(PAGE).startswith(b"HTTP/1.1 404 Not Found\r\n")
    assert service._components.web_ui is None


def test_metrics_port_in_use_is_reported(harness):
    reactor = Reactor()
    reactor.taken = {9379}
    urls = ("http://127.0.0.1:9379",)
    harness.start(attrs.evolve(CONFIG, listen_metrics_urls=urls), reactor=reactor)
    harness.run(0.1)
    text = "cannot start: listen-metrics-urls: cannot listen on http://127.0.0.1:9379:"
    harness.line(level="critical", text=text)
    harness.stop()


def test_metrics_reflect_the_served_requests(harness):
    service = harness.start(attrs.evolve(CONFIG, snapshot_count=3))
    harness.run()
    for _ in range(5):
        harness.fetch(PUT)
    harness.fetch(GET)
    harness.fetch(b"GET /v2/keys/no?recursive=true HTTP/1.1\r\nHost: x\r\n\r\n")
    harness.run(1.0)
    page = harness.fetch(METRICS).decode()
    minor = SERVER_VERSION.rpartition(".")[0]
    for line in (
        "etcd_server_is_leader 1",
        'etcd_server_id{server_id="8e9e05c52164694d"} 1',
        'kvd_cluster_id{cluster_id="cdf818194e3a8c32"} 1',
        'kvd_voter{peer_urls="http://localhost:2380"} 1',
        "kvd_cluster_size 0",
        f'etcd_cluster_version{{cluster_version="{minor}"}} 1',
        'etcd_http_received_total{method="PUT"} 5',
        'etcd_http_failed_total{code="404",method="GET"} 1',
        'etcd_http_successful_duration_seconds_count{method="GET"} 1',
        'etcd_debugging_store_reads_total{action="getRecursive"} 1',
        'etcd_debugging_store_writes_total{action="set"} 7',
        'kvd_gc_pause_seconds_count{generation="0"} 0',
        "kvd_connections 8",
    ):
        assert line in page.split("\n"), line
    newest = service._components.node.snapshots.newest
    assert f"kvd_snapshot_index {newest.index}\n" in page
    assert "kvd_snapshot_age_seconds 1." in page
    harness.stop()


def test_log_level_request_changes_the_process_log_level(harness):
    harness.start()
    harness.run()
    for body in (b'{"Level":"loud"}', b'{"Level":"W"}'):
        output = harness.fetch(LOG % (len(body), body))
    assert output.startswith(b"HTTP/1.1 204 ")
    assert harness.process.output == ["prepare", "serving", "warn"]
    harness.stop()


def test_clients_wait_until_there_is_a_leader(harness, monkeypatch):
    skip_bootstrap_agreement(monkeypatch)
    harness.start(THREE)
    harness.run(5.0)
    harness.line(level="info", text="initial members: default, second, third")
    assert harness.fetch(GET) == b""
    assert "serving" not in harness.process.output
    serving = harness.service.serving
    assert not serving.called
    harness.stop()
    serving.addErrback(lambda failure: failure.trap(KvdError))


def test_stop_closes_the_ports_and_unlocks_the_data_directory(harness):
    harness.start()
    harness.run()
    ports = list(harness.reactor.ports.values())
    assert [port.where for port in ports] == [
        ("127.0.0.1", 2380),
        ("::1", 2380),
        ("127.0.0.1", 2379),
    ]
    harness.stop()
    assert all(port.closed for port in ports)
    assert harness.worker.stopped
    assert harness.reactor.getDelayedCalls() == []
    harness.disk.lock("/data/lock").release()


def test_audit_log_records_writes_and_reopens_on_sighup(harness, monkeypatch, tmp_path):
    def worker(reactor, **_):
        return Worker(reactor)

    monkeypatch.setattr("kvd.server.service.ThreadWorker", worker)
    file = tmp_path / "audit.log"
    harness.start(attrs.evolve(CONFIG, audit_log=str(file)))
    harness.run()
    harness.fetch(PUT)
    assert b'"key":"/a","index":' in file.read_bytes()
    file.unlink()
    harness.process.hangup()
    metrics = harness.fetch(b"GET /metrics HTTP/1.1\r\nHost: x\r\n\r\n")
    assert b"\nkvd_audit_lines_lost_total 0\n" in metrics
    harness.fetch(b"DELETE /v2/keys/a HTTP/1.1\r\nHost: x\r\n\r\n")
    harness.stop()
    assert b'"deleted":["/a"],"index":' in file.read_bytes()


def test_unwritable_audit_log_fails_startup(harness):
    harness.start(attrs.evolve(CONFIG, audit_log="/"))
    harness.run(0.1)
    harness.line(level="critical", text="cannot start: audit-log: cannot write to /")
    harness.stop()


def test_ports_in_use_are_all_reported_before_any_file_is_created(harness):
    reactor = Reactor()
    reactor.taken = {2379, 2380}
    harness.start(reactor=reactor)
    harness.run(0.1)
    assert harness.process.output == ["prepare", 1]
    assert [text for level, text in harness.lines if level == "critical"] == [
        (
            f"cannot start: {option}: cannot listen on {url}: Address already in "
            "use; use "
            "an address of this machine and a free port"
        )
        for option, url in (
            ("listen-peer-urls", "http://127.0.0.1:2380"),
            ("listen-peer-urls", "http://[::1]:2380"),
            ("listen-client-urls", "http://127.0.0.1:2379"),
        )
    ]
    harness.stop()
    assert not harness.disk.exists("/data")


def test_locked_data_directory_is_reported(harness):
    harness.disk.make_directory("/data")
    taken = harness.disk.lock("/data/lock")
    harness.start()
    harness.run(0.1)
    assert harness.process.output == ["prepare", 1]
    text = "cannot start: data-dir: /data/lock: the directory is in use by another kvd"
    harness.line(level="critical", text=text)
    harness.stop()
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


def test_permission_error_on_the_data_directory_is_reported(harness):
    def make_directory(path):
        raise PermissionError(errno.EACCES, "Permission denied", path)

    harness.disk.make_directory = make_directory
    harness.start(attrs.evolve(CONFIG, wal_dir="/log"))
    harness.run(0.1)
    assert harness.process.output == ["prepare", 1]
    text = harness.line(level="critical", text="Permission denied")
    assert text == (
        "cannot start: data-dir: /data: Permission denied; it must be owned by the "
        "user that kvd runs as (use chown -R)"
    )
    harness.stop()


def test_missing_wal_fails_startup_with_replacement_advice(harness):
    harness.start()
    harness.run()
    harness.stop()
    segment, _seal = harness.disk.list("/data/member/wal")
    harness.disk.remove(f"/data/member/wal/{segment}")
    harness.start()
    harness.run(0.1)
    line = harness.line(
        level="critical", text="cannot start: data-dir: /data/member/wal"
    )
    assert (
        "the WAL is missing; leave the data directory unchanged and replace this member"
        in line
    )
    harness.stop()


def test_member_missing_from_initial_cluster_does_not_start(harness):
    harness.start(attrs.evolve(CONFIG, name="stranger"))
    harness.run(0.1)
    assert harness.process.output == ["prepare", 1]
    harness.line(level="critical", text='couldn\'t find local name "stranger"')
    harness.stop()
    assert not harness.disk.exists("/data/member/identity")


def test_member_that_lost_its_data_does_not_bootstrap_again(harness, monkeypatch):
    # The member has forgotten its votes and the entries that it acknowledged.
    skip_bootstrap_agreement(
        monkeypatch, fail(DataLost("member 1 has already been bootstrapped"))
    )
    harness.start(THREE)
    harness.run(0.1)
    assert harness.process.output == ["prepare", 1]
    text = "data-dir /data: member 1 has already been bootstrapped"
    harness.line(level="critical", text=text)
    harness.stop()
    assert not harness.disk.exists("/data/member/identity")


def test_empty_data_directory_gets_a_new_random_id_at_each_start(harness):
    """The directory may come from an image of a machine on which kvd once ran."""
    ids = []
    for _ in range(2):
        harness.start(THREE)
        harness.run(0.1)
        harness.stop()
        content = harness.disk.read(
            "/data/member/folder", 0, DIRECTORY_IDENTITY_BYTES_MAX
        )
        assert not decode_directory_identity(content).initial_members.directory_ids
        ids.append(decode_directory_identity(content).directory_id)
    assert ids[0] != ids[1]


def test_data_directory_id_survives_a_restart_once_it_was_sent_to_peers(harness):
    own = initial_member_records(THREE)[0].member_id
    known = DirectoryIdentity(
        0xF1, InitialMembers({own: 0xF1, 2: 0xF2, 3: 0xF3}, NEWEST)
    )
    for directory, is_kept in (
        (known, True),
        (attrs.evolve(known, directory_id=0xF2), False),  # copied from another member
    ):
        harness.disk = SimulatedDisk(Random(1))
        harness.start(THREE)
        harness.run(0.1)
        harness.stop()
        harness.disk.remove("/data/member/folder")
        harness.disk.create("/data/member/folder").append(
            encode_directory_identity(directory)
        )
        harness.start(THREE)
        harness.run(0.1)
        harness.stop()
        content = harness.disk.read(
            "/data/member/folder", 0, DIRECTORY_IDENTITY_BYTES_MAX
        )
        assert (decode_directory_identity(content) == directory) is is_kept


def test_stopping_the_member_cancels_bootstrap_and_stores_no_member_identity(harness):
    harness.start(THREE)
    harness.run(0.1)
    harness.line(level="info", text="checking with the other initial members")
    ports = [harness.reactor.ports[where, 2380] for where in ("127.0.0.1", "::1")]
    assert all(port.reading for port in ports)  # bootstrap queries are served
    harness.stop()
    assert harness.process.output == ["prepare"]
    assert not any(level == "critical" for level, _ in harness.lines)
    assert not harness.disk.exists("/data/member/identity")


def test_bootstrap_is_repeated_after_a_crash_before_the_first_log_entries(harness):
    harness.start()
    harness.worker.hold_when = lambda: harness.disk.exists("/data/member/identity")
    harness.run(0.1)
    assert not any("new cluster" in text for _, text in harness.lines)
    harness.disk.process_exit()  # crash before the first entries are written
    harness.lines.clear()
    harness.start()
    harness.run()
    harness.line(
        level="info", text="bootstrapping a new cluster; initial members: default"
    )
    harness.line(level="info", text="ready to serve")
    harness.stop()


def test_restart_during_bootstrap_fails_if_the_cluster_token_has_changed(harness):
    harness.start()
    harness.worker.hold_when = lambda: harness.disk.exists("/data/member/identity")
    harness.run(0.1)
    assert not any("new cluster" in text for _, text in harness.lines)
    harness.disk.process_exit()
    harness.start(attrs.evolve(CONFIG, initial_cluster_token="another"))
    harness.run()
    harness.line(level="critical", text="initial-cluster: the value has changed")
    assert harness.process.output == ["prepare", 1]
    harness.stop()


@pytest.mark.slow
def test_v2_event_history_survives_a_restart_from_a_snapshot(harness):
    """The history has 5,000 events, and its limit changes between restarts."""
    larger = attrs.evolve(
        CONFIG, event_history=5000, snapshot_count=1500, snapshot_catchup_entries=0
    )
    harness.start(larger)
    harness.run()
    for _ in range(50):
        for number in range(100):
            body = encode_command(Command(Op.SET, "/k", str(number)))
            harness.service._components.node.propose("v2", body)
        harness.run(0.1)

    def first_event(since):
        watched = harness.service._components.v2.watch(
            "/",
            recursive=True,
            stream=False,
            since=since,
            callback=harness.lines.append,
        )
        return watched.event.node.modified_index

    index = harness.service._components.v2.index
    first = index - 4999
    assert first_event(first) == first
    harness.stop()
    # Each start adds an event. The snapshot also contains some older events.
    for size, oldest in ((5000, first + 1), (10_000, first), (2000, index - 1996)):
        harness.lines.clear()
        harness.start(attrs.evolve(larger, event_history=size))
        harness.run()
        harness.line(
            level="info", text="recovered from disk in 0.0 s: snapshot at index 4"
        )
        assert first_event(oldest) == oldest
        if size <= 5000:
            with pytest.raises(RequestError, match="cleared"):
                first_event(oldest - 1)
        harness.stop()


def fake_member_query(*responses):
    """Return a fake member query with these results. Later queries fail."""
    left = list(responses)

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


def test_joining_member_waits_for_the_leader(harness, monkeypatch):
    monkeypatch.setattr(
        "kvd.bootstrap.join.query_members", fake_member_query(succeed(FACTS))
    )
    harness.start(EXISTING)
    harness.run(0.5)
    harness.line(level="info", text="joining cluster c1, which has 3 members")
    harness.line(level="info", text="starting member default (ID 1) of cluster c1")
    parts = harness.service._components
    assert parts.cluster.members() == ()
    assert set(parts.transport._peers) == {2, 3}
    assert not parts.node.is_leader
    harness.run(5)
    assert parts.node.status().raft.term == 0
    harness.stop()
    # Resuming the join is safe, even if no peer responds.
    harness.lines.clear()
    monkeypatch.setattr("kvd.bootstrap.join.query_members", fake_member_query())
    harness.start(EXISTING)
    harness.run(0.5)
    harness.line(level="info", text="starting member default (ID 1) of cluster c1")
    harness.stop()


def test_joining_member_keeps_its_term_across_a_restart(harness, monkeypatch):
    monkeypatch.setattr(
        "kvd.bootstrap.join.query_members", fake_member_query(succeed(FACTS))
    )
    harness.start(EXISTING)
    harness.run(0.5)
    harness.service._components.node.peer_events.message_received(
        Heartbeat(1, 2, 7, 0, 1)
    )
    harness.run(0.5)
    assert harness.service._components.node.status().raft.term == 7
    harness.run(5)
    harness.stop()
    monkeypatch.setattr(
        "kvd.bootstrap.join.query_members", fake_member_query(succeed(FACTS))
    )
    harness.start(EXISTING)
    harness.run(0.5)
    assert harness.service._components.node.status().raft.term >= 7
    assert set(harness.service._components.transport._peers) == {2, 3}
    harness.stop()


@pytest.mark.parametrize("received", [True, False])
def test_joined_member_ignores_the_initial_cluster_options_on_restart(
    harness, monkeypatch, received
):
    """The data directory holds its identity even before the first snapshot arrives."""
    monkeypatch.setattr(
        "kvd.bootstrap.join.query_members", fake_member_query(succeed(FACTS))
    )
    harness.start(EXISTING)
    harness.run(0.5)
    if received:
        harness.service._components.node.peer_events.message_received(
            Heartbeat(1, 2, 7, 0, 1)
        )
        harness.run(0.5)
    harness.stop()
    harness.lines.clear()
    for options in (CONFIG, THREE, attrs.evolve(CONFIG, initial_cluster=())):
        harness.start(options)
        harness.run(0.5)
        assert harness.process.output == ["prepare"]
        harness.line(level="info", text="starting member default (ID 1) of cluster c1")
        harness.stop()
        harness.lines.clear()
    # It has no data yet from which to force a new cluster.
    harness.start(attrs.evolve(CONFIG, force_new_cluster=True))
    harness.run(0.5)
    harness.line(level="critical", text="contains no member data")
    harness.stop()


def test_joining_member_that_was_never_added_to_the_cluster_stores_no_identity(
    harness, monkeypatch
):
    facts = attrs.evolve(FACTS, members=FACTS.members[1:])
    responses = succeed(facts), succeed(facts)
    monkeypatch.setattr(
        "kvd.bootstrap.join.query_members", fake_member_query(*responses)
    )
    harness.start(EXISTING)
    harness.run(0.5)
    assert harness.process.output == ["prepare", 1]
    harness.line(
        level="critical", text="cannot start: initial-cluster: error validating"
    )
    harness.stop()
    assert not harness.disk.exists("/data/member/identity")


def test_stop_waits_for_a_disk_operation_in_progress(harness):
    harness.start()
    harness.worker.held = True
    harness.run(0.1)
    ended = []
    harness.service.stopService().addCallback(ended.append)
    harness.run(0.1)
    assert ended == []
    harness.worker.release()
    harness.run(0.5)
    assert ended == [None]
    assert harness.worker.stopped
    assert harness.reactor.getDelayedCalls() == []


def test_startup_exception_is_logged_with_its_traceback(harness, logged_failures):
    harness.start()
    harness.disk.make_directory = None
    harness.run(0.1)
    assert harness.process.output == ["prepare", 1]
    (failure,) = logged_failures
    assert failure.check(TypeError)
    logged_failures.clear()
    harness.stop()


@pytest.mark.source_only("patches compiled code")
def test_exception_in_raft_core_is_fatal(harness, monkeypatch, logged_failures):
    """The member must not keep running with partially updated state."""
    harness.start()
    harness.run()
    raft = harness.service._components.node._raft

    def tick():
        raise InvariantViolated("planted")

    monkeypatch.setattr(type(raft), "tick", staticmethod(tick))
    harness.run(0.5)
    assert harness.process.output == ["prepare", "serving", 1]
    line = harness.line(level="critical", text="InvariantViolated: planted")
    assert "restart it" in line
    assert all(failure.check(InvariantViolated) for failure in logged_failures)
    logged_failures.clear()
    harness.stop()


def test_data_lost_error_is_logged_with_recovery_advice(harness):
    harness.start()
    harness.run()
    error = DataLost(f"member 1 has already been bootstrapped{MISSING_DATA_ADVICE}")
    harness.service._on_fatal_error(error)
    line = harness.line(level="critical", text="member 1 has already been bootstrapped")
    assert "remove the member, add it again" in line
    assert line.endswith("; stopping this member")
    harness.stop()


def test_member_whose_state_diverged_exits_with_advice_and_refuses_to_restart(harness):
    harness.start()
    harness.run()
    harness.service._components.node._on_corrupt_state(
        "the state at log index 7 is wrong"
    )
    harness.run(0.1)
    assert harness.process.output == ["prepare", "serving", 1]
    line = harness.line(
        level="critical", text="the state at log index 7 is wrong; stopping"
    )
    assert "Move this member's data directory aside, keep it" in line
    assert "No data is lost" not in line
    harness.stop()
    harness.start()
    harness.run(0.1)
    text = "cannot start: data-dir: /data/member/quarantine: the state at log index 7"
    harness.line(level="critical", text=text)
    harness.stop()


def connect_client(harness):
    client = harness.service._components.site.buildProtocol(None)
    wire = Transport(client, harness.reactor)
    client.makeConnection(wire)
    return client, wire


@pytest.mark.parametrize("is_stopping", [False, True])
@pytest.mark.parametrize("sent", [0, 9])
def test_member_whose_state_diverged_serves_no_last_request(harness, sent, is_stopping):
    harness.start()
    harness.run()
    harness.fetch(PUT)
    client, wire = connect_client(harness)
    client.dataReceived(GET[:sent])
    if is_stopping:
        harness.service.stopService()
    harness.service._components.node._on_corrupt_state("the state is wrong")
    harness.run(0.1)
    client.dataReceived(GET[sent:])
    assert wire.value() == b""
    harness.line(level="info", text="stopped")


def test_stopping_sole_member_serves_a_last_lease_query(harness):
    service = harness.start()
    harness.run()
    request = b"POST /v3/lease/%b HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n%b"
    harness.fetch(request % (b"grant", 17, b'{"ID":7,"TTL":60}'))
    client, wire = connect_client(harness)
    service.stopService()
    harness.run(0.1)
    client.dataReceived(request % (b"timetolive", 8, b'{"ID":7}'))
    harness.run(0.1)
    assert b'"grantedTTL":"60"' in wire.value()
    harness.stop()


def test_member_that_lost_committed_entries_exits_and_refuses_to_restart(harness):
    harness.start()
    harness.run()
    harness.service._components.node.driver.fail(
        EntriesLost("index 9 is committed but")
    )
    harness.run(0.1)
    assert harness.process.output == ["prepare", "serving", 1]
    line = harness.line(level="critical", text="EntriesLost: index 9 is committed but")
    assert "Do not restart it on this data directory" in line
    assert "fix the cause and restart it" not in line
    harness.stop()
    harness.start()
    harness.run(0.1)
    line = harness.line(
        level="critical", text="member/quarantine: index 9 is committed"
    )
    assert "replace" in line
    assert "Lost log entries" in line
    assert "Inconsistent data" not in line
    harness.stop()


@pytest.mark.parametrize(
    ("snapshot_count", "begins"), [(3, "cannot start: "), (1000, "UpgradeRequired: ")]
)
def test_kvd_version_too_old_for_the_data_directory_exits_and_leaves_it_intact(
    harness, monkeypatch, snapshot_count, begins
):
    config = attrs.evolve(CONFIG, snapshot_count=snapshot_count)
    newer = partial(ClusterMachine, feature_level_max=NEWEST + 1)
    for start in range(2):
        with monkeypatch.context() as patched:
            patched.setattr("kvd.server.components.ClusterMachine", newer)
            harness.start(config)
            harness.run()
            assert b"kvd_feature_level %d\n" % (NEWEST + 1) in harness.fetch(METRICS)
            for _ in range(5):
                harness.fetch(PUT)
            assert (b'"prevNode"' in harness.fetch(PUT)) or not start
            harness.stop()
        if start == 0:
            harness.lines.clear()
            harness.start(config)
            harness.run(0.5)
            assert harness.process.output[-1] == 1
            assert "serving" not in harness.process.output
            text = (
                f"is at feature level {NEWEST + 1}, but this kvd release supports "
                "only up to"
            )
            line = harness.line(level="critical", text=text)
            assert line.startswith(begins)
            assert "install a newer kvd" in line
            harness.stop()


@pytest.mark.source_only("patches compiled code")
def test_failed_fsync_stops_the_member(harness, monkeypatch, logged_failures):
    harness.start()
    harness.run()
    monkeypatch.setattr(
        harness.service._components.storage,
        "_save",
        lambda *_: (_ for _ in ()).throw(StorageError("planted", path="/data/x")),
    )
    response = harness.fetch(PUT)
    assert b"201" not in response
    assert harness.process.output == ["prepare", "serving", 1]
    harness.line(level="critical", text="StorageError: /data/x: planted")
    logged_failures.clear()
    harness.stop()


def test_removed_member_exits_with_advice(harness):
    harness.start()
    harness.run()
    harness.service._components.node._on_removed("it was removed")
    assert harness.process.output == [
        "prepare",
        "serving",
        EXIT_NO_RESTART,
    ]
    harness.line(level="critical", text="Move its data directory /data")
    harness.stop()


def test_pending_requests_fail_immediately_on_a_removed_member(harness):
    harness.start()
    harness.run()
    harness.service._components.node.driver.stopped = (
        True  # so that no request completes
    )
    client = harness.service._components.site.buildProtocol(None)
    wire = Transport(client, harness.reactor)
    client.makeConnection(wire)
    client.dataReceived(PUT)
    assert wire.value() == b""
    harness.service._components.node._on_removed("it was removed")
    started = harness.reactor.seconds()
    harness.stop()
    assert b"etcdserver: server stopped" in wire.value()
    assert harness.reactor.seconds() - started < 1


def test_torn_wal_write_is_logged_as_a_warning(harness):
    harness.start()
    harness.run()
    harness.stop()
    name, _seal = harness.disk.list("/data/member/wal")
    file = harness.disk.append_to(f"/data/member/wal/{name}")
    file.append(b"\x01\x02\x03")  # a torn write
    file.close()
    harness.lines.clear()
    harness.start()
    harness.run()
    assert any(level == "warn" and name in text for level, text in harness.lines)
    harness.line(level="info", text="ready to serve")
    harness.stop()


def test_exception_when_starting_to_serve_stops_the_member(harness, monkeypatch):
    harness.start()
    harness.process.serving = None
    harness.run()
    assert harness.process.output == ["prepare", 1]
    harness.line(level="critical", text="TypeError")
    harness.stop()


def test_second_stop_call_waits_for_the_shutdown_already_in_progress(harness):
    """An application may stop its member, and then the reactor with all services."""
    service = harness.start()
    harness.run()
    harness.worker.held = True
    port = harness.reactor.ports["127.0.0.1", 2379]
    protocol = port.factory.buildProtocol(None)
    protocol.makeConnection(Transport(protocol, harness.reactor))
    protocol.dataReceived(b"PUT /v2/keys/a?value=1 HTTP/1.1\r\nHost: x\r\n\r\n")
    stops = [service.stopService()]
    harness.run(0.1)
    stops.append(service.stopService())
    harness.run(1)
    assert [stop.called for stop in stops] == [False, False]
    harness.worker.release()
    harness.run(7)
    stops.append(service.stopService())
    assert [stop.called for stop in stops] == [True, True, True]
    harness.line(level="info", text="stopped")


def test_member_stopped_before_it_has_a_leader_never_serves(harness):
    service = harness.start()
    while not service._components:
        assert harness.process.output == ["prepare"], harness.lines
        harness.reactor.advance(0)
    harness.stop()
    service._serve(service._components)
    reasons = []
    service.serving.addErrback(lambda failure: reasons.append(str(failure.value)))
    assert reasons == ["stopped before it could serve clients"]
    assert harness.process.output == ["prepare"]


@pytest.mark.source_only("patches compiled code")
@pytest.mark.parametrize("handed", [True, False])
def test_stopping_leader_transfers_leadership_before_closing_its_ports(
    harness, monkeypatch, handed
):
    """Checks only the shutdown order. tests/integration tests the real transfer."""
    backup = SimpleNamespace(start=list, stop=None, wait_for_timeline=None)
    monkeypatch.setattr(Components, "uploader", backup)
    calls = []

    def record(name, owner, method, fake=None):
        original = fake or getattr(owner, method)

        def call(*arguments, **named):
            values = [value for value in arguments if isinstance(value, int | float)]
            calls.append(
                (f"{name.format(*arguments)}.{method}", *values, *named.items())
            )
            return original(*arguments, **named)

        monkeypatch.setattr(owner, method, call)

    record("page", WebUi, "stop")
    metrics = ("http://127.0.0.1:9379",)
    service = harness.start(attrs.evolve(CONFIG, listen_metrics_urls=metrics))
    harness.run()
    parts = service._components
    record("backup", backup, "wait_for_timeline", lambda: succeed(None))
    record("backup", backup, "stop", lambda **_: succeed(None))
    record("placement", type(parts.node.placement), "stop")
    record("leadership", parts.node.leadership, "best_successor", lambda: 7)
    record("leadership", parts.node.leadership, "transfer", lambda _: succeed(handed))
    for name in "node", "v3_api", "memory_backstop", "transport", "password_threads":
        record(name, type(getattr(parts, name)), "stop")
    record("site", parts.site, "drain")
    record("metrics", service._probes, "drain")
    record("storage", parts.storage, "close")
    record("{0._option}", type(service._peer_ports), "close")
    harness.stop()
    assert list(dict.fromkeys(calls)) == [
        ("placement.stop",),
        ("backup.wait_for_timeline",),
        ("leadership.best_successor",),
        ("leadership.transfer", 7),
        ("page.stop",),
        ("listen-client-urls.close", ("accept_backlog", True)),
        ("site.drain", 5.0),
        ("memory_backstop.stop",),
        ("v3_api.stop",),
        ("password_threads.stop",),
        ("backup.stop", ("is_graceful", True)),
        ("node.stop",),
        ("listen-peer-urls.close",),
        ("transport.stop",),
        ("storage.close",),
        ("listen-metrics-urls.close",),
        ("metrics.drain", 5.0),
        ("listen-client-urls.close",),
    ]
    text = (
        "transferred leadership to 7"
        if handed
        else "leadership transfer to 7 timed out"
    )
    harness.line(level="info", text=text)


def test_member_and_cluster_ids_match_etcd():
    """The same URLs and token give the same IDs as in etcd."""
    service = MemberHarness().start()
    assert service is not None
    members = initial_member_records(Config())
    assert initial_member_identity(Config(), members) == Identity(
        0x8E9E05C52164694D, 0xCDF818194E3A8C32
    )
