"""A dialled connection: sends our Hello, then messages or a snapshot."""

# Twisted leaves amp and Failure without annotations:
# mypy: allow-untyped-calls

from __future__ import annotations

import socket
from collections.abc import Callable

import attrs
from twisted.internet.defer import Deferred, fail
from twisted.internet.interfaces import IReactorTime
from twisted.protocols import amp

from kvd.errors import PeerError
from kvd.raft.messages import Message
from kvd.replica.transport.box_connection import printable
from kvd.replica.transport.commands import (
    OTHER_FOLDER,
    Batch,
    Hello,
    Ping,
    Purpose,
    Question,
    Received,
    Refusal,
    Urgent,
    Values,
    decode_founders,
)
from kvd.replica.transport.connector import Connect, dial
from kvd.replica.transport.message_connection import MessageConnection
from kvd.replica.transport.settings import (
    OLDEST_VERSION,
    PROTOCOL_VERSION,
    PeerIdentity,
    PeerSettings,
)
from kvd.store.membership.directory_ids import BootstrapState, InitialMembers
from kvd.store.membership.feature_level import FIRST

UNSENT_BYTES = 64 << 10
"""Size of the data that the kernel may hold unsent before it takes no more from us."""


class HelloRefused(PeerError):
    """
    A Hello that the other side did not accept, or whose answer we did not.

    :ivar refusal: the answer of the expected member of our own cluster; None from any
        other process.
    """

    def __init__(self, reason: str, refusal: Refusal | None = None) -> None:
        super().__init__(reason)
        self.refusal = refusal


class DialledConnection(MessageConnection):
    """
    A connection that we dialled to another member.

    :param expected: the id of that member.
    :param expected_folder: the id of its data folder, 0 if that is not known.
    :ivar welcome: fires with this connection when both Hellos were accepted; fails
        with :class:`HelloRefused` or :class:`PeerError`.
    :ivar directory_id: id of the data folder that the other side has answered.
    :ivar founder_state: the other side's state as a founder, if the purpose is ``founding``.
    :ivar on_message: takes the other side's messages; without it, they break the protocol.
    :ivar on_question: answers its questions; without it, they break the protocol, too.
    """

    def __init__(
        self,
        *,
        clock: IReactorTime,
        settings: PeerSettings,
        identity: PeerIdentity,
        expected: int,
        expected_folder: int,
        purpose: Purpose,
    ) -> None:
        super().__init__(clock=clock, settings=settings, identity=identity)
        self._expected = expected
        self._expected_folder = expected_folder
        self.directory_id = 0
        self.founder_state = BootstrapState(InitialMembers({}), begun=False)
        self.purpose = purpose
        self._ping_outstanding = False
        self.welcome: Deferred[DialledConnection] = Deferred(
            lambda _: self.drop("the request was canceled")
        )
        self.on_message: Callable[[Message], None] | None = None
        self.on_question: Callable[[bytes, bytes], Deferred[bytes]] | None = None
        self.on_gone: Callable[[str], None] | None = None
        self.on_round_trip: Callable[[float], None] | None = None

    def connectionMade(self) -> None:
        self.transport.setTcpNoDelay(True)
        self.transport.setTcpKeepAlive(True)
        _keep_little_unsent(self.transport)
        self.transport.registerProducer(self, True)
        self.callRemote(
            Hello,
            newest=PROTOCOL_VERSION,
            oldest=OLDEST_VERSION,
            cluster=self._identity.cluster_id,
            member=self._identity.member_id,
            expected=self._expected,
            purpose=self.purpose.value,
            ping_milliseconds=int(self._settings.ping_seconds * 1000),
            folder=self._identity.directory_id,
            expected_folder=self._expected_folder or None,
            process=self._identity.process_id or None,
        ).addCallbacks(self._hello_answered, lambda _: None)

    def _hello_answered(self, values: Values) -> None:
        problem = self._problem_with(values)
        if problem is not None:
            self.welcome.errback(problem)
            self.drop(str(problem))
            return
        self.directory_id = values["folder"] or 0
        self.version = values["version"]
        self.start_ticks(self._settings.ping_seconds, self._settings.silent_pings_max)
        self.welcome.callback(self)

    def _problem_with(self, values: Values) -> PeerError | None:
        ours = values["cluster"] == self._identity.cluster_id
        meant = values["member"] == self._expected
        if values["refusal"]:
            refusal = _refusal(values) if ours and meant else None
            return HelloRefused(printable(values["reason"]), refusal)
        if not ours:
            return HelloRefused(
                f"the peer belongs to a different cluster, {values['cluster']:x}"
            )
        if not meant:
            return HelloRefused(
                f"a different member, {values['member']:x}, is listening at this URL"
            )
        if not OLDEST_VERSION <= values["version"] <= PROTOCOL_VERSION:
            return HelloRefused(
                f"the peer chose unsupported protocol version {values['version']}"
            )
        if self._expected_folder and values["folder"] != self._expected_folder:
            return HelloRefused(OTHER_FOLDER)
        try:
            ids = decode_founders(values["founders"] or values["known"] or b"")
        except PeerError as problem:
            return problem
        # An older release that has not begun says nothing but its own folder.
        founders = InitialMembers(
            ids or {self._expected: values["folder"] or 0}, values["level"] or FIRST
        )
        self.founder_state = BootstrapState(founders, begun=bool(values["founders"]))
        return None

    def command_received(self, name: bytes, box: amp.AmpBox) -> None:
        if self.on_message is not None and name == Batch.commandName:
            self.piece_received(box.get(b"piece", b""))
        elif self.on_message is not None and name == Urgent.commandName:
            self.urgent_received(box.get(b"message", b""))
        elif self.on_question is not None and name == Question.commandName:
            self.dispatch(box)
        elif name != Received.commandName or not self.welcome.called:
            raise PeerError(
                "the peer sent a command that is not valid on an outgoing connection"
            )

    def other_member(self) -> int:
        return self._expected

    def message_received(self, message: Message) -> None:
        if self.on_message is not None:
            self.on_message(message)

    def question_received(self, kind: bytes, body: bytes) -> Deferred[bytes]:
        if self.on_question is None:
            return fail(PeerError("this connection does not accept RPCs"))
        return self.on_question(kind, body)

    def tick(self) -> None:
        if self.full or self._ping_outstanding:
            return
        self._ping_outstanding = True
        sent_at = self._clock.seconds()

        def answered(_: Values) -> None:
            self._ping_outstanding = False
            if self.on_round_trip is not None:
                self.on_round_trip(self._clock.seconds() - sent_at)

        self.callRemote(Ping).addCallbacks(answered, lambda _: None)

    def connection_closed(self, why: str) -> None:
        if not self.welcome.called:
            self.welcome.errback(PeerError(why))
        elif self.on_gone is not None:
            self.on_gone(why)


