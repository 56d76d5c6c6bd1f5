"""
A connection that carries Raft messages between two members, in both directions after
its Hello.
"""

# Twisted leaves amp without annotations:
# mypy: allow-untyped-calls

from __future__ import annotations

from twisted.internet.defer import Deferred, fail
from twisted.internet.interfaces import IPushProducer, IReactorTime
from twisted.internet.tcp import Client
from twisted.python.failure import Failure
from zope.interface import implementer

from kvd.base.twisted_compat import has_unsent_data
from kvd.errors import PeerError
from kvd.raft.codec import Data, decode_message
from kvd.raft.messages import InstallSnapshot, Message
from kvd.replica.transport.box_connection import BoxConnection, printable
from kvd.replica.transport.commands import (
    QUESTION_BYTES_MAX,
    QUESTIONS_IN_FLIGHT_MAX,
    URGENT,
    AmpValues,
    ConnectionPurpose,
    Declined,
    Question,
    Received,
)
from kvd.replica.transport.message_stream import MessageReassembler, batch_box
from kvd.replica.transport.send_queue import SendQueue
from kvd.replica.transport.settings import (
    OLDEST_VERSION,
    QUESTIONS_VERSION,
    PeerIdentity,
    PeerSettings,
)

RECEIVED_BYTES = 32 << 10
"""Batch bytes between two signs of life while a long batch arrives."""

UNREAD_MAX = 100
"""Maximum number of answers written to a full buffer before it is empty again."""


