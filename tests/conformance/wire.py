"""A minimal HTTP/1.1 client that returns responses exactly as they were received."""

import socket
import ssl
from typing import NamedTuple

HOST = "127.0.0.1"
PROBE = b"GET /probe HTTP/1.1\r\nHost: probe\r\n\r\n"


class WireResponse(NamedTuple):
    """
    An HTTP response as it was received.

    :ivar status: the complete status line.
    :ivar headers: the headers, in their original order and spelling.
    :ivar framing: how the body was delimited: length, chunked, close or none.
    :ivar chunks: the chunks of the body. An unchunked body is a single chunk.
    :ivar complete: False if the connection closed or timed out before the body ended.
    """

    status: str
    headers: tuple[tuple[str, str], ...]
    framing: str
    chunks: tuple[bytes, ...]
    complete: bool

    @property
    def code(self) -> int:
        return int(self.status.split()[1])

    @property
    def body(self) -> bytes:
        return b"".join(self.chunks)

    def header(self, name: str) -> str | None:
        """Return the first value of a header, matching its name case-sensitively."""
        for key, value in self.headers:
            if key == name:
                return value
        return None


class ConnectionClosed(Exception):
    """The server closed the connection while a response was expected."""


class ResponseTimeout(Exception):
    """No response arrived before the timeout."""


class TlsPort(int):
    """A port number that makes :class:`Connection` use TLS."""

    context: ssl.SSLContext


class Connection:
    """A blocking HTTP connection. Each read times out after ``timeout_seconds``."""

    def __init__(self, port: int, timeout_seconds: float = 10.0) -> None:
        self._socket = socket.create_connection((HOST, int(port)), timeout_seconds)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if isinstance(port, TlsPort):
            self._socket = port.context.wrap_socket(self._socket, server_hostname=HOST)
        self._timeout_seconds = timeout_seconds
        self._held = b""

    def close(self) -> None:
        self._socket.close()

    def send(self, data: bytes) -> None:
        try:
            self._socket.sendall(data)
        except BrokenPipeError, ConnectionResetError:
            return  # earlier responses can still be read

    def finish_sending(self) -> None:
        """Half-close the connection, signaling that no more requests follow."""
        self._socket.shutdown(socket.SHUT_WR)

    def _receive_more(self) -> None:
        try:
            data = self._socket.recv(1 << 20)
        except TimeoutError:
            raise ResponseTimeout(f"only {self._held!r} came") from None
        except ConnectionResetError:
            data = b""
        if not data:
            raise ConnectionClosed(f"closed after {self._held!r}")
        self._held += data

    def _read_line(self) -> bytes:
        while b"\r\n" not in self._held:
            self._receive_more()
        line, _, self._held = self._held.partition(b"\r\n")
        return line

    def _read_exactly(self, size: int) -> bytes:
        while len(self._held) < size:
            self._receive_more()
        data, self._held = self._held[:size], self._held[size:]
        return data

    def read_head(self, timeout_seconds: float | None = None) -> WireResponse:
        """Read the status line and headers, but not the body."""
        self._socket.settimeout(timeout_seconds or self._timeout_seconds)
        status = self._read_line().decode("latin-1")
        headers: list[tuple[str, str]] = []
        while line := self._read_line():
            name, _, value = line.decode("latin-1").partition(":")
            headers.append((name, value.removeprefix(" ")))
        return WireResponse(status, tuple(headers), "none", (), complete=False)

    def read_chunk(self, timeout_seconds: float | None = None) -> bytes:
        """
        Read the next chunk, which is empty at the end. May be retried after a timeout.
        """
        self._socket.settimeout(timeout_seconds or self._timeout_seconds)
        while True:
            line, found, rest = self._held.partition(b"\r\n")
            if found and len(rest) >= (size := int(line.split(b";")[0], 16)) + 2:
                self._held = rest[size + 2 :]
                return rest[:size]
            self._receive_more()

    def read_response(self, *, head: bool = False) -> WireResponse:
        """Read a complete response. Set ``head`` for the response to a HEAD request."""
        return self.read_body(self.read_head(), head=head)

    def read_body(self, response: WireResponse, *, head: bool = False) -> WireResponse:
        """Read the body of a response whose headers have been read."""
        if head or response.code < 200 or response.code in {204, 304}:
            return response._replace(complete=True)
        names = {name.lower(): value for name, value in response.headers}
        if "chunked" in names.get("transfer-encoding", ""):
            return self._read_chunked(response)
        if "content-length" in names:
            try:
                body = self._read_exactly(int(names["content-length"]))
            except ConnectionClosed, ResponseTimeout:
                return response._replace(framing="length", chunks=(self._held,))
            return response._replace(framing="length", chunks=(body,), complete=True)
        complete = self._until_closed()
        body, self._held = self._held, b""
        return response._replace(framing="close", chunks=(body,), complete=complete)

    def _until_closed(self) -> bool:
        while True:
            try:
                self._receive_more()
            except ConnectionClosed:
                return True
            except ResponseTimeout:
                return False

    def _read_chunked(self, response: WireResponse) -> WireResponse:
        chunks: list[bytes] = []
        complete = False
        try:
            while chunk := self.read_chunk():
                chunks.append(chunk)
            complete = True
        except ConnectionClosed, ResponseTimeout:
            pass
        return response._replace(
            framing="chunked", chunks=tuple(chunks), complete=complete
        )

    def still_open(self) -> bool:
        """Return True if the server responds to another request on this connection."""
        self.send(PROBE)
        try:
            self.read_response()
        except ConnectionClosed, ResponseTimeout:
            return False
        return True