def _refusal(values: Values) -> Refusal | None:
    try:
        return Refusal(values["refusal"])
    except ValueError:  # a reason that only a later release knows
        return None


def _keep_little_unsent(transport: object) -> None:
    """
    Have the kernel hold little that it has not sent, where it knows how (Linux).

    By default it takes megabytes, and on a slow line what is urgent waits behind them.
    """
    get_handle = getattr(transport, "getHandle", None)
    handle = get_handle() if get_handle is not None else None
    option = getattr(socket, "TCP_NOTSENT_LOWAT", None)
    if option is not None and isinstance(handle, socket.socket):
        handle.setsockopt(socket.IPPROTO_TCP, option, UNSENT_BYTES)


@attrs.define(kw_only=True, eq=False)
class Dialler:
    """
    Dials other members and gives connections whose Hello was accepted.

    :param folder_of: returns the id of a member's data folder, 0 if it is not known.
    """

    _connect: Connect
    _clock: IReactorTime
    _settings: PeerSettings
    _identity: PeerIdentity
    _folder_of: Callable[[int], int]

    def dial(
        self, url: str, *, expected: int, purpose: Purpose
    ) -> Deferred[DialledConnection]:
        """
        Dial a member; fires with a connection whose Hello was accepted, within
        ``connect_seconds``.

        Fails with :class:`PeerError` (:class:`HelloRefused` when the other side is not the
        expected member or refuses us), or CancelledError when cancelled.
        """

        def new_connection() -> DialledConnection:
            return DialledConnection(
                clock=self._clock,
                settings=self._settings,
                identity=self._identity,
                expected=expected,
                expected_folder=self._folder_of(expected),
                purpose=purpose,
            )

        return dial(
            self._connect,
            url,
            new_connection=new_connection,
            outcome=lambda connection: connection.welcome,
            clock=self._clock,
            seconds=self._settings.connect_seconds,
        )
