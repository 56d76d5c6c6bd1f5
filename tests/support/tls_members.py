"""Helpers for members with TLS on both ports, and for their HTTPS clients."""

import http.client
import json
import ssl
import threading
import time
from pathlib import Path

from kvd.testing.servers import FORM
from tests.support.certificates import make_certificates
from tests.support.polling import WAIT_TIMEOUT_SECONDS
from tests.support.servers import (
    CHEAP_PASSWORDS,
    HOST,
    Implementation,
    Server,
    cluster,
    free_ports,
)


class CertificateDirectory:
    """A directory with a test CA and the certificates that it has issued."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.make("--client", "anna", "--client", "bert", "--client", "root")

    def make(self, *arguments: str) -> None:
        make_certificates([str(self.path), *arguments])

    def file(self, name: str) -> str:
        return str(self.path / name)

    def context(self, client: str = "") -> ssl.SSLContext:
        """The TLS context of a client."""
        made = ssl.create_default_context(cafile=self.file("ca.pem"))
        if client:
            made.load_cert_chain(
                self.file(f"client-{client}.pem"), self.file(f"client-{client}.key")
            )
        return made

    def options(self, **others: object) -> dict[str, object]:
        """Return member options that enable mutual TLS on the client and peer ports."""
        return {
            "client-transport-security": {
                "cert-file": self.file("server.pem"),
                "key-file": self.file("server.key"),
                "client-cert-auth": True,
                "trusted-ca-file": self.file("ca.pem"),
                "client-crl-file": self.file("crl.pem"),
            },
            "peer-transport-security": {
                "cert-file": self.file("peer.pem"),
                "key-file": self.file("peer.key"),
                "client-cert-auth": True,
                "trusted-ca-file": self.file("ca.pem"),
            },
            "tls-reload-interval": 200,
            **others,
        }


def tls_cluster(
    directory: Path,
    files: CertificateDirectory,
    size: int,
    make: Implementation = Implementation.KVD,
) -> list[Server]:
    """
    Create unstarted members with https URLs.

    Each also has a plain HTTP client port, which the tests use for monitoring.
    """
    servers = cluster(make, directory, size, **CHEAP_PASSWORDS)
    ports = free_ports(size)
    for server, port in zip(servers, ports, strict=True):
        plain = str(server.options["listen-client-urls"])
        secure = f"https://{HOST}:{port}"
        server.options |= files.options()
        server.options["listen-client-urls"] = f"{secure},{plain}"
        server.options["advertise-client-urls"] = secure
        for name in (
            "listen-peer-urls",
            "initial-advertise-peer-urls",
            "initial-cluster",
        ):
            server.options[name] = str(server.options[name]).replace("http:", "https:")
    return servers


def secure_port(server: Server) -> int:
    url = str(server.options["listen-client-urls"]).partition(",")[0]
    return int(url.rpartition(":")[2])


class Client:
    """An HTTPS client that opens a new connection for each request, unless ``keep``."""

    def __init__(self, server: Server, context: ssl.SSLContext, *, keep: bool) -> None:
        self._context = context
        self._keep = keep
        self._port = secure_port(server)
        self._connection: http.client.HTTPSConnection | None = None

    def fetch(
        self, path: str, method: str = "GET", form: str | None = None, **headers: str
    ) -> tuple[int, object]:
        """
        Send a request, and return its status and JSON body.

        :raises OSError: if the handshake or the connection fails.
        """
        connection = self._connection or http.client.HTTPSConnection(
            HOST, self._port, timeout=WAIT_TIMEOUT_SECONDS, context=self._context
        )
        self._connection = None
        try:
            given = {**(FORM if form else {}), **headers}
            connection.request(method, path, form, given)
            response = connection.getresponse()
            body = response.read()
        except OSError, http.client.HTTPException:
            connection.close()
            raise
        if self._keep:
            self._connection = connection
        else:
            connection.close()
        return response.status, json.loads(body or b"null")

    def close(self) -> None:
        if self._connection is not None:
            self._connection.close()


class LoadThread(threading.Thread):
    """
    A thread that repeatedly writes and reads a key, and records unexpected responses.
    """

    def __init__(self, client: Client, key: str) -> None:
        super().__init__()
        self._client = client
        self._key = key
        self._ending = threading.Event()
        self.done = 0
        self.errors: list[str] = []

    def run(self) -> None:
        while not self._ending.is_set() and not self.errors:
            try:
                wrote, _ = self._client.fetch(
                    f"/v2/keys/{self._key}", "PUT", f"value={self.done}"
                )
                read, event = self._client.fetch(f"/v2/keys/{self._key}?quorum=true")
            except (OSError, http.client.HTTPException) as problem:
                self.errors.append(repr(problem))
                break
            seen = event["node"]["value"] if read == 200 else ""
            if {wrote, read} & {500, 503}:
                continue  # brief loss of the leader on a busy machine
            if wrote not in {200, 201} or seen != str(self.done):
                self.errors.append(f"{wrote} {read} {seen} after {self.done}")
            self.done += 1
            time.sleep(0.02)
        self._client.close()

    def end(self) -> None:
        self._ending.set()
        self.join(WAIT_TIMEOUT_SECONDS)
