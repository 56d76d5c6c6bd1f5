"""A fake transport for the proxy's connections."""

from twisted.internet.error import ConnectionDone
from twisted.internet.testing import StringTransport
from twisted.python.failure import Failure


class Wire(StringTransport):
    """
    Connects a protocol, and reports a close in the next reactor iteration.

    :ivar state: ``open``, ``half-closed``, ``closed`` or ``aborted``.
    """

    def __init__(self, protocol, clock, peer=None):
        super().__init__(peerAddress=peer, lenient=True)
        self.protocol = protocol
        self.state = "open"
        self._clock = clock
        protocol.makeConnection(self)

    def unregisterProducer(self):
        self.producer = None

    def loseWriteConnection(self):
        self.state = "half-closed"

    def loseConnection(self):
        self._close("closed")

    def abortConnection(self):
        self._close("aborted")

    def _close(self, state):
        if self.state in {"open", "half-closed"}:
            self.state = state
            reason = Failure(ConnectionDone())
            self._clock.callLater(0, self.protocol.connectionLost, reason)
