"""A member in another process behind HTTP/1 and HTTP/2 sites, over TCP and mTLS."""

import asyncio
import ctypes
import os
import signal
import socket
import ssl
import struct
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

import pytest
from twisted.internet import endpoints, reactor
from twisted.internet.protocol import Factory
from twisted.internet.ssl import Certificate, PrivateCertificate, optionsForClientTLS
from twisted.protocols.policies import WrappingFactory
from twisted.web.resource import Resource
from twisted.web.server import Site

from kvd.client import TLS, aio, sync, v3
from kvd.embedding import remote_resource, tls_endpoint
from tests.conformance.programs import LONG_TIMEOUTS
from tests.integration.conftest import watchers
from tests.support.guarded_site import enable_auth
from tests.support.polling import WAIT_TIMEOUT_SECONDS, until
from tests.support.reactor_thread import react
from tests.support.servers import HOST, start_all
from tests.support.tls_members import CertificateDirectory, secure_port, tls_cluster
from tests.unit.cli.kvctl.conftest import run_kvctl
from tests.unit.embedding.mounted_helpers import http2_server
from tests.unit.net.tls.helpers import BOTH, Certificates

pytestmark = [
    pytest.mark.usefixtures("curl_installed"),
    # Twisted's own certificate classes use deprecated parts of pyOpenSSL.
    pytest.mark.filterwarnings("ignore:Passing pyOpenSSL:DeprecationWarning"),
]
HTTP1, HTTP2 = "--http1.1", "--http2-prior-knowledge"
VERSIONS = ("--http1.0", HTTP1, HTTP2)
WATCH = "/v2/keys/w?wait=true&stream=true"
SO_ATTACH_FILTER, BPF_RETURN = 26, 6


class Link:
    """A TCP endpoint that tracks its sockets, and can make the other host vanish."""

    def __init__(self, port):
        self._endpoint = endpoints.TCP4ClientEndpoint(reactor, HOST, port)
        self._sockets = []
        self._has_vanished = False

    def connect(self, factory):
        return self._endpoint.connect(factory).addCallback(self._track)

    def _track(self, protocol):
        self._sockets.append(protocol.transport.getHandle())
        if self._has_vanished:
            self.vanish()
        return protocol

    def open_sockets(self):
        return [sock for sock in self._sockets if sock.fileno() >= 0]

    def vanish(self):
        """Drop every packet that arrives, on new connections once they are open."""
        self._has_vanished = True
        program = ctypes.create_string_buffer(struct.pack("HBBI", BPF_RETURN, 0, 0, 0))
        option = struct.pack("HP", 1, ctypes.addressof(program))
        for sock in self.open_sockets():
            sock.setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER, option)


class ForwardingSite:
    """A site in the test's reactor thread, with one port for each HTTP version."""

    def __init__(self, stack, link, tls=None):
        self._stack, self.link = stack, link
        endpoint = endpoints.wrapClientTLS(tls, link) if tls else link
        site = Site(Resource())
        site.resource.putChild(b"kvd", remote_resource(reactor, endpoint))
        self.port = react(self._listen, site)
        self.url = f"http://{HOST}:{self.port}/kvd"
        http2 = Factory()
        http2.buildProtocol = lambda _: http2_server(site)
        self._http2_url = f"http://{HOST}:{react(self._listen, http2)}/kvd"

    async def _listen(self, reactor, factory):
        async def close(_):
            await port.stopListening()
            for client in list(clients.protocols):
                client.abortConnection()

        clients = WrappingFactory(factory)
        port = reactor.listenTCP(0, clients, interface=HOST)
        self._stack.callback(react, close)
        return port.getHost().port

    def curl(self, target, *flags):
        """Start a request. Its output is the response body, followed by the status."""
        url = self._http2_url if HTTP2 in flags else self.url
        command = ["curl", "-sNw", "%{http_code}", *flags, url + target]
        process = subprocess.Popen(command, stdout=subprocess.PIPE)
        self._stack.enter_context(process)
        self._stack.callback(process.kill)
        return process

    def send(self, target):
        """Send a GET request, and return the socket once the response has started."""
        client = socket.create_connection((HOST, self.port), WAIT_TIMEOUT_SECONDS)
        self._stack.enter_context(client)
        client.sendall(f"GET /kvd{target} HTTP/1.1\r\nHost: {HOST}\r\n\r\n".encode())
        assert client.recv(1)
        return client


