"""
An accepted connection: checks the Hello of the member that dialled, then receives.
"""

# Twisted leaves amp and Failure without annotations:
# mypy: allow-untyped-calls

from __future__ import annotations

from typing import TYPE_CHECKING

import attrs
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.protocols import amp

from kvd.errors import PeerError
from kvd.peer.box_connection import ASK
from kvd.peer.commands import (
    CHUNKS_IN_FLIGHT_MAX,
    PIECE_BYTES_MAX,
    Batch,
    Hello,
    Members,
    Number,
    Ping,
    Purpose,
    Question,
    Received,
    Refusal,
    SnapshotChunk,
    SnapshotEnd,
    SnapshotStart,
    Urgent,
    encode_founders,
)
from kvd.peer.message_connection import MessageConnection
from kvd.peer.message_stream import whole_batches
from kvd.peer.peer_counts import PeerCounts
from kvd.peer.send_queue import SendQueue
from kvd.peer.settings import (
    OLDEST_VERSION,
    PROTOCOL_VERSION,
    PeerIdentity,
    PeerSettings,
)
from kvd.raft.messages import InstallSnapshot, Message

if TYPE_CHECKING:
    from kvd.peer.listener import PeerListener
    from kvd.peer.snapshot_receiver import SnapshotStream

PING_SECONDS_MAX = 60.0


@attrs.frozen
class HelloFields:
    """
    The fields of a Hello whose protocol version fits.

    :ivar expected: id of the member that the sender means to reach.
    :ivar folder_id: id of the sender's data folder; 0 if an older release did not send it.
    :ivar expected_folder_id: id of the expected member's data folder; 0 if the sender does
        not know it.
    """

    cluster_id: int
    member_id: int
    expected: int
    purpose: Purpose
    folder_id: int = 0
    expected_folder_id: int = 0


@attrs.frozen
class HelloRejection:
    """A refused Hello: the refusal, and its reason for the logs of both sides."""

    refusal: Refusal
    reason: str


