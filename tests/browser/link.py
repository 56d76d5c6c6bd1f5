"""A network link between the browser and a member, which can be slow or broken."""

import socket
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from threading import Event, Thread

from tests.support.servers import HOST


class Link:
    """
    Relays TCP connections from :attr:`url` to a member's port.

    :ivar port: the member's port for new connections.
    :ivar delay_seconds: how long each request is delayed.
    :ivar lose_response_to: the next request that starts with these bytes reaches the
        member, but its connection is closed instead of the response.
    """

    def __init__(self, port: int) -> None:
        self.delay_seconds = 0.0
        self.lose_response_to: bytes | None = None
        self.port = port
        self._is_down = False
        self._clients: set[socket.socket] = set()
        self._listener = socket.create_server((HOST, 0))
        self.url = f"http://{HOST}:{self._listener.getsockname()[1]}"
        Thread(target=self._accept, daemon=True).start()

    def close(self) -> None:
        _shut_down(self._listener, *self._clients)
        self._listener.close()

    @contextmanager
    def outage(self) -> Iterator[None]:
        """Close all connections, and every new one until the block ends."""
        self._is_down = True
        _shut_down(*self._clients)
        try:
            yield
        finally:
            self._is_down = False

    def _accept(self) -> None:
        with suppress(OSError):
            while True:
                client, _ = self._listener.accept()
                self._clients.add(client)
                Thread(target=self._serve, args=(client,), daemon=True).start()

    def _serve(self, client: socket.socket) -> None:
        address, is_lost = (HOST, self.port), Event()
        with client, suppress(OSError), socket.create_connection(address) as member:
            arguments = (client, member, is_lost)
            Thread(target=self._send_requests, args=arguments, daemon=True).start()
            while (data := member.recv(65536)) and not is_lost.is_set():
                client.sendall(data)
            _shut_down(client)
        self._clients.discard(client)

    def _send_requests(
        self, client: socket.socket, member: socket.socket, is_lost: Event
    ) -> None:
        with suppress(OSError):
            while (data := client.recv(65536)) and not self._is_down:
                if self.lose_response_to and data.startswith(self.lose_response_to):
                    self.lose_response_to = None
                    is_lost.set()
                time.sleep(self.delay_seconds)
                member.sendall(data)
        _shut_down(member)


def _shut_down(*connections: socket.socket) -> None:
    for connection in connections:
        with suppress(OSError):
            connection.shutdown(socket.SHUT_RDWR)