def status_of(curl):
    """Return the status of a complete response, or None if curl reports a failure."""
    output, _ = curl.communicate(timeout=WAIT_TIMEOUT_SECONDS)
    return None if curl.returncode else int(output[-3:])


@pytest.fixture(scope="module")
def files(tmp_path_factory):
    return CertificateDirectory(tmp_path_factory.mktemp("certificates"))


@contextmanager
def running_member(directory, files):
    (member,) = tls_cluster(directory, files, 1)
    member.options |= {"host-whitelist": HOST, "body-timeout": 5000}
    start_all([member])
    try:
        yield member
    finally:
        member.kill()


@pytest.fixture(scope="module")
def member(tmp_path_factory, files):
    with running_member(tmp_path_factory.mktemp("member"), files) as member:
        yield member


@pytest.fixture
def make_site(files):
    """Return a function that starts a site. It uses mTLS if it has a user's name."""

    def read(*names):
        return b"".join((files.path / name).read_bytes() for name in names)

    def make(member, user=None, server_name=HOST):
        if user is None:
            return ForwardingSite(stack, Link(member.port))
        ca = Certificate.loadPEM(read("ca.pem"))
        own = read(f"client-{user}.pem", f"client-{user}.key")
        tls = optionsForClientTLS(server_name, ca, PrivateCertificate.loadPEM(own))
        return ForwardingSite(stack, Link(secure_port(member)), tls)

    with ExitStack() as stack:
        yield make


@pytest.fixture(params=[None, "bert"], ids=["tcp", "mtls"])
def site(request, make_site, member):
    """A site that must have no connection to its member after the test."""
    site = make_site(member, request.param)
    yield site
    until(lambda: not site.link.open_sockets(), site.link.open_sockets)


def start_watches(member, sites):
    """Watch over each HTTP version, and wait until every watch has had an event."""
    until(lambda: not watchers(member))
    watches = [site.curl(WATCH, version) for site in sites for version in VERSIONS]
    until(lambda: watchers(member) == len(watches))
    member.fetch("/v2/keys/w", "PUT", "value=2")
    for watch in watches:
        assert b'"action"' in watch.stdout.readline()
    return watches


def test_all_clients_and_kvctl_work_through_a_site(site):
    large = bytes(range(256)) * 4000

    async def use_twisted(reactor):
        client = v3.Client(reactor, [site.url])
        await client.put("large", large)
        await client.close()

    async def use_asyncio():
        async with aio.Client([site.url]) as client:
            return await client.get("large")

    react(use_twisted)
    assert asyncio.run(use_asyncio()).value == large
    flags = ("--api", "3", "--endpoints", site.url, *LONG_TIMEOUTS)
    with sync.Client([site.url]) as client, client.watch("a") as changes:
        assert run_kvctl(*flags, "put", "a", "1").status == 0
        assert changes.next(timeout=WAIT_TIMEOUT_SECONDS)
    for version in VERSIONS:
        read = site.curl("/v3/kv/range", version, "-d", '{"key":"bGFyZ2U="}')
        assert status_of(read) == 200


def test_contended_lock_leaves_no_watch_behind(site, member):
    def has_watches():
        return b"mvcc_watcher_total 0\n" not in member.fetch("/metrics")[2]

    def contend():
        with sync.Client([site.url]) as client, client.lock("lock"):
            pass

    until(lambda: not has_watches())
    with ThreadPoolExecutor() as pool, sync.Client([site.url]) as client:
        with client.lock("lock"):
            contender = pool.submit(contend)
            until(has_watches)
        contender.result()
    until(lambda: not has_watches())


def test_clients_that_leave_a_site_end_their_watches(site, member):
    for watch in start_watches(member, [site]):
        watch.kill()
    until(lambda: not watchers(member))


