"""The transport of a judged member: it has to know addresses, and to introduce itself."""

from __future__ import annotations

import attrs

from kvd.raft.codec import decode_message, encode_message
from kvd.raft.messages import Message
from kvd.testing.clock import SimulatedProcess
from tests.simulator.network import Network, SimulatedTransport

DIAL_SECONDS = 0.5
"""Between two attempts to reach a peer, one that refuses this member above all."""


@attrs.frozen
class KnownPeer:
    """Another member, as this one knows it; stands for a ``Peer``."""

    urls: tuple[str, ...]

    def dial_now(self) -> None:
        """Nothing: there is no wait between two attempts here."""


class DialingTransport(SimulatedTransport):
    """
    Reaches a peer whose address it knows, and that accepts it; and answers every member
    that reaches it.

    A member that joins knows no other, and one that lags may not know its leader yet, or
    have an old address of it.

    :ivar peers: the others by id, as this member was told.
    """

    def __init__(
        self, network: Network, member_id: int, process: SimulatedProcess
    ) -> None:
        super().__init__(network, member_id, process)
        self.peers: dict[int, KnownPeer] = {}
        process.callLater(DIAL_SECONDS, self._dial)

    def set_peers(self, peer_urls: dict[int, tuple[str, ...]]) -> None:
        self.peers.clear()  # the listener has this very dict, as that of a real member
        for peer, urls in peer_urls.items():
            if peer != self._member_id:
                self.peers[peer] = KnownPeer(urls)

    def _dial(self) -> None:
        """
        Check whether the others refuse us, also if there is nothing to send.

        So a member learns that it was removed, or has lost its disk.
        """
        self.process.callLater(DIAL_SECONDS, self._dial)
        for peer, known in tuple(self.peers.items()):
            target = self._network_samples.endpoints.get(peer)
            if (
                target is not None
                and not target.addresses.isdisjoint(known.urls)
                and self._works_both_ways(peer)
            ):
                if refusal := target.refuses(self._member_id):
                    self.owner.events.removed(peer, refusal)
                elif refusal := target.disowns(self.owner.introduction(peer)):
                    self.owner.events.bootstrapped(refusal)

    def _urls(self, member_id: int) -> tuple[str, ...]:
        known = self.peers.get(member_id)
        return known.urls if known is not None else ()

    def reaches(self, member_id: int) -> bool:
        """True if it reaches a member on a connection of its own."""
        target = self._network_samples.endpoints.get(member_id)
        return (
            target is not None
            and not target.addresses.isdisjoint(self._urls(member_id))
            and target.admits(self.owner.introduction(member_id))
        )

    def has_way(self, member_id: int) -> bool:
        return self.reaches(member_id) or self.has_way_back(member_id)

    def has_way_back(self, member_id: int) -> bool:
        """True if it can answer on a connection that the other member has made."""
        target = self._network_samples.endpoints.get(member_id)
        return (
            target is not None
            and target.transport.reaches(self._member_id)
            and not self.owner.refuses(member_id)
        )


def encode_and_decode(message: Message) -> Message:
    """Encode and decode a message, as a real connection does; for ``Network.wire``."""
    return decode_message(encode_message(message))
