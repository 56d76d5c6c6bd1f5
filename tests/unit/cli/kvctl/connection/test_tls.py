"""Tests which servers kvctl trusts, and its error messages about TLS."""

import os
import socket
import ssl
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from http.client import BadStatusLine, RemoteDisconnected

import pytest

from kvd.cli.kvctl.connection.tls import TlsFiles
from kvd.cli.kvctl.connection.transport import (
    BlockingTransport,
    ClientRequest,
    TransportSettings,
)
from kvd.cli.kvctl.errors import CommandError, EndpointFailed, error_text
from kvd.net.endpoint import parse_endpoint
from kvd.net.retry_rules import Verdict
from kvd.net.tls.certificates import SERVER
from tests.support.certificates import make_certificates
from tests.unit.net.tls.helpers import Certificates


@pytest.fixture(scope="module")
def cert_dir(tmp_path_factory):
    made = tmp_path_factory.mktemp("certificates")
    make_certificates([str(made), "--client", "anna", "--client", "bert"])
    (made / "text.pem").write_text("no certificate")
    return made


def files(cert_dir, *names):
    return TlsFiles(*(str(cert_dir / name) if name else "" for name in names))


def check_error(given):
    with pytest.raises(CommandError) as caught:
        given.check()
    assert caught.value.status == 1
    return caught.value.text


def test_valid_or_absent_tls_files_are_accepted(cert_dir):
    TlsFiles().check()
    files(cert_dir, "ca.pem").check()
    files(cert_dir, "ca.pem", "client-anna.pem", "client-anna.key").check()


def test_certificate_without_key_is_rejected(cert_dir):
    cert = str(cert_dir / "client-anna.pem")
    text = "a client certificate needs both --cert and --key"
    assert check_error(TlsFiles(certificate=cert)) == text


@pytest.mark.parametrize(
    "names",
    [("no.pem",), ("", "no.pem", "client-anna.key"), ("", "client-anna.pem", "no.pem")],
)
def test_missing_tls_file_is_named_in_error(cert_dir, names):
    missing = cert_dir / "no.pem"
    assert (
        check_error(files(cert_dir, *names))
        == f"cannot read {missing}: no such file or directory"
    )


@pytest.mark.parametrize(
    ("names", "named"),
    [
        (("text.pem",), "text.pem"),
        (("", "text.pem", "client-anna.key"), "text.pem"),
        (("", "client-anna.pem", "client-bert.key"), "client-bert.key"),
    ],
)
def test_invalid_tls_file_is_named_in_error(cert_dir, names, named):
    assert named in check_error(files(cert_dir, *names))


def tls_error(reason):
    error = ssl.SSLError(1, reason)
    error.reason = reason
    return error


@pytest.mark.parametrize(
    ("error", "text"),
    [
        (RemoteDisconnected("nothing came"), "nothing came"),
        (BadStatusLine("SSH-2.0\r\n"), 'not an HTTP response: "SSH-2.0\\r\\n"'),
        (OSError(113, "No route to host"), "no route to host"),
        (OSError("odd"), "odd"),
        (TimeoutError(), "TimeoutError"),
        (
            tls_error("TLSV1_ALERT_UNKNOWN_CA"),
            "the server rejected the client certificate: unknown CA",
        ),
    ],
)
def test_connection_errors_are_formatted_as_one_line(error, text):
    assert error_text(error) == text


def test_plain_text_after_the_request_was_sent_leaves_the_outcome_unknown(cert_dir):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(cert_dir / "server.pem", cert_dir / "server.key")

    def serve(listener):
        with context.wrap_socket(listener.accept()[0], server_side=True) as accepted:
            accepted.recv(1000)
            # A proxy reports its timeout, although the member received the request.
            os.write(accepted.fileno(), b"HTTP/1.1 504 Gateway Timeout\r\n\r\n")

    settings = TransportSettings(20.0, 20.0, 100, files(cert_dir, "ca.pem"))
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        ThreadPoolExecutor() as pool,
    ):
        serving = pool.submit(serve, listener)
        endpoint = parse_endpoint(f"https://127.0.0.1:{listener.getsockname()[1]}")
        with pytest.raises(EndpointFailed) as caught:
            BlockingTransport(settings).send(endpoint, ClientRequest("PUT", "/"), None)
        serving.result()
    assert caught.value.verdict is Verdict.UNKNOWN


@pytest.fixture(scope="module")
def servers(tmp_path_factory):
    """A directory with ``ca.pem``, and the certificates that a server may present."""
    made, directory = Certificates(), tmp_path_factory.mktemp("servers")
    hosts = {"usage": SERVER, "hosts": ["localhost"]}
    made.add("untrusted", made.issue("server", authority=made.other_ca, **hosts))
    made.add("other host", made.issue("server", usage=SERVER, hosts=["other.example"]))
    made.add("common name only", made.issue("localhost", usage=SERVER))
    for name, data in made.files.items():
        (directory / name).write_bytes(data)
    return directory


def connect_to(servers, presented):
    """Connect to a server that pops a certificate from ``presented`` each time."""

    def serve(plain, name):
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(servers / f"{name}.pem", servers / f"{name}.key")
        with plain, suppress(OSError):
            context.wrap_socket(plain, server_side=True).close()

    def dial():
        near, far = socket.socketpair()
        pool.submit(serve, far, presented.pop(0))
        return near

    trusting = files(servers, "ca.pem")
    with ThreadPoolExecutor() as pool:
        trusting.connect(dial, trusting.context(), "localhost").close()


def test_server_cannot_replace_its_certificate_after_the_second_opinion(servers):
    """The third connection is unverified, so it must present what the second did."""
    connect_to(servers, ["untrusted", "server", "server"])
    with pytest.raises(ssl.SSLCertVerificationError):
        connect_to(servers, ["untrusted", "server", "untrusted"])


@pytest.mark.parametrize("name", ["untrusted", "other host", "common name only"])
def test_invalid_server_gets_no_unverified_connection(servers, name, monkeypatch):
    # --cacert replaces the system's CAs, which would trust the first certificate.
    monkeypatch.setenv("SSL_CERT_FILE", str(servers / "other-ca.pem"))
    presented = [name] * 3
    with pytest.raises(ssl.SSLCertVerificationError):
        connect_to(servers, presented)
    assert presented == [name]