@pytest.mark.parametrize("version", [HTTP1, HTTP2])
def test_member_checks_host_and_origin_behind_a_site(site, version):
    def post(header):
        return status_of(site.curl("/v2/keys/q", version, "-dvalue=1", "-H", header))

    assert post("Sec-Fetch-Site: same-origin") == 201
    assert post("Origin: http://evil") == 403
    assert post("Host: evil") == 421


def test_rejection_of_a_body_that_is_still_being_sent_is_forwarded(site, tmp_path):
    (tmp_path / "body").write_bytes(b"value=" + b"x" * (20 << 20))
    put = site.curl("/v2/keys/a", "-XPUT", "--data-binary", f"@{tmp_path}/body")
    assert b"too large" in put.stdout.read()


def test_write_fails_over_if_a_site_cannot_verify_its_member(make_site, member):
    broken, working = make_site(member, "bert", "other.example"), make_site(member)
    assert status_of(broken.curl("/version")) == 503
    urls = [broken.url, working.url]
    with sync.Client(urls) as client:
        client.put("failover", "1")
    flags = ("--api", "3", "--endpoints", ",".join(urls), *LONG_TIMEOUTS)
    assert run_kvctl(*flags, "put", "failover", "2").status == 0


def test_anonymous_visitor_is_the_user_of_the_sites_certificate(
    make_site, files, tmp_path
):
    with running_member(tmp_path, files) as member:
        enable_auth(member)
        for user, status in ("root", 200), ("bert", 403):
            put = make_site(member, user).curl("/v3/kv/put", "-d", '{"key":"YQ=="}')
            assert status_of(put) == status


def test_killed_member_never_looks_like_a_success(make_site, files, tmp_path):
    with running_member(tmp_path, files) as member:
        sites = make_site(member), make_site(member, "bert")
        watches = start_watches(member, sites)
        os.kill(member.pid, signal.SIGSTOP)
        writes = [sites[0].curl("/v2/keys/a", "-XPUT", version) for version in VERSIONS]
        until(lambda: len(sites[0].link.open_sockets()) == 2 * len(VERSIONS))
    assert set(map(status_of, watches)) == {None}
    assert set(map(status_of, writes)) == {502}
    assert {status_of(site.curl("/version")) for site in sites} == {503}


def test_member_that_vanishes_silently_never_looks_like_a_success(
    make_site, files, tmp_path
):
    with running_member(tmp_path, files) as member:
        tcp, tls = sites = make_site(member), make_site(member, "bert")
        watches = start_watches(member, sites)
        for site in sites:
            site.link.vanish()
        writes = [tcp.curl("/v2/keys/a", "-XPUT", version) for version in VERSIONS]
        assert status_of(tls.curl("/v2/keys/a", "-XPUT")) == 503  # no handshake
        assert set(map(status_of, writes)) == {502}
        assert set(map(status_of, watches)) == {None}
        until(lambda: not tcp.link.open_sockets() + tls.link.open_sockets())


def test_site_drops_a_client_that_has_stopped_reading(make_site, member):
    site = make_site(member, "bert")
    site.send(WATCH)
    for _ in range(30):  # Each event has two values. Together they fill all buffers.
        member.fetch("/v2/keys/w", "PUT", "value=" + "x" * 1_000_000)
    member.fetch("/v2/keys/w", "DELETE")
    until(lambda: not site.link.open_sockets())


def test_client_cannot_leak_a_watch_by_making_the_site_stop_reading(make_site, member):
    site = make_site(member)
    client = site.send(WATCH)
    client.sendall(bytes(20_000))  # Twisted reads at most 16 KiB ahead.
    assert status_of(site.curl("/version")) == 200
    client.close()  # With the response unread, this is a reset.
    until(lambda: not site.link.open_sockets())


