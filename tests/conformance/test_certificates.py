"""
Certificates that work with etcd work with kvd, and no others.

Clients are compared on real members. Servers are compared with etcdctl: kvctl, the
Python client and a member's outbound peer connections must trust the same ones.
"""

import io
import os
import socket
import ssl
import subprocess
import threading
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import count
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.serialization import Encoding
from cryptography.x509.oid import ExtendedKeyUsageOID as Usage
from twisted.internet.task import Clock

from kvd.base.process.key_files import read_key_file
from kvd.cli.kvctl import program
from kvd.cli.kvctl.connection.tls import TlsFiles
from kvd.cli.kvctl.streams import Streams
from kvd.client import TLS, ClientError
from kvd.client.sync import Client
from kvd.net.tls.port import TlsPort
from kvd.net.tls.settings import TlsSettings
from tests.conformance.certificate_cases import (
    CA,
    CASES,
    CRL,
    HOSTS,
    issue,
    key_pem,
    pem,
    usages,
)
from tests.support.servers import HOST, Implementation, free_ports, single_member
from tests.unit.net.tls.helpers import TlsSession

# The tests parse a certificate whose common name is too long.
pytestmark = pytest.mark.filterwarnings("ignore:Attribute's length")
SERVER_CASES = [case for case in CASES if case.is_for_servers]


def save(directory: Path, trusted, presented) -> tuple[str, str, str]:
    """Write the trusted certificates, the chain and its key, and return the paths."""
    contents = pem(*trusted), pem(*presented), key_pem(presented[0])
    paths = [directory / name for name in ("ca.pem", "chain.pem", "chain.key")]
    for path, data in zip(paths, contents, strict=True):
        path.write_bytes(data)
    return tuple(map(str, paths))


@pytest.fixture(scope="module")
def members(oracle, tmp_path_factory):
    """An etcd and a kvd member that trust every case, each with its TLS port."""
    directory = tmp_path_factory.mktemp("certificates")
    trusted = dict.fromkeys(anchor for case in CASES for anchor in case.trusted)
    ca, certificate, key = save(directory, trusted, [issue("member", None, CA, HOSTS)])
    (directory / "crl").write_bytes(CRL)
    started = []
    for make, port in zip(Implementation, free_ports(2), strict=True):
        server = single_member(make, directory / make.value)
        server.options["listen-client-urls"] += f",https://{HOST}:{port}"
        options = {
            "cert-file": certificate,
            "key-file": key,
            "trusted-ca-file": ca,
            "client-cert-auth": True,
            "client-crl-file": str(directory / "crl"),
        }
        if make is Implementation.ETCD:
            # etcd takes a revocation list only as a flag.
            flags = [f"--{k}={v}" for k, v in (server.options | options).items()]
            server._command = lambda _, flags=flags: ["etcd", "--enable-v2", *flags]
        else:
            server.options |= options
        server.start()
        started.append((server, port))
    try:
        for server, _ in started:
            server.wait_ready()
        yield started
        _, (kvd, _) = started
        assert "Warning" not in kvd.final_log()
    finally:
        for server, _ in started:
            server.kill()


def accepts_client(port: int, certificate: str, key: str) -> bool:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    context.set_ciphers("DEFAULT:@SECLEVEL=0")
    context.load_cert_chain(certificate, key)
    plain = socket.create_connection((HOST, port), 60)
    with suppress(ssl.SSLError, ConnectionError), context.wrap_socket(plain) as secured:
        secured.sendall(b"GET /version HTTP/1.1\r\nHost: kvd\r\n\r\n")
        return secured.recv(100).startswith(b"HTTP/1.1 200")
    return False


@pytest.mark.parametrize("case", CASES, ids=lambda case: case.name)
def test_member_accepts_the_same_client_certificates_as_etcd(members, case, tmp_path):
    _, certificate, key = save(tmp_path, case.trusted, case.presented)
    etcd, kvd = (accepts_client(port, certificate, key) for _, port in members)
    assert (etcd, kvd) == (case.is_accepted, case.kvd_accepts)


