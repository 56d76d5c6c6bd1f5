"""Simulated request-response RPCs between members."""

from typing import TYPE_CHECKING

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from kvd.errors import PeerError, RpcDeclined

if TYPE_CHECKING:
    from tests.simulator.network import Endpoint, Network, SimulatedTransport

SILENCE_SECONDS = 1.5
"""The idle time after which a member considers a peer connection lost."""


class SimulatedRpc:
    """
    One RPC to another member, from the request to the response.

    Links delay and drop both directions like Raft messages. A lost packet or a stopped
    peer breaks the connection, which the caller notices after a timeout.

    :ivar response: fires with the response in the caller's process.
    """

    def __init__(
        self,
        network: Network,
        transport: SimulatedTransport,
        target: Endpoint,
        *,
        pair: tuple[int, int],
    ) -> None:
        self._network = network
        self._process = transport.process
        self._target = target
        self._there = network.link(*pair)
        self._back = network.link(*reversed(pair))
        self._is_lost = self._is_finished = False
        self.response: Deferred[bytes] = Deferred()

    def start(self, kind: bytes, body: bytes) -> None:
        """Send the request over the link."""
        self._process.after(SILENCE_SECONDS, self._check_connection)
        if not self._is_dropped(back=False):
            self._network.deliver_after(self._there, self._arrived, kind, body)

    def _is_dropped(self, *, back: bool) -> bool:
        link = self._back if back else self._there
        self._is_lost = self._is_lost or (
            link.cut or (link.drop > 0 and self._network.random.random() < link.drop)
        )
        return self._is_lost

    def _arrived(self, kind: bytes, body: bytes) -> None:
        if self._there.cut:
            self._is_lost = True
        else:
            self._target.process.run(self._handle_request, kind, body)

    def _handle_request(self, kind: bytes, body: bytes) -> None:
        self._target.events.rpc_received(kind, body).addBoth(self._send_response)

    def _send_response(self, result: bytes | Failure) -> None:
        if not self._is_dropped(back=True):
            self._network.deliver_after(self._back, self._on_response, result)

    def _on_response(self, result: bytes | Failure) -> None:
        if self._back.cut:
            self._is_lost = True
        else:
            self._process.run(self._end, result)

    def _check_connection(self) -> None:
        broken = self._is_lost or self._there.cut or self._back.cut
        if broken or not self._target.process.is_running:
            self._end(None)
        elif not self._is_finished:
            self._process.after(SILENCE_SECONDS, self._check_connection)

    def _end(self, result: bytes | Failure | None) -> None:
        if self._is_finished:
            return
        self._is_finished = True
        if isinstance(result, bytes):
            self.response.callback(result)
        elif result is None:
            self.response.errback(PeerError("the connection was lost"))
        else:
            self.response.errback(RpcDeclined(result.getErrorMessage()))