class TlsMember:
    """A TLS server that requires a certificate, and a site with ``tls_endpoint``."""

    def __init__(self, stack, directory):
        self._stack, self._directory = stack, directory
        self._listener = stack.enter_context(socket.create_server((HOST, 0)))
        self._listener.settimeout(WAIT_TIMEOUT_SECONDS)
        self.certificates = Certificates()
        self.issue("site", "first")
        self.tls_version = ssl.TLSVersion.TLSv1_3

    def issue(self, file, name, **options):
        """Replace a certificate, by default with one from the intermediate CA."""
        certificates = self.certificates
        options.setdefault("authority", certificates.middle)
        issued = certificates.issue(name, usage=BOTH, **options)
        certificates.add(file, issued, certificates.middle)
        for path, data in certificates.files.items():
            (self._directory / path).write_bytes(data)

    def start_site(self, host=HOST):
        tls = TLS.from_files(
            ca_file=self._directory / "ca.pem",
            cert_file=self._directory / "site.pem",
            key_file=self._directory / "site.key",
        )
        url = f"https://{host}:{self._listener.getsockname()[1]}"
        return ForwardingSite(self._stack, tls_endpoint(reactor, url, tls))

    def accept(self):
        """Complete a handshake, read a request, and return the connection."""
        directory = self._directory
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_verify_locations(directory / "ca.pem")
        context.load_cert_chain(directory / "server.pem", directory / "server.key")
        context.verify_mode = ssl.CERT_REQUIRED
        context.maximum_version = self.tls_version
        connection = context.wrap_socket(self._listener.accept()[0], server_side=True)
        assert self._stack.enter_context(connection).recv(4096)
        return connection

    def name_presented_by(self, site):
        """Serve one request, and return the common name of the site's certificate."""
        request = site.curl("/version")
        connection = self.accept()
        subject = dict(field for (field,) in connection.getpeercert()["subject"])
        connection.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
        assert status_of(request) == 200
        return subject["commonName"]


@pytest.fixture
def tls_member(tmp_path):
    with ExitStack() as stack:
        yield TlsMember(stack, tmp_path)


def test_tls_endpoint_sends_its_chain_and_follows_a_renewal(tls_member, tmp_path):
    site = tls_member.start_site()
    assert tls_member.name_presented_by(site) == "first"
    (tmp_path / "site.key").write_text("half written")
    assert tls_member.name_presented_by(site) == "first"
    tls_member.issue("site", "renewed")
    assert tls_member.name_presented_by(site) == "renewed"


@pytest.mark.parametrize(("host", "ca"), [("other.example", "ca"), (HOST, "other_ca")])
def test_tls_endpoint_sends_nothing_to_an_impostor(tls_member, host, ca):
    authority = getattr(tls_member.certificates, ca)
    tls_member.issue("server", "impostor", hosts=[host], authority=authority)
    write = tls_member.start_site().curl("/v2/keys/a", "-XPUT")
    with pytest.raises((ssl.SSLError, ConnectionError)):
        tls_member.accept()
    assert status_of(write) == 503


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
def test_write_that_was_sent_over_tls_never_gets_the_retryable_503(tls_member, version):
    tls_member.tls_version = version
    write = tls_member.start_site().curl("/v2/keys/a", "-XPUT")
    tls_member.accept().close()
    assert status_of(write) == 502


@pytest.mark.parametrize("host", [HOST, "localhost"])
def test_tls_endpoint_works_while_the_thread_pool_is_busy(tls_member, host):
    is_over = threading.Event()

    async def fill_pool(reactor):
        for _ in range(reactor.getThreadPool().max):
            reactor.callInThread(is_over.wait)

    try:
        react(fill_pool)
        assert tls_member.name_presented_by(tls_member.start_site(host)) == "first"
    finally:
        is_over.set()


@pytest.mark.parametrize(
    ("arguments", "error", "message"),
    [
        ((None, "https://a:1", TLS()), TypeError, "reactor"),
        ((reactor, b"https://a:1", TLS()), TypeError, "url"),
        ((reactor, "https://a:1", None), TypeError, "tls"),
        ((reactor, "http://a:1", TLS()), ValueError, "https://host:port"),
        ((reactor, "https://a:1/kvd", TLS()), ValueError, "https://host:port"),
        ((reactor, "https://a:1", TLS(b"nonsense")), ValueError, "PEM"),
    ],
)
def test_tls_endpoint_rejects_invalid_arguments(arguments, error, message):
    with pytest.raises(error, match=message):
        tls_endpoint(*arguments)
