"""
A connection that carries AMP boxes: framing, answers, timeouts and closing, for both
sides.
"""

# Twisted leaves amp and Failure without annotations:
# mypy: allow-untyped-calls

from __future__ import annotations

from typing import Any

from twisted.internet.defer import Deferred, fail
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.internet.protocol import connectionDone
from twisted.protocols import amp
from twisted.python.failure import Failure

from kvd.errors import PeerError
from kvd.peer.settings import PeerSettings

BOX_KEYS_MAX = 64
"""
Maximum number of keys in one box. A Hello of ours has twelve; later releases may add some, and
members of this one must still read it.
"""

BOX_BYTES_MAX = 64 << 10
"""Maximum size of a box's values before its last value; any single value is smaller."""

COMMAND = b"_command"
ASK = b"_ask"
ANSWER = b"_answer"
ERROR = b"_error"
ERROR_CODE = b"_error_code"
ERROR_DESCRIPTION = b"_error_description"

REASON_CHARACTERS_MAX = 300

_HTTP = "received HTTP on the peer port; clients must connect to listen-client-urls"
# Other protocols by their first two bytes, which stand where a box has a key's length.
_OTHER_PROTOCOLS = {
    **dict.fromkeys((b"GE", b"HE", b"PO", b"PU", b"DE", b"OP", b"PA", b"PR"), _HTTP),
    b"\x16\x03": "received a TLS handshake, but this URL in listen-peer-urls uses http",
}

# Any: each command has arguments of its own types.
Values = dict[str, Any]


class Declined(PeerError):
    """A command that the other side does not carry out, with its reason."""


def printable(reason: str) -> str:
    """Make another member's text fit for a line of the log."""
    return "".join(
        sign if sign.isprintable() else "?" for sign in reason[:REASON_CHARACTERS_MAX]
    )