class RequestCounter(BaseHTTPRequestHandler):
    """Counts each request, which shows that its client trusts the server."""

    def do_GET(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.server.request_count += 1
        self.send_error(404)

    do_POST = do_GET

    def log_message(self, *_):
        pass


@pytest.fixture(scope="module")
def https_server():
    """An HTTPS server that counts requests. Tests set its ``context``."""

    class Server(ThreadingHTTPServer):
        request_count = 0

        def finish_request(self, request, address):
            with (
                suppress(OSError),
                self.context.wrap_socket(request, server_side=True) as secured,
            ):
                super().finish_request(secured, address)

    with Server((HOST, 0), RequestCounter) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield server
        server.shutdown()


def use_etcdctl(url, ca):
    command = ["etcdctl", "--endpoints", url, "--ca-file", ca, "--no-sync", "get", "a"]
    subprocess.run(
        command, env=os.environ | {"ETCDCTL_API": "2"}, capture_output=True, check=False
    )


def use_kvctl(url, ca):
    streams = Streams(io.BytesIO(), io.StringIO(), io.StringIO())
    program.run(["--endpoints", url, "--cacert", ca, "get", "a"], {}, streams)


def use_client(url, ca):
    with suppress(ClientError), Client([url], tls=TLS.from_files(ca_file=ca)) as client:
        client.get("a")


@pytest.mark.parametrize("case", SERVER_CASES, ids=lambda case: case.name)
def test_clients_trust_the_same_servers_as_etcdctl(
    oracle, https_server, case, tmp_path
):
    ca, certificate, key = save(tmp_path, case.trusted, case.presented)
    https_server.context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    https_server.context.load_cert_chain(certificate, key)
    verdicts = {}
    for use in (use_etcdctl, use_kvctl, use_client):
        before = https_server.request_count
        use(f"https://{HOST}:{https_server.server_port}", ca)
        verdicts[use.__name__] = https_server.request_count > before
    assert verdicts == dict.fromkeys(verdicts, case.is_accepted)


def test_kvctl_does_not_trust_system_cas_while_its_ca_file_is_rewritten(
    https_server, tmp_path, monkeypatch
):
    public = issue("public", None, CA)
    system, certificate, key = save(tmp_path, [public], [issue("app", public, HOSTS)])
    monkeypatch.setenv("SSL_CERT_FILE", system)
    https_server.context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    https_server.context.load_cert_chain(certificate, key)
    own, private = tmp_path / "own.pem", pem(issue("private", None, CA))
    own.write_bytes(private)
    files = TlsFiles(ca=str(own))

    def dial():
        plain = socket.create_connection((HOST, https_server.server_port), 60)
        if next(attempts) == 1:
            own.write_bytes(b"")
        return plain

    def unverified_context(self, original=TlsFiles.unverified_context):
        own.write_bytes(private)
        return original(self)

    attempts = count()
    monkeypatch.setattr(TlsFiles, "unverified_context", unverified_context)
    with pytest.raises(ssl.SSLCertVerificationError):
        files.connect(dial, files.context(), HOST).close()


@pytest.mark.parametrize("case", SERVER_CASES, ids=lambda case: case.name)
def test_peers_trust_each_other_and_name_an_unusable_certificate(case, tmp_path):
    ca, certificate, key = save(tmp_path, case.trusted, case.presented)
    settings = TlsSettings(
        prefix="peer-", cert_file=certificate, key_file=key, trusted_ca_file=ca
    )
    port = TlsPort(settings, "peer", read_key_file, Clock(), 5.0, 10)
    assert bool(TlsSession(port, port, host=HOST).end().output) is case.is_accepted
    assert bool([*port.own_certificate_problems([HOST])]) is not case.is_accepted


@pytest.mark.parametrize("usage", [Usage.SERVER_AUTH, Usage.EMAIL_PROTECTION])
def test_client_trusts_a_system_ca_whose_serial_number_is_zero(
    https_server, tmp_path, monkeypatch, usage
):
    """Go Daddy's root is one. The signature of a root is not verified."""
    root = issue("system", None, CA, usages(usage), serial=1)
    ca, certificate, key = save(tmp_path, [], [issue("app", root, HOSTS)])
    der = root.certificate.public_bytes(Encoding.DER)
    zeroed = der.replace(
        bytes.fromhex("a003020102020101"), bytes.fromhex("a003020102020100")
    )
    Path(ca).write_text(ssl.DER_cert_to_PEM_cert(zeroed))
    monkeypatch.setenv("SSL_CERT_FILE", ca)
    https_server.context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    https_server.context.load_cert_chain(certificate, key)
    before, url = (
        https_server.request_count,
        f"https://{HOST}:{https_server.server_port}",
    )
    with suppress(ClientError), Client([url]) as client:
        client.get("a")
    assert (https_server.request_count > before) is (usage == Usage.SERVER_AUTH)
