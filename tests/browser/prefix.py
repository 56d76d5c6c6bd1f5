"""A test reverse proxy that serves a member under a path prefix."""

import socket
from contextlib import suppress
from threading import Thread

from tests.support.servers import HOST

_HEAD_END = b"\r\n\r\n"


class PrefixProxy:
    """
    Forwards ``/PREFIX/...`` as ``/...``, unbuffered, with one request per connection.

    :param host: replaces the ``Host`` header, as some proxies do. None keeps it.
    """

    def __init__(self, port: int, prefix: str, *, host: str | None = None) -> None:
        self._port = port
        self._prefix = prefix.encode()
        self._host = host
        self._listener = socket.create_server((HOST, 0))
        self.url = f"http://{HOST}:{self._listener.getsockname()[1]}{prefix}"
        Thread(target=self._accept, daemon=True).start()

    def close(self) -> None:
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()

    def _accept(self) -> None:
        with suppress(OSError):
            while True:
                client, _ = self._listener.accept()
                Thread(target=self._serve, args=(client,), daemon=True).start()

    def _serve(self, client: socket.socket) -> None:
        with client, suppress(OSError):
            data = b""
            while _HEAD_END not in data:
                chunk = client.recv(65536)
                if not chunk:
                    return
                data += chunk
            head, _, body = data.partition(_HEAD_END)
            with socket.create_connection((HOST, self._port)) as member:
                member.sendall(self._rewrite_request(head) + _HEAD_END + body)
                Thread(target=_copy, args=(client, member), daemon=True).start()
                _copy(member, client)

    def _rewrite_request(self, head: bytes) -> bytes:
        line, *fields = head.split(b"\r\n")
        method, target, version = line.split(b" ")
        assert target.startswith(self._prefix), target
        kept = [item for item in fields if not item.lower().startswith(b"connection:")]
        if self._host is not None:
            kept = [item for item in kept if not item.lower().startswith(b"host:")]
            kept.append(f"Host: {self._host}".encode())
        target = target.removeprefix(self._prefix)
        line = b" ".join((method, target, version))
        return b"\r\n".join((line, *kept, b"Connection: close"))


def _copy(source: socket.socket, sink: socket.socket) -> None:
    """Copy all data from one socket to another, then half-close the destination."""
    with suppress(OSError):
        while data := source.recv(65536):
            sink.sendall(data)
    with suppress(OSError):
        sink.shutdown(socket.SHUT_WR)