class BoxConnection(amp.BinaryBoxProtocol):
    """
    The base of all peer connections: Twisted's AMP framing with a dispatch of our own.

    ``amp.AMP`` answers garbage with tracebacks in the log and remembers unknown
    answers as exceptions; here whatever is not understood is a :class:`PeerError`,
    which drops this connection and nothing else. Nothing is delivered once ``closed``.
    """

    transport: Any  # TCP, TLS or a test's; their common interface is not declared

    def __init__(self, *, clock: IReactorTime, settings: PeerSettings) -> None:
        super().__init__(self)
        self._clock = clock
        self._settings = settings
        self._questions: dict[bytes, tuple[type[amp.Command], Deferred[Values]]] = {}
        self._last_tag = 0
        self._tick_call: IDelayedCall | None = None
        self._abort_call: IDelayedCall | None = None
        self._silent_ticks = 0
        self._end_waiters: list[Deferred[None]] = []
        self._lost = False
        self.closed = False
        self.close_reason = ""
        self.bytes_received = 0

    # -- for the subclasses ------------------------------------------------

    def command_received(self, name: bytes, box: amp.AmpBox) -> None:
        """
        Handle a box with a command; raise :class:`PeerError` for what makes no sense.
        """
        raise NotImplementedError

    def connection_closed(self, why: str) -> None:
        """Called once when the stream has ended, for whatever reason."""
        raise NotImplementedError

    def tick(self) -> None:
        """
        Called after each interval of :meth:`start_ticks` while the other side lives.
        """

    # -- sending -------------------------------------------------------------------

    def request(self, command: type[amp.Command], **arguments: object) -> Deferred[Any]:
        """
        Send a command; fires with its parsed answer.

        Fails with :class:`PeerError` when the connection ends first.
        """
        if self.closed:
            return fail(PeerError(self.close_reason))
        self._last_tag += 1
        tag = b"%x" % self._last_tag
        box = command.makeArguments(arguments, self)
        box[COMMAND] = command.commandName
        box[ASK] = tag
        answer: Deferred[Values] = Deferred()
        self._questions[tag] = (command, answer)
        self.transport.write(box.serialize())
        return answer

    def tell(self, command: type[amp.Command], **arguments: object) -> None:
        """Send a command that has no answer."""
        box = command.makeArguments(arguments, self)
        box[COMMAND] = command.commandName
        self.transport.write(box.serialize())

    def answer(
        self, tag: bytes, command: type[amp.Command], **response: object
    ) -> None:
        """Answer one command of the other side; nothing once closed."""
        if self.closed:
            return
        box = command.makeResponse(response, self)
        box[ANSWER] = tag
        self.transport.write(box.serialize())

    def decline(self, tag: bytes, why: str) -> None:
        """Answer one command with the reason why it is not carried out."""
        if not self.closed:
            box = amp.AmpBox()
            box[ERROR] = tag
            box[ERROR_CODE] = b"declined"
            box[ERROR_DESCRIPTION] = printable(why).encode()
            self.transport.write(box.serialize())

    # -- receiving -----------------------------------------------------------------

    def startReceivingBoxes(self, boxSender: object) -> None:
        """Part of ``IBoxReceiver``; we are our own."""

    def stopReceivingBoxes(self, reason: object) -> None:
        """Part of ``IBoxReceiver``; ``connectionLost`` does the work."""

    def dataReceived(self, data: bytes) -> None:
        if self.closed:
            return
        self._silent_ticks = 0
        self.bytes_received += len(data)
        try:
            self.receive_boxes(data)
        except PeerError as problem:
            self.drop(str(problem))

    def receive_boxes(self, data: bytes) -> None:
        """
        Cut boxes out of received data; a subclass may have a shorter way for some.
        """
        super().dataReceived(data)

    def proto_key(self, string: bytes) -> str:
        box: amp.AmpBox = self._currentBox  # type: ignore[assignment]  # untyped
        if string and len(box) >= BOX_KEYS_MAX:
            raise PeerError("an AMP message from the peer has too many keys")
        if string and sum(map(len, box.values())) > BOX_BYTES_MAX:
            raise PeerError("an AMP message from the peer is too large")
        return str(super().proto_key(string))

    def lengthLimitExceeded(self, length: int) -> None:
        raise PeerError(
            _OTHER_PROTOCOLS.get(length.to_bytes(2, "big"))
            or f"an AMP key from the peer is too long: {length} bytes"
        )

    def ampBoxReceived(self, box: amp.AmpBox) -> None:
        if self.closed:
            return
        name = box.get(COMMAND)
        if name is not None:
            self.command_received(name, box)
            return
        refused = ANSWER not in box
        tag = box.get(ERROR if refused else ANSWER, b"")
        question = self._questions.get(tag)
        if question is None:
            raise PeerError(
                "an AMP message from the peer is neither a command nor a response to "
                "one"
            )
        command, answer = question
        if refused:
            del self._questions[tag]
            why = box.get(ERROR_DESCRIPTION, b"").decode("utf-8", "replace")
            answer.errback(
                Declined(
                    printable(why) or "the peer returned an error without a description"
                )
            )
            return
        # An answer without sense ends the connection, which fails all questions on it.
        values = self.parsed(command.parseResponse, box)
        del self._questions[tag]
        answer.callback(values)

    def parsed(self, parse: Any, box: amp.AmpBox) -> Values:  # noqa: ANN401 -- amp's
        """
        Decode the values of a box.

        :raises PeerError: something is missing or not what it should be.
        """
        try:
            values: Values = parse(box, self)
        except (KeyError, ValueError) as problem:
            raise PeerError(
                f"malformed AMP message from the peer: {problem!r}"
            ) from None
        return values

    # -- silence -------------------------------------------------------------------

    def start_ticks(self, interval_seconds: float, silent_max: int) -> None:
        """Call :meth:`tick` regularly; drop after ``silent_max`` without a byte."""
        self._silent_ticks = 0

        def passed() -> None:
            self._silent_ticks += 1
            if self._silent_ticks > silent_max:
                self.drop(
                    f"nothing received for {silent_max * interval_seconds:g} seconds"
                )
                return
            self._tick_call = self._clock.callLater(interval_seconds, passed)
            self.tick()

        self._tick_call = self._clock.callLater(interval_seconds, passed)

    # -- ends ----------------------------------------------------------------------

    def drop(self, why: str) -> None:
        """End at once; what was not sent yet is lost."""
        if not self.closed:
            self._close(why)
        self.transport.abortConnection()

    def finish(self, why: str) -> Deferred[None]:
        """End after what was written has left, within ``close_seconds``; fires then."""
        ended: Deferred[None] = Deferred()
        if self._lost:
            ended.callback(None)
            return ended
        self._end_waiters.append(ended)
        if self.closed:
            return ended
        self._close(why)
        self._abort_call = self._clock.callLater(
            self._settings.close_seconds, self.transport.abortConnection
        )
        self.transport.loseConnection()
        return ended

    def _close(self, why: str) -> None:
        self.closed = True
        self.close_reason = why
        if self._tick_call is not None and self._tick_call.active():
            self._tick_call.cancel()
        # A registered producer would keep the transport from ever closing.
        self.transport.unregisterProducer()

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        if not self.closed:
            self._close(f"connection lost: {reason.getErrorMessage()}")
        if self._abort_call is not None and self._abort_call.active():
            self._abort_call.cancel()
        self._lost = True
        questions, self._questions = self._questions, {}
        self.connection_closed(self.close_reason)
        for _, answer in questions.values():
            answer.errback(PeerError(self.close_reason))
        waiters, self._end_waiters = self._end_waiters, []
        for waiter in waiters:
            waiter.callback(None)
