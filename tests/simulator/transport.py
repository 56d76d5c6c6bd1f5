"""A simulated transport that models peer addresses and the connection handshake."""

import attrs

from kvd.raft.codec import decode_message, encode_message
from kvd.raft.messages import Message
from kvd.testing.clock import SimulatedProcess
from tests.simulator.network import Network, SimulatedTransport

DIAL_SECONDS = 0.5
"""The interval at which a member checks whether its peers would reject it."""


@attrs.frozen
class KnownPeer:
    """A peer's URLs as this member knows them. Replaces the real ``Peer``."""

    urls: tuple[str, ...]

    def dial_now(self) -> None:
        """Do nothing, because simulated connections have no reconnection backoff."""


class DialingTransport(SimulatedTransport):
    """
    A transport that needs a peer's current address and an accepted handshake.

    It can also respond over any inbound connection. That matters for a joining member,
    which knows no peers, and for a lagging one, which may not know its leader's
    address.

    :ivar peers: the known peers, by member ID.
    """

    def __init__(
        self, network: Network, member_id: int, process: SimulatedProcess
    ) -> None:
        super().__init__(network, member_id, process)
        self.peers: dict[int, KnownPeer] = {}
        process.callLater(DIAL_SECONDS, self._dial)

    def set_peers(self, peer_urls: dict[int, tuple[str, ...]]) -> None:
        self.peers.clear()  # mutate in place, because the listener shares this dict
        for peer, urls in peer_urls.items():
            if peer != self._member_id:
                self.peers[peer] = KnownPeer(urls)

    def _dial(self) -> None:
        """
        Check periodically whether peers would reject this member's handshake.

        This is how a member learns that it was removed or has lost its disk.
        """
        self.process.callLater(DIAL_SECONDS, self._dial)
        for peer, known in tuple(self.peers.items()):
            target = self._network.endpoints.get(peer)
            if (
                target is not None
                and not target.addresses.isdisjoint(known.urls)
                and self._works_both_ways(peer)
                and not target.has_other_history(self.owner.hello_for(peer))
            ):
                if rejection := target.rejection_reason(self._member_id):
                    self.owner.events.removal_reported(peer, rejection)
                elif rejection := target.replaced_disk_reason(
                    self.owner.hello_for(peer)
                ):
                    self.owner.events.data_loss_reported(rejection)

    def _urls(self, member_id: int) -> tuple[str, ...]:
        known = self.peers.get(member_id)
        return known.urls if known is not None else ()

    def reaches(self, member_id: int) -> bool:
        """Return True if an outbound connection to the member would succeed."""
        target = self._network.endpoints.get(member_id)
        return (
            target is not None
            and not target.addresses.isdisjoint(self._urls(member_id))
            and target.admits(self.owner.hello_for(member_id))
        )

    def has_route(self, member_id: int) -> bool:
        return self.reaches(member_id) or self.has_inbound_route(member_id)

    def has_inbound_route(self, member_id: int) -> bool:
        """Return True if an inbound connection from the member can carry responses."""
        target = self._network.endpoints.get(member_id)
        return (
            target is not None
            and target.transport.reaches(self._member_id)
            and not self.owner.rejection_reason(member_id)
        )


def encode_and_decode(message: Message) -> Message:
    """Encode and decode a message, as a real connection does; for ``Network.wire``."""
    return decode_message(encode_message(message))
