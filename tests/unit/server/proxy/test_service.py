"""The proxy service, with a fake reactor, disk and worker thread."""

import json
from random import Random

import attrs
import pytest
from twisted.internet.defer import Deferred
from twisted.internet.error import ConnectionDone
from twisted.python.failure import Failure

from kvd.base.process.descriptors import ConnectionLimits
from kvd.config import Config
from kvd.errors import ConfigError, KvdError
from kvd.net.tls.certificates import issue
from kvd.net.tls.material import utc_now
from kvd.server.proxy.service import ProxyService
from tests.simulator.disks import FaultyDisk
from tests.unit.server.harness import Process as MemberProcess
from tests.unit.server.harness import Reactor, Worker, recording_log
from tests.unit.server.proxy.wires import Wire

CONFIG = Config(
    proxy="on",
    data_dir="/data",
    listen_client_urls=("http://127.0.0.1:2379",),
    listen_metrics_urls=("http://127.0.0.1:2381",),
    initial_cluster=(("m", ("http://10.0.0.1:2380",)),),
)
MEMBERS = [
    {
        "id": 1,
        "peerURLs": ["http://10.0.0.2:2380"],
        "name": "m",
        "clientURLs": ["http://10.0.0.2:2379"],
    }
]
GET = b"GET /v2/keys/a HTTP/1.1\r\nHost: x\r\n\r\n"


class Process(MemberProcess):
    def prepare(self, *, sockets_per_client=1):
        self.output.append(("prepare", sockets_per_client))
        return self.capacity


class ProxyMachine:
    """A fake machine on which a proxy can be started and restarted."""

    process_kind = Process

    def __init__(self):
        self.disk = FaultyDisk(Random(1))
        self.lines = []

    def start(self, config=CONFIG, *, taken=(), **others):
        self.reactor = Reactor()
        self.reactor.taken = set(taken)
        self.process = self.process_kind()
        self.service = ProxyService(
            reactor=self.reactor,
            config=config,
            process=self.process,
            disk=self.disk,
            worker=Worker(self.reactor),
            **others,
        )
        self.served = []
        self.service.serving.addCallbacks(
            self.served.append, lambda f: f.trap(KvdError)
        )
        self.service.startService()
        self.run()
        return self

    def run(self, seconds=0.1):
        for _ in range(int(seconds / 0.01)):
            self.reactor.advance(0.01)

    def pending_connections(self):
        """Return the host and port of each pending connection attempt."""
        return [(tcpclient[0], tcpclient[1]) for tcpclient in self.reactor.tcpClients]

    def connect(self):
        """Complete the latest connection attempt, and return its transport."""
        _, _, factory, _, _ = self.reactor.tcpClients.pop()
        protocol = factory.buildProtocol(None)
        return protocol, Wire(protocol, self.reactor)

    def refuse_connections(self):
        """Fail the latest connection attempt."""
        _, _, factory, _, _ = self.reactor.tcpClients.pop()
        factory.clientConnectionFailed(None, Failure(ConnectionDone()))
        self.run()

    def send_member_list(self, members=MEMBERS):
        """
        Respond like etcd: fail the AMP query, then send the member list over HTTP.
        """
        self.refuse_connections()
        protocol, transport = self.connect()
        assert transport.value().startswith(b"GET /members HTTP/1.1\r\n")
        body = json.dumps(members).encode()
        head = b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n" % len(body)
        protocol.dataReceived(head + body)
        self.run()
        return self

    def client(self, port=2379):
        protocol = self.reactor.ports["127.0.0.1", port].factory.buildProtocol(None)
        return protocol and Wire(protocol, self.reactor)

    def probe(self, path):
        wire = self.client(2381)
        wire.protocol.dataReceived(GET.replace(b"/v2/keys/a", path))
        self.run()
        return wire.value().decode()

    def stop(self):
        ended = []
        self.service.stopService().addCallback(ended.append)
        for _ in range(300):
            if ended:
                return
            self.reactor.advance(0.05)
        pytest.fail("the service does not stop")

    def line(self, level, text):
        found = [line for line in self.lines if line[0] == level and text in line[1]]
        assert len(found) == 1, (text, self.lines)
        return found[0][1]


@pytest.fixture
def harness():
    yield from recording_log(ProxyMachine(), "kvd.server.proxy")


