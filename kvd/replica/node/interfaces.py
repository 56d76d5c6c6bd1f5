"""
The interfaces that a member needs for disk and network, and the answers that it gives.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final, Protocol, TypeAlias

import attrs
from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from kvd.base.value_class import ValueClass
from kvd.errors import KvdError
from kvd.raft.messages import ConfigChange, Entry, HardState, Message, SnapshotMeta
from kvd.raft.status import RaftStatus
from kvd.replica.apply.applier import ApplyResult
from kvd.replica.apply.checksums import ChecksumReports
from kvd.store.state_machine import RestoreSteps


class EntryApplier(Protocol):
    """
    Applies committed entries to the state machines; see :class:`kvd.replica.apply.applier.Applier`.
    """

    checksums: ChecksumReports

    def apply(self, entry: Entry) -> ApplyResult: ...
    def apply_change(self, entry: Entry, change: ConfigChange) -> ApplyResult: ...
    def is_supported(self, name: str, body: bytes) -> bool: ...
    def publish(self) -> bool: ...
    def due(self, time_ns: int) -> list[tuple[str, bytes]]: ...
    def snapshot(self) -> Iterator[bytes]: ...
    def restoring(self, chunks: Iterable[bytes]) -> RestoreSteps: ...


class SnapshotWriter(Protocol):
    """
    Writes a snapshot to the disk, under a temporary name.

    :raises InsufficientDiskSpace: out of ``write`` and ``commit``: what was written is removed, and
        nothing else is to be asked of this writer.
    """

    def write(self, chunk: bytes) -> Deferred[None]:
        """Append; fires when the next chunk may come (bounded by one chunk queued)."""

    def commit(self) -> Deferred[None]:
        """Checksum, sync, rename, sync the folder; fires when it is durable."""

    def abort(self) -> Deferred[None]:
        """Remove what was written; never fails."""


class SnapshotReader(Protocol):
    """
    Reads a durable snapshot.

    The last piece of one that does not agree with its checksum is never handed out; so nobody may
    build on the content before its end.
    """

    meta: SnapshotMeta
    size: int  # bytes of content

    def read(self, size: int) -> Deferred[bytes]:
        """Read at most ``size`` bytes (up to 1 MiB), empty at the end."""

    def close(self) -> None: ...


class Persistence(Protocol):
    """
    The durable storage of a member: log, hard state and snapshots.

    Every Deferred fires in a later turn than the one that made it, in order. A failure
    is a :class:`kvd.errors.StorageError` and final: nothing later succeeds. The only
    exception is a snapshot for which there is no room.
    """

    def save_with_callback(
        self,
        saved: Callable[[Failure | None], None],
        hard_state: HardState | None,
        entries: Sequence[Entry],
        snapshot: SnapshotMeta | None,
    ) -> None:
        """
        Make durable: first a received snapshot (already written by
        :meth:`receive_snapshot`) becomes the newest, then entries (which replace any
        with the same or a higher index), then the hard state; one sync for all.

        :param saved: called when it is durable, or with the failure. A Deferred would take a
            twentieth of the instructions of a write that is alone.
        """

    def seal_tail(self) -> Deferred[None]:
        """
        Record that the completed saves are durable, so that corruption in them is
        never mistaken for a torn write. Does nothing while the disk is busy.
        """

    def create_snapshot(self, meta: SnapshotMeta) -> SnapshotWriter:
        """Begin a snapshot of this member's own making; commit makes it the newest."""

    def receive_snapshot(self, meta: SnapshotMeta, size: int) -> SnapshotWriter:
        """
        Begin to write a leader's snapshot; it becomes the newest when a save names it.

        :param size: bytes of content; nothing is written unless there is room for all.
        """

    def discard_received_snapshot(self, meta: SnapshotMeta) -> Deferred[None]:
        """Remove a leader's snapshot that no save is going to name; never fails."""

    def open_snapshot(self) -> Deferred[SnapshotReader]:
        """
        Open the newest durable snapshot. Fails with StorageError if there is none.
        """

    def compact(self, index: int) -> Deferred[None]:
        """
        Give up entries up to ``index``, which are not needed any more; whole segments
        may go.
        """

    def quarantine(self, why: str) -> Deferred[None]:
        """
        Mark the data as unusable: no later start takes it until an operator allows it.
        """

    def free_bytes(self) -> Deferred[int]:
        """Bytes free for us on the fuller of the log's and the data's file systems."""


class Transport(Protocol):
    """
    Sends messages to other members: best effort, bounded, never raises, never blocks.
    """

    def send(self, messages: Sequence[Message]) -> None:
        """Queue for the members named in ``to``; what does not fit is dropped."""

    def flush(self) -> None:
        """Write what is queued now, and not only at the end of this turn."""

    def call_member(self, member_id: int, kind: bytes, body: bytes) -> Deferred[bytes]:
        """
        Ask another member something; fires with its answer. Both have at most 60,000 bytes.

        :raises PeerError: no connection, or it ended; too many questions wait; or the
            member does not answer such ones, or not now.
        """

    def set_peers(self, peer_urls: dict[int, tuple[str, ...]]) -> None:
        """Set the other members and their URLs; connections to any others end."""

    def connected(self) -> frozenset[int]:
        """Ids of the members with a working connection at the moment."""


class TransportEvents(Protocol):
    """
    Messages and events that a transport reports to the member; the node implements it.
    """

    def received(self, message: Message) -> None: ...

    def rpc_received(self, kind: bytes, body: bytes) -> Deferred[bytes]:
        """Answer a question of another member; a failure is told to it."""

    def unreachable(self, member_id: int) -> None:
        """Messages to this member were dropped, or its connection was lost."""

    def snapshot_sent(self, member_id: int, *, ok: bool) -> None:
        """The stream of an InstallSnapshot ended."""

    def removed(self, member_id: int, reason: str) -> None:
        """Another member of our cluster says that we were removed from it."""

    def bootstrapped(self, reason: str) -> None:
        """A member says that we took part before, with another data folder."""


class AppliedResult(ValueClass):
    """The answer to a request: its place in history, and the state machine's result."""

    __slots__ = ("index", "term", "value")

    def __init__(self, index: int, term: int, value: object) -> None:
        self.index: Final = index
        self.term: Final = term
        self.value: Final = value


@attrs.frozen
class MemberStatus:
    """
    A copy of the member's state for readers.

    :ivar leader_since: clock time at which the present leader was first seen.
    """

    raft: RaftStatus
    leader: int
    is_leader: bool
    ready_to_serve: bool
    connected: frozenset[int]
    out_of_space: bool
    leader_since: float


class ProposalListener(Protocol):
    """Waits for a proposed request; one of both is called, once, in a later turn."""

    def applied(self, applied: AppliedResult) -> None:
        """Take the answer. Must not raise: others wait for theirs."""

    def failed(self, error: KvdError) -> None:
        """Take the reason why there is none; see ``Node.propose``. Must not raise."""


ApplyObserver: TypeAlias = Callable[[object], None]
"""
Receives the state machine's result when this member applies a proposal, before the
proposer does. It is also called after a cancellation or a timeout. Must not raise.
"""