@implementer(IPushProducer)
class MessageConnection(BoxConnection):
    """
    The common part of dialled and accepted connections: sends and receives Raft
    messages.

    Messages normally travel from the member that dialled. The other one answers on the
    same connection while it has none of its own, see
    :class:`kvd.replica.transport.peer.Peer`.

    :ivar full: true if the transport's buffer is full.
    :ivar send_queue: messages that wait to be sent here; None unless the purpose is messages.
    :ivar version: the version of the protocol on which both sides have agreed.
    """

    def __init__(
        self, *, clock: IReactorTime, settings: PeerSettings, identity: PeerIdentity
    ) -> None:
        super().__init__(clock=clock, settings=settings)
        self._identity = identity
        self._messages = MessageReassembler(settings.message_bytes_max)
        self._unreported_bytes = 0
        # Not "paused": that word stops Twisted's parser below us.
        self.full = False
        self.send_queue: SendQueue | None = None
        self.purpose = ConnectionPurpose.MESSAGES
        self.version = OLDEST_VERSION
        self._outbound_rpcs = 0  # our questions without an answer
        self._inbound_rpcs = 0  # the other side's questions without an answer
        self._unread = 0

    # -- for the subclasses ------------------------------------------------

    def peer_id(self) -> int:
        """The id of the member on the other side; 0 before the Hellos were accepted."""
        raise NotImplementedError

    def message_received(self, message: Message) -> None:
        """Handle a message of the other side, addressed to us."""
        raise NotImplementedError

    def rpc_received(self, kind: bytes, body: bytes) -> Deferred[bytes]:
        """Answer a question of the other side; one that fails is declined."""
        raise NotImplementedError

    # -- receiving -----------------------------------------------------------------

    def batch_received(self, piece: bytes) -> None:
        """
        Take a piece of the stream, and handle each message that it completes.

        :raises PeerError: not a message from them to us.
        """
        if self.purpose is not ConnectionPurpose.MESSAGES:
            raise PeerError(
                "the peer sent Raft messages on a connection opened for another purpose"
            )
        self._unreported_bytes += len(piece)
        if self._unreported_bytes >= RECEIVED_BYTES:
            self.send_one_way(Received, size=self._unreported_bytes)
            self._unreported_bytes = 0
        for encoded in self._messages.add(piece):
            message = self.decode_and_validate(encoded)
            if isinstance(message, InstallSnapshot):
                raise PeerError(
                    "the peer sent a snapshot on the connection for Raft messages"
                )
            self.message_received(message)
            if self.closed:
                return

    def urgent_received(self, encoded: bytes) -> None:
        """
        Handle one whole message that has overtaken others; as :meth:`batch_received`.
        """
        message = self.decode_and_validate(encoded)
        if (
            self.purpose is not ConnectionPurpose.MESSAGES
            or type(message) not in URGENT
        ):
            raise PeerError(
                "the peer sent a Raft message as urgent that must be delivered in order"
            )
        self.message_received(message)

    def decode_and_validate(self, encoded: Data) -> Message:
        """
        Decode a message.

        :raises PeerError: not a message from them to us.
        """
        message = decode_message(encoded)
        other = self.peer_id()
        if message.to != self._identity.member_id or message.sender != other:
            raise PeerError(
                f"misaddressed Raft message from {message.sender:x} to {message.to:x} "
                f"on the connection with member {other:x}"
            )
        return message

    # -- questions -----------------------------------------------------------------

    def call_member(self, kind: bytes, body: bytes) -> Deferred[bytes]:
        """
        Ask the other member something; fires with its answer.

        A cancelled question counts until the other side has answered it: it makes the same
        work there.

        :raises PeerError: the connection ended first, the other side does not answer such
            questions, or too many wait.
        """
        if self.version < QUESTIONS_VERSION:
            return fail(PeerError("the peer's kvd release is too old to support RPCs"))
        if self._outbound_rpcs >= QUESTIONS_IN_FLIGHT_MAX:
            return fail(PeerError("too many RPCs to the peer are in flight"))
        self._outbound_rpcs += 1
        result_deferred: Deferred[bytes] = Deferred()

        def on_rpc_completed(result: AmpValues | Failure) -> None:
            self._outbound_rpcs -= 1
            result_deferred.callback(
                result if isinstance(result, Failure) else result["body"]
            )

        self.callRemote(Question, kind=kind, body=body).addBoth(on_rpc_completed)
        return result_deferred

    @Question.responder
    def _respond_to_question(self, kind: bytes, body: bytes) -> Deferred[AmpValues]:
        if self.purpose is not ConnectionPurpose.MESSAGES:
            raise PeerError("the peer sent an RPC on the wrong connection")
        if self._inbound_rpcs >= QUESTIONS_IN_FLIGHT_MAX:
            raise PeerError("the peer sent too many concurrent RPCs")
        self.count_unread_response()
        self._inbound_rpcs += 1

        def respond(result: bytes | Failure) -> AmpValues:
            self._inbound_rpcs -= 1
            if isinstance(result, Failure):
                raise Declined(printable(result.getErrorMessage()))
            if len(result) > QUESTION_BYTES_MAX:
                raise Declined("the RPC response is too large")
            return {"body": result}

        return self.rpc_received(kind, body).addBoth(respond)

    def count_unread_response(self) -> None:
        """
        Limit the answers that fill the buffer of a peer that does not read them.

        :raises PeerError: it has read none for too long.
        """
        if self.full:
            self._unread += 1
            if self._unread > UNREAD_MAX:
                raise PeerError("the peer is not reading its responses")

    # -- sending -------------------------------------------------------------------

    def send_batch(self, piece: Data) -> None:
        """Send one piece of the stream of messages, at most ``PIECE_BYTES_MAX``."""
        data = batch_box(piece)
        transport = self.transport
        if (
            isinstance(transport, Client)
            and transport.connected
            and not has_unsent_data(transport)
        ):
            # The kernel nearly always takes the data at once. Twisted would write it only in
            # the reactor's next iteration.
            try:
                sent = transport.socket.send(data)
            except OSError:
                sent = 0  # full, or lost: the reactor will find out
            data = data[sent:]
        if data:
            transport.write(data)

    def pauseProducing(self) -> None:
        self.full = True

    def resumeProducing(self) -> None:
        self.full = False
        self._unread = 0
        if not self.closed and self.send_queue is not None:
            self.send_queue.resume()

    def stopProducing(self) -> None:
        """Nothing to stop: what waits is in the send queue, and it is bounded."""