def test_proxy_fetches_the_member_list_and_then_serves(harness):
    harness.start(warnings=["option x is odd"], source="kvd.yml")
    assert not harness.reactor.ports["127.0.0.1", 2379].reading
    assert harness.pending_connections() == [("10.0.0.1", 2380)]
    assert harness.served == []
    harness.send_member_list()
    assert harness.served == [None]
    assert harness.process.output == [("prepare", 2), "serving"]
    assert harness.reactor.ports["127.0.0.1", 2379].reading
    harness.line("warn", "option x is odd")
    harness.line("info", "configuration from kvd.yml")
    harness.line("info", "clients on http://127.0.0.1:2379")
    harness.line("info", "peer URLs http://10.0.0.1:2380")
    harness.line("info", "ready to serve")
    transport = harness.client()
    assert harness.pending_connections() == [("10.0.0.2", 2379)]
    protocol, upstream = harness.connect()
    transport.protocol.dataReceived(GET)
    assert upstream.value() == GET
    protocol.dataReceived(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok")
    assert transport.value().endswith(b"\r\n\r\nok")
    harness.stop()
    harness.line("info", "stopped")


def test_proxy_serves_and_keeps_retrying_if_no_peer_responds(harness):
    harness.start()
    harness.refuse_connections()
    harness.refuse_connections()
    assert harness.served == [None]
    assert harness.client().state == "closed"
    assert " 503 " in harness.probe(b"/readyz")
    assert " 200 " in harness.probe(b"/livez")
    harness.run(1.1)
    harness.send_member_list()
    assert " 200 " in harness.probe(b"/readyz")
    harness.client()
    assert harness.pending_connections() == [("10.0.0.2", 2379)]
    harness.stop()


def test_restarted_proxy_queries_the_saved_peer_urls(harness):
    harness.start().send_member_list()
    harness.stop()
    harness.lines.clear()
    harness.start()
    harness.line("info", "http://10.0.0.2:2380 (read from the data directory)")
    assert harness.pending_connections() == [("10.0.0.2", 2380)]
    harness.stop()


def test_proxy_queries_the_peer_urls_passed_to_its_constructor(harness):
    harness.start(peer_urls=["http://10.9.9.9:2380"])
    assert harness.pending_connections() == [("10.9.9.9", 2380)]
    harness.stop()


@pytest.mark.parametrize(
    "options", [{"proxy": "readonly"}, {"listen_client_urls": ("https://127.0.0.1:1",)}]
)
def test_embedded_proxy_rejects_options_that_need_http(harness, options):
    harness.start(attrs.evolve(CONFIG, **options))
    harness.line("critical", "use a load balancer")
    assert not harness.reactor.ports
    harness.stop()


def test_host_whitelist_causes_a_warning(harness):
    harness.start(attrs.evolve(CONFIG, host_whitelist=("kvd",)))
    harness.line("warn", "ignores host-whitelist")
    harness.stop()


def test_client_connections_are_limited_by_the_file_descriptor_limit(harness):
    class Poor(Process):
        def __init__(self):
            super().__init__(room=ConnectionLimits(clients=1, handshakes=1))

    harness.process_kind = Poor
    harness.start()
    harness.send_member_list()
    assert '\nkvd_limit{option="connections-max"} 1\n' in harness.probe(b"/metrics")
    assert harness.client().state == "open"
    assert harness.client() is None
    harness.stop()


def test_metrics_report_the_expiry_of_the_peer_certificate(harness, tmp_path):
    issued = issue(None, "proxy", now=utc_now(), days=5)
    (certificate := tmp_path / "peer.pem").write_bytes(issued.certificate_pem)
    (key := tmp_path / "peer.key").write_bytes(issued.key_pem)
    files = {"peer_cert_file": str(certificate), "peer_key_file": str(key)}
    harness.start(attrs.evolve(CONFIG, **files)).send_member_list()
    page = harness.probe(b"/metrics")
    harness.stop()
    assert '\nkvd_certificate_days_left{file="peer-cert-file"} 4.9' in page


def test_metrics_report_forwarded_connections(harness):
    harness.start().send_member_list()
    harness.client()
    harness.connect()
    harness.client()
    harness.refuse_connections()
    page = harness.probe(b"/metrics")
    for line in (
        "kvd_proxy_connections_forwarded_total 1",
        "kvd_proxy_connections_dropped_total 1",
        "kvd_proxy_endpoints 1",
        "kvd_proxy_endpoints_available 0",
        "kvd_connections 1",
        "kvd_event_loop_stalls_total 0",
    ):
        assert f"\n{line}\n" in page, line
    assert "process_open_fds" in page
    harness.stop()


def test_startup_fails_if_the_port_is_in_use(harness):
    harness.start(taken={2379})
    assert harness.process.output == [("prepare", 2), 1]
    assert "listen-client-urls" in harness.line("critical", "Address already in use")
    harness.stop()


def test_startup_fails_if_the_data_directory_is_locked(harness):
    first = harness.start()
    reactor, service = first.reactor, first.service
    harness.start()
    assert harness.process.output == [("prepare", 2), 1]
    harness.line(
        "critical",
        "cannot start: data-dir: /data/lock: the directory is in use by another kvd",
    )
    harness.stop()
    harness.reactor, harness.service = reactor, service
    harness.stop()


def test_startup_fails_if_the_peer_url_file_is_unreadable(harness):
    harness.disk.make_directory("/data/proxy")
    file = harness.disk.create("/data/proxy/cluster")
    file.append(b"nonsense")
    file.close()
    harness.start()
    assert harness.process.output == [("prepare", 2), 1]
    harness.line("critical", "cannot start: data-dir: /data/proxy/cluster: ")
    harness.stop()


def test_startup_fails_on_an_unexpected_exception(harness, logged_failures):
    class Failing(Process):
        def prepare(self, *, sockets_per_client=1):
            raise ZeroDivisionError

    harness.process_kind = Failing
    harness.start()
    assert harness.process.output == [1]
    assert logged_failures.pop().check(ZeroDivisionError)
    harness.stop()


def test_stopping_the_proxy_cancels_its_initial_member_list_query(harness):
    harness.start()
    assert harness.served == []
    harness.stop()
    assert harness.served == []
    assert harness.process.output == [("prepare", 2)]


def test_stop_unlocks_the_data_directory(harness):
    harness.start()
    harness.stop()
    assert not harness.disk.locked
    assert harness.reactor.ports["127.0.0.1", 2379].closed


def test_second_stop_call_waits_for_the_shutdown_already_in_progress(harness):
    service = harness.start().service
    stops = [service.stopService(), service.stopService()]
    harness.run(6)
    stops.append(service.stopService())
    assert [stop.called for stop in stops] == [True, True, True]
    harness.line("info", "stopped")


def test_proxy_keeps_running_if_peer_urls_cannot_be_saved(harness):
    harness.start()
    harness.disk.failing_syncs = 1
    harness.send_member_list()
    assert harness.served == [None]
    harness.line("error", "cannot save the peer URLs")
    harness.stop()


NOWHERE = attrs.evolve(CONFIG, initial_cluster=())


class FakeDiscovery:
    """A fake discovery whose result the test supplies."""

    def __init__(self):
        self.requests = 0
        self.notified = Deferred()

    async def __call__(self):
        self.requests += 1
        return await self.notified


def test_proxy_finds_the_members_by_discovery(harness):
    find = FakeDiscovery()
    harness.start(NOWHERE, find=find)
    assert harness.pending_connections() == []
    find.notified.callback(("http://10.0.0.1:2380",))
    harness.run()
    assert harness.pending_connections() == [("10.0.0.1", 2380)]
    harness.send_member_list()
    assert harness.served == [None]
    harness.stop()
    # The discovered URLs were saved, so the next start skips discovery.
    harness.start(NOWHERE, find=find)
    assert harness.pending_connections() == [("10.0.0.2", 2380)]
    assert find.requests == 1
    harness.stop()


def test_proxy_with_known_peer_urls_skips_discovery(harness):
    find = FakeDiscovery()
    harness.start(find=find)
    assert harness.pending_connections() == [("10.0.0.1", 2380)]
    assert find.requests == 0
    harness.stop()


def test_proxy_startup_fails_if_discovery_fails(harness):
    find = FakeDiscovery()
    harness.start(NOWHERE, find=find)
    find.notified.errback(ConfigError(["discovery-srv: nobody"]))
    harness.run()
    harness.line("critical", "cannot start: discovery-srv: nobody")
    assert harness.process.output == [("prepare", 2), 1]
    harness.stop()


def test_stop_cancels_discovery(harness):
    harness.start(NOWHERE, find=FakeDiscovery())
    harness.stop()
    assert not any(level == "critical" for level, _ in harness.lines)
    assert harness.process.output == [("prepare", 2)]
