"""A peer connection's bounded send queue, which heartbeats and votes can bypass."""

from collections import deque
from typing import Final, Protocol

from twisted.logger import Logger
from twisted.protocols import amp

from kvd.raft.codec import Data
from kvd.replica.transport.commands import PAYLOAD_BYTES_MAX, UrgentMessage
from kvd.replica.transport.message_stream import frame_message
from kvd.replica.transport.peer_counts import PeerTrafficCounters
from kvd.replica.transport.settings import PeerSettings

_log: Final = Logger(__name__)

URGENT_WRITES_MAX: Final = 100
"""
The most heartbeats and votes that may bypass the queue while the write buffer is full.
"""


class MessageWriter(Protocol):
    """The sending side of a peer connection. ``MessageConnection`` implements it."""

    closed: bool
    full: bool

    def send_batch(self, chunk: Data) -> None: ...
    def send_one_way(self, command: type[amp.Command], **arguments: object) -> None: ...


class SendQueue:
    """
    Queues Raft messages for one connection, and is discarded along with it.

    Resending old appends on a new connection would only waste time, since Raft
    retransmits what is still needed.

    :ivar counts: the recipient's traffic counters, which the connection's owner may
        replace.
    """

    def __init__(
        self,
        connection: MessageWriter,
        *,
        member_id: int,
        settings: PeerSettings,
        counts: PeerTrafficCounters,
    ) -> None:
        self._connection = connection
        self._member_id = member_id
        self._settings = settings
        self.counts = counts
        self._queue: deque[bytes] = deque()
        self._rest: Data = b""
        self._queued_bytes = 0
        self._urgent_writes = 0

    @property
    def unsent_bytes(self) -> int:
        """
        The size in bytes of the queued Raft messages that have not been written yet.
        """
        return self._queued_bytes + len(self._rest)

    def enqueue(self, message: bytes) -> bool:
        """Queue a message for :meth:`flush`. Return False if it was dropped."""
        size = len(message)
        waiting = self._queued_bytes + len(self._rest)
        if size > self._settings.message_bytes_max:
            _log.error(
                "dropped a Raft message to member {member_id:x} because it is too "
                "large: {size} bytes",
                size=size,
                member_id=self._member_id,
            )
        elif not waiting or waiting + size <= self._settings.queue_bytes_max:
            self._queue.append(message)
            self._queued_bytes += size
            return True
        return False

    def enqueue_urgent(self, message: bytes) -> bool:
        """
        Queue a heartbeat or vote, or write it at once if the write buffer is full.

        On a slow link, a heartbeat queued behind megabytes of appends would arrive too
        late to prevent an election.

        :returns: False if the message was dropped.
        """
        connection = self._connection
        if connection.closed or not connection.full:
            return self.enqueue(message)
        if self._urgent_writes >= URGENT_WRITES_MAX:
            return False
        self._urgent_writes += 1
        self.counts.sent_bytes += len(message)
        connection.send_one_way(UrgentMessage, message=message)
        return True

    def flush(self) -> None:
        """
        Write queued messages until the queue is empty or the write buffer is full.
        """
        connection = self._connection
        while (self._rest or self._queue) and not (
            connection.closed or connection.full
        ):
            chunk = self._rest or self._dequeue_message_batch()
            self._rest = b""
            if len(chunk) > PAYLOAD_BYTES_MAX:
                whole = memoryview(chunk)
                chunk, self._rest = whole[:PAYLOAD_BYTES_MAX], whole[PAYLOAD_BYTES_MAX:]
            self.counts.sent_bytes += len(chunk)
            connection.send_batch(chunk)

    def resume(self) -> None:
        """Resume writing after the transport's write buffer has drained."""
        self._urgent_writes = 0
        self.flush()

    def _dequeue_message_batch(self) -> bytes:
        """
        Dequeue and frame as many messages as fit in one AMP box, but at least one.
        """
        frames: list[bytes] = []
        size = 0
        while self._queue:
            message = self._queue[0]
            if frames and size + len(message) > PAYLOAD_BYTES_MAX:
                break
            self._queue.popleft()
            self._queued_bytes -= len(message)
            framed = frame_message(message)
            frames.append(framed)
            size += len(framed)
        return frames[0] if len(frames) == 1 else b"".join(frames)
