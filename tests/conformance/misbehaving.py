"""
An HTTP server that sends invalid v2 responses, to test clients' error handling.

The first path segment selects the misbehavior. The rest is the client's request.
"""

import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

JSON = "application/json"
EVENT = b'{"action":"get","node":{"key":"/odd","value":"v"}}\n'
# Status, headers, body.
PLAIN = {
    "500": (500, {}, b'{"errorCode":300,"message":"Raft Internal Error","index":1}'),
    "502": (502, {}, b"<html>bad gateway</html>"),
    "503": (503, {}, b""),
    "599": (599, {}, b""),
    "404": (404, {}, b"404 page not found\n"),
    "401": (401, {}, b'{"message":"Insufficient credentials"}'),
    "403": (403, {}, b'{"errorCode":"x"}'),
    "418": (418, {}, b"{}"),
    "200": (200, {}, EVENT),
    "201": (201, {"X-Etcd-Index": "7"}, EVENT),
    "204": (204, {}, b""),
    "empty": (200, {}, b""),
    "text": (200, {}, b"not json"),
    "list": (200, {}, b"[]"),
    "null": (200, {}, b"null"),
    "half": (200, {}, b'{"action":"get","node":{"key":'),
    "numbers": (200, {}, b'{"action":5,"node":{"key":"/odd"}}'),
    "surrogate": (200, {}, b'{"action":"get","node":{"key":"/o","value":"\\ud800"}}'),
    "raw": (200, {}, b'{"action":"get","node":{"key":"/o","value":"\xff\xfe"}}'),
    "more": (
        200,
        {"X-Etcd-Index": "9"},
        b'{"action":"get","other":[],"node":{"key":"/o","value":"v","extra":{}}}',
    ),
    "there": (307, {"Location": "http://localhost/whoami"}, b""),
}


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self) -> None:
        length = int(self.headers.get("Content-Length", 0))
        self.rfile.read(length)
        how = self.path.split("/")[1]
        if how in PLAIN:
            self._plain(*PLAIN[how])
        else:
            getattr(self, f"_{how}")()

    do_PUT = do_POST = do_DELETE = do_GET

    def _plain(self, status: int, headers: dict[str, str], body: bytes) -> None:
        self.send_response(status)
        for name, text in headers.items():
            self.send_header(name, text)
        if status != 204:
            self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        if status != 204:
            self.wfile.write(body)

    def _closes(self) -> None:
        self.close_connection = True

    def _cut(self) -> None:
        self.send_response(200)
        self.send_header("Content-Length", "1000")
        self.end_headers()
        self.wfile.write(EVENT)
        self.close_connection = True

    def _chunked(self) -> None:
        self.send_response(200)
        self.send_header("Transfer-Encoding", "chunked")
        self.end_headers()
        for chunk in (EVENT[:10], EVENT[10:], b""):
            self.wfile.write(b"%x\r\n%s\r\n" % (len(chunk), chunk))

    def _torn(self) -> None:
        """Send a chunked body without its final chunk."""
        self.send_response(200)
        self.send_header("Transfer-Encoding", "chunked")
        self.end_headers()
        self.wfile.write(b"%x\r\n%s\r\n" % (len(EVENT), EVENT))
        self.close_connection = True

    def _old(self) -> None:
        """Send an HTTP/1.0 response whose body ends when the connection closes."""
        self.wfile.write(b"HTTP/1.0 200 OK\r\n\r\n" + EVENT)
        self.close_connection = True

    def _garbage(self) -> None:
        self.wfile.write(b"SSH-2.0-OpenSSH\r\n")
        self.close_connection = True

    def _silent(self) -> None:
        """Send the headers, but never the body."""
        self.send_response(200)
        self.send_header("Content-Length", "10")
        self.end_headers()
        self.server.ending.wait()

    def _never(self) -> None:
        self.server.ending.wait()

    def log_message(self, *_: object) -> None: ...


class _Server(ThreadingHTTPServer):
    daemon_threads = True
    block_on_close = False
    request_queue_size = 100

    def __init__(self) -> None:
        self.ending = threading.Event()
        super().__init__(("127.0.0.1", 0), Handler)

    def handle_error(self, *_: object) -> None:
        """Ignore errors, which occur when a client disconnects."""

    def shutdown_request(self, request: socket.socket) -> None:
        self.close_request(request)


@contextmanager
def misbehaving_server() -> Iterator[str]:
    """Run the misbehaving server, and yield its URL."""
    with _Server() as server:
        thread = threading.Thread(target=server.serve_forever)
        thread.start()
        try:
            yield f"http://127.0.0.1:{server.server_address[1]}"
        finally:
            server.ending.set()
            server.shutdown()
            thread.join()