class AcceptedConnection(MessageConnection):
    """
    A connection that another member dialled, or an unknown client that claims to be
    one.

    ::

        stranger -- Hello accepted --> messages | snapshot | founding -- anything wrong
           |                                                                --> closed
           +-- Members --> further pieces of the list of members, nothing else

    :ivar member_id: id of the other member; 0 until its Hello was accepted, and no byte of
        Raft is decoded before.
    :ivar folder_id: id of the data folder that the Hello named.
    :ivar process_id: random number of the other process; 0 if its Hello had none.
    :ivar refusal: the refusal of the Hello; None if it was not refused.
    :ivar member_list: the encoded list of members, as it was when the other side first asked
        for it; empty if it did not.
    """

    def __init__(
        self,
        *,
        clock: IReactorTime,
        settings: PeerSettings,
        identity: PeerIdentity,
        listener: PeerListener,
    ) -> None:
        super().__init__(clock=clock, settings=settings, identity=identity)
        self._listener = listener
        self._incoming_snapshot: SnapshotStream | None = None
        self._hello_call: IDelayedCall | None = None
        self.member_id = 0
        self.folder_id = self.process_id = 0
        self.refusal: Refusal | None = None
        self.member_list = b""

    @property
    def address(self) -> str:
        """The other side's address, for the log."""
        peer = self.transport.getPeer()
        host = getattr(peer, "host", None)
        return f"{host}:{peer.port}" if host is not None else str(peer)

    def connectionMade(self) -> None:
        self.transport.setTcpNoDelay(True)
        self.transport.setTcpKeepAlive(True)
        self.transport.registerProducer(self, True)
        self._hello_call = self._clock.callLater(
            self._settings.hello_seconds,
            self.drop,
            "timed out waiting for the peer handshake (Hello)",
        )

    def receive_boxes(self, data: bytes) -> None:
        # Nearly all boxes are batches. Where a box begins, whole batches are cut out here, at
        # a fifth of the cost of Twisted's parser, which gets the rest.
        if self.member_id and self.state == "init" and not self.recvd:
            pieces, data = whole_batches(data)
            for piece in pieces:
                self.piece_received(piece)
                if self.closed:
                    return
        if data:
            super().receive_boxes(data)

    def command_received(self, name: bytes, box: amp.AmpBox) -> None:
        if not self.member_id:
            if name == Members.commandName and ASK in box:
                self._members_requested(box[ASK], box)
            elif name != Hello.commandName or ASK not in box or self.member_list:
                raise PeerError(
                    "expected a peer handshake (Hello), but received another command"
                )
            else:
                self._hello_received(box[ASK], box)
        elif name == Batch.commandName:
            self.piece_received(box.get(b"piece", b""))
        elif name == Urgent.commandName:
            self.urgent_received(box.get(b"message", b""))
        elif name == Received.commandName and self.send_queue is not None:
            pass  # it only shows that the connection works
        elif ASK not in box:
            raise PeerError("the peer sent a command without a request tag")
        elif name == Ping.commandName:
            self.count_unread()
            self.answer(box[ASK], Ping)
        elif name == Question.commandName:
            self.answer_question(box)
        elif self.purpose is Purpose.SNAPSHOT:
            self._snapshot_command(name, box)
        else:
            raise PeerError(
                "the peer sent a command that is not valid on this connection"
            )

    # -- Hello ---------------------------------------------------------------------

    @staticmethod
    def _common_version(box: amp.AmpBox) -> int | HelloRejection:
        """
        Choose the protocol version; these two fields keep their form for ever and are
        read first.
        """
        number = Number()
        newest = number.fromString(box.get(b"newest", b""))
        oldest = number.fromString(box.get(b"oldest", b""))
        version = min(newest, PROTOCOL_VERSION)
        if version >= max(oldest, OLDEST_VERSION):
            return version
        return HelloRejection(
            Refusal.VERSION,
            f"no common peer protocol version: {oldest} to {newest} offered, "
            f"{OLDEST_VERSION} to {PROTOCOL_VERSION} supported",
        )

    def _hello_received(self, tag: bytes, box: amp.AmpBox) -> None:
        version = self._common_version(box)
        if isinstance(version, HelloRejection):
            self._refuse(tag, version)
            return
        values = self.parsed(Hello.parseArguments, box)
        try:
            purpose = Purpose(values["purpose"])
        except ValueError:
            raise PeerError(
                "the peer handshake requested an unknown connection type"
            ) from None
        hello = HelloFields(
            cluster_id=values["cluster"],
            member_id=values["member"],
            expected=values["expected"],
            purpose=purpose,
            folder_id=values["folder"] or 0,
            expected_folder_id=values["expected_folder"] or 0,
        )
        problem = self._listener.check_hello(hello)
        if problem is not None:
            self._refuse(tag, problem)
            return
        self._end_hello()
        self.member_id = hello.member_id
        self.folder_id = hello.folder_id
        self.process_id = values["process"] or 0
        self.purpose = purpose
        self.version = version
        if purpose is Purpose.MESSAGES:
            self.send_queue = SendQueue(
                self,
                member_id=hello.member_id,
                settings=self._settings,
                counts=PeerCounts(),
            )
        self._answer_hello(tag, version)
        self.start_ticks(
            min(max(values["ping_milliseconds"] / 1000, 0.01), PING_SECONDS_MAX),
            # One more silent ping than the dialler allows, so that it notices first and says why.
            self._settings.silent_pings_max + 1,
        )
        self._listener.hello_accepted(self)

    def _refuse(self, tag: bytes, problem: HelloRejection) -> None:
        self.refusal = problem.refusal
        self._answer_hello(tag, PROTOCOL_VERSION, problem)
        self.finish(problem.reason)

    def _answer_hello(
        self, tag: bytes, version: int, problem: HelloRejection | None = None
    ) -> None:
        """
        Answer a Hello; the id of our folder only goes to a member, which is recognised
        by it.
        """
        founding: dict[str, object] = {}
        if problem is None and self.purpose is Purpose.FOUNDING:
            state = self._listener.founder_state()
            ids = encode_founders(state.founders.folder_ids)
            # An older release takes each answer with ``founders`` for "it has begun".
            founding = {"founders": ids} if state.begun else {"known": ids}
            founding["level"] = state.founders.feature_level
        self.answer(
            tag,
            Hello,
            version=version,
            cluster=self._identity.cluster_id,
            member=self._identity.member_id,
            refusal=problem.refusal.value if problem is not None else b"",
            reason=problem.reason if problem is not None else "",
            folder=self._identity.folder_id if problem is None else None,
            **founding,
        )

    def _end_hello(self) -> None:
        if self._hello_call is not None and self._hello_call.active():
            self._hello_call.cancel()

    # -- requests for the list of members ------------------------------------------

    def _members_requested(self, tag: bytes, box: amp.AmpBox) -> None:
        """
        Send a piece of the list of members; the connection still counts as a
        stranger's.
        """
        version = self._common_version(box)
        if isinstance(version, HelloRejection):
            self.answer(tag, Members, version=PROTOCOL_VERSION, size=0, piece=b"")
            self.finish(version.reason)
            return
        start = self.parsed(Members.parseArguments, box)["start"]
        if not self.member_list:
            self.member_list = self._listener.facts()
        if start >= len(self.member_list):
            raise PeerError(
                "the peer requested an offset past the end of the member list"
            )
        piece = self.member_list[start : start + PIECE_BYTES_MAX]
        size = len(self.member_list)
        self.answer(tag, Members, version=version, size=size, piece=piece)

    # -- messages ------------------------------------------------------------------

    def other_member(self) -> int:
        return self.member_id

    def message_received(self, message: Message) -> None:
        self._listener.message_received(self, message)

    def question_received(self, kind: bytes, body: bytes) -> Deferred[bytes]:
        return self._listener.question_received(self, kind, body)

    def tell(self, command: type[amp.Command], **arguments: object) -> None:
        if command is Received:
            self.count_unread()
        super().tell(command, **arguments)

    # -- snapshots -----------------------------------------------------------------

    def _snapshot_command(self, name: bytes, box: amp.AmpBox) -> None:
        tag = box[ASK]
        if name == SnapshotStart.commandName:
            if self._incoming_snapshot is not None:
                raise PeerError(
                    "the peer started a second snapshot on the same connection"
                )
            values = self.parsed(SnapshotStart.parseArguments, box)
            message = self.decoded(values["message"])
            if not isinstance(message, InstallSnapshot):
                raise PeerError(
                    "the snapshot transfer did not start with an InstallSnapshot "
                    "message"
                )
            self._incoming_snapshot = self._listener.snapshot_offered(
                self, message, values["size"]
            )
            self.answer(tag, SnapshotStart, window=CHUNKS_IN_FLIGHT_MAX)
        elif self._incoming_snapshot is None:
            raise PeerError(
                "the peer sent snapshot data before starting a snapshot transfer"
            )
        elif name == SnapshotChunk.commandName:
            values = self.parsed(SnapshotChunk.parseArguments, box)
            self._incoming_snapshot.chunk(values["content"], tag)
        elif name == SnapshotEnd.commandName:
            values = self.parsed(SnapshotEnd.parseArguments, box)
            self._incoming_snapshot.end(values["checksum"], tag)
        else:
            raise PeerError(
                "the peer sent a command that is not valid on this connection"
            )

    # -- ends ----------------------------------------------------------------------

    def pauseProducing(self) -> None:
        if self.send_queue is None:
            self.drop("the peer is not reading its responses")
        super().pauseProducing()

    def connection_closed(self, why: str) -> None:
        self._end_hello()
        self._listener.connection_ended(self, why)
