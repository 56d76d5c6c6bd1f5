"""
Raft's values: entries, messages between members, and Ready.

Everything here is a plain value. Member ids are 1..2^64-1 (0 is none); indexes and
terms are 0..2^63-1. A ``NamedTuple`` stands where a value is made once for each entry
or message, a ``ValueClass`` where once for each commit; frozen attrs classes elsewhere.
"""

from __future__ import annotations

from enum import Enum, IntEnum
from functools import partial
from typing import Final, NamedTuple, TypeAlias, cast

import attrs

from kvd.base.value_class import ValueClass

NOBODY: Final = 0
ENTRIES_MAX: Final = 20_000
"""Maximum in one message. Only empty entries are so small that a MiB of them has more."""


class EntryKind(IntEnum):
    """The kind of an entry's data."""

    NORMAL = 0
    CHANGE = 1  # an encoded ConfigChange
    NOOP = 2  # the empty entry at the start of a term, raft paper 8


class Entry(NamedTuple):
    """One position of the log."""

    index: int  # type: ignore[assignment]  # hides tuple.index, unused
    term: int
    kind: EntryKind
    data: bytes


new_entry: Final = cast("partial[Entry]", partial(tuple.__new__, Entry))
"""Makes an entry of a tuple of its fields, at a third of the cost of ``Entry(...)``."""


class HardState(ValueClass):
    """
    The state that must be on disk before any answer that rests on it (raft paper fig.
    2).
    """

    __slots__ = ("term", "vote", "commit")

    def __init__(self, term: int = 0, vote: int = NOBODY, commit: int = 0) -> None:
        self.term: Final = term
        self.vote: Final = vote
        self.commit: Final = commit


@attrs.frozen
class Configuration:
    """The voters and learners after the changes applied so far."""

    voters: frozenset[int] = frozenset()
    learners: frozenset[int] = frozenset()


class ChangeKind(IntEnum):
    """The kinds of membership changes, each of one member (thesis 4.1)."""

    ADD_VOTER = 0  # also promotes a learner
    ADD_LEARNER = 1
    REMOVE = 2
    UPDATE = 3  # context only, for example new peer URLs; the configuration stays


@attrs.frozen
class ConfigChange:
    """
    A membership change.

    :ivar context: opaque to Raft; the cluster machine's record of the member.
    """

    kind: ChangeKind
    member_id: int
    context: bytes = b""


@attrs.frozen
class SnapshotMeta:
    """
    The description of a snapshot: its last index and term, and the configuration there.
    """

    index: int
    term: int
    configuration: Configuration


# -- messages: sender and receiver first, then the sender's term (0 for forwarding) --


class RequestVote(NamedTuple):
    """
    A candidate's request for a vote.

    :ivar commit: the sender's commit index; ``commit_term``: the term of the entry there. A
        member with the same entry takes over the commit index.
    """

    to: int
    sender: int
    term: int
    last_index: int
    last_term: int
    pre: bool  # pre-vote, thesis 9.6: term is the one it *would* campaign in
    transfer: bool  # told to campaign by the leader: a lease does not refuse it
    commit: int = 0
    commit_term: int = 0


class VoteResponse(NamedTuple):
    """The answer to a :class:`RequestVote`; ``commit`` and ``commit_term`` as there."""

    to: int
    sender: int
    term: int
    granted: bool
    pre: bool
    commit: int = 0
    commit_term: int = 0


class AppendEntries(NamedTuple):
    to: int
    sender: int
    term: int
    prev_index: int
    prev_term: int
    entries: tuple[Entry, ...]
    commit: int


class AppendResponse(NamedTuple):
    """
    A follower's answer to :class:`AppendEntries`.

    :ivar index: last index now known to match; when rejected, the refused prev_index.
    :ivar hint_index: when rejected, the index at which the leader should look next.
    :ivar hint_term: the responder's term at ``hint_index``.
    """

    to: int
    sender: int
    term: int
    index: int  # type: ignore[assignment]  # hides tuple.index, unused
    rejected: bool
    hint_index: int
    hint_term: int


class Heartbeat(NamedTuple):
    """
    A leader's sign of life, with its commit index.

    :ivar round: numbers the leader's heartbeat rounds; reads wait for one (6.4).
    :ivar established: membership changes up to here are known to be committed on the
        disks of a majority.
    """

    to: int
    sender: int
    term: int
    commit: int
    round: int
    established: int = 0


class HeartbeatResponse(NamedTuple):
    """
    A follower's answer to a :class:`Heartbeat`.

    :ivar round: the heartbeat round that is answered; 0 if the follower reports a new
        ``settled`` unasked.
    :ivar settled: the sender's disk knows which membership changes up to this index are
        committed.
    :ivar writable: the sender's disk has room, and works.
    """

    to: int
    sender: int
    term: int
    round: int
    settled: int = 0
    writable: bool = True


class InstallSnapshot(NamedTuple):
    """
    Announces a snapshot; the transport carries the bytes and delivers this last.

    The receiver's core is given it once the bytes are complete, checked and durable in a
    file of their own.
    """

    to: int
    sender: int
    term: int
    meta: SnapshotMeta


class TimeoutNow(NamedTuple):
    """Asks a member to campaign at once, for a leadership transfer (thesis 3.10)."""

    to: int
    sender: int
    term: int


class Propose(NamedTuple):
    """Entries forwarded to the leader, never forwarded again if it is not leader."""

    to: int
    sender: int
    term: int
    proposals: tuple[tuple[EntryKind, bytes], ...]


class ReadIndexRequest(NamedTuple):
    """
    Asks the leader for a read index; ``context`` is the sender's own number for the
    read.
    """

    to: int
    sender: int
    term: int
    context: int


class ReadIndexResponse(NamedTuple):
    to: int
    sender: int
    term: int
    index: int  # type: ignore[assignment]  # hides tuple.index, unused
    context: int


class ChangeRejection(Enum):
    """
    The reasons why a membership change is not taken into the log; nothing has happened.
    """

    NO_LEADER = "no leader"
    TRANSFERRING = "leadership is being transferred"
    NOT_READY = "the leader has not yet committed an entry in its term"
    PENDING = "another membership change is in progress"
    TOO_MUCH_UNCOMMITTED = "too many entries are uncommitted"
    LAST_VOTER = "the last voting member cannot be removed"
    NOT_CAUGHT_UP = "the learner has not yet caught up with the leader"
    UNHEALTHY = "too few voting members would be reachable to form a quorum"
    NO_SPACE = "the leader is low on disk space"


class ChangeRejected(NamedTuple):
    """
    Reports that a forwarded change was not taken, and never will be by the sender.

    :ivar change: encoded, as it was forwarded.
    """

    to: int
    sender: int
    term: int
    refusal: ChangeRejection
    change: bytes


class TransferRequest(NamedTuple):
    """Asks the leader to hand leadership to ``target``."""

    to: int
    sender: int
    term: int
    target: int


Message: TypeAlias = (
    RequestVote
    | VoteResponse
    | AppendEntries
    | AppendResponse
    | Heartbeat
    | HeartbeatResponse
    | InstallSnapshot
    | TimeoutNow
    | Propose
    | ReadIndexRequest
    | ReadIndexResponse
    | TransferRequest
    | ChangeRejected
)


class Role(Enum):
    """The roles of a member."""

    FOLLOWER = "follower"
    PRE_CANDIDATE = "pre-candidate"
    CANDIDATE = "candidate"
    LEADER = "leader"


@attrs.frozen
class Read:
    """A confirmed read, to be answered once the applied index has reached ``index``."""

    context: int
    index: int


@attrs.frozen
class Notice:
    """
    An event for the driver to log or react to.

    :ivar kind: a past participle, for example ``leader_changed``, ``stepped_down``.
    :ivar fields: named values for the log line.
    """

    kind: str
    fields: tuple[tuple[str, object], ...] = ()


class Persist(ValueClass):
    """
    The data to make durable, in one atomic order: snapshot, then entries, then hard
    state.

    :ivar after: messages (votes, append answers) that leave only once it is durable.
    """

    __slots__ = ("hard_state", "entries", "snapshot", "after")

    def __init__(
        self,
        hard_state: HardState | None,
        entries: tuple[Entry, ...],
        snapshot: SnapshotMeta | None,
        after: tuple[Message, ...],
    ) -> None:
        self.hard_state: Final = hard_state
        self.entries: Final = entries
        self.snapshot: Final = snapshot
        self.after: Final = after


class Ready(ValueClass):
    """
    The work that the core has for its driver now.

    :ivar persist: None while an earlier one has not been reported ``persisted()``:
        one is outstanding at a time, and the core gathers meanwhile.
    :ivar messages: messages that may leave at once, whatever the disk does.
    :ivar restore: a durable snapshot, to be loaded into the state machines before
        ``committed`` is applied.
    :ivar committed: entries that are committed *and durable here*, to be applied in order.
    :ivar reads: reads to be answered, each once its index has been applied.
    :ivar dropped_reads: contexts that will never be confirmed (leader or term changed);
        the owner asks again with a new context.
    """

    __slots__ = (
        "persist",
        "messages",
        "restore",
        "committed",
        "reads",
        "dropped_reads",
        "notices",
    )

    def __init__(
        self,
        persist: Persist | None,
        messages: tuple[Message, ...],
        restore: SnapshotMeta | None,
        committed: tuple[Entry, ...],
        reads: tuple[Read, ...],
        dropped_reads: tuple[int, ...],
        notices: tuple[Notice, ...],
    ) -> None:
        self.persist: Final = persist
        self.messages: Final = messages
        self.restore: Final = restore
        self.committed: Final = committed
        self.reads: Final = reads
        self.dropped_reads: Final = dropped_reads
        self.notices: Final = notices


@attrs.frozen
class RaftConfig:
    """
    The configuration of a Raft core.

    :ivar election_ticks: shortest election timeout n; each one is drawn from [n, 2n).
    :ivar inflight_messages_max: append messages in flight to one follower.
    :ivar append_bytes_max: data bytes in one append message (at least one entry).
    :ivar committed_bytes_max: data bytes in one ``Ready.committed``.
    :ivar uncommitted_bytes_max: size of uncommitted entries beyond which a leader refuses
        proposals.
    :ivar inflight_bytes_max: bytes of entries in flight to one follower.
    :ivar snapshot_retry_ticks: time after which a sent snapshot whose end was not reported
        is taken for lost.
    :ivar strict_reconfig: refuse a change after which too few voters would be in touch.
    """

    member_id: int
    election_ticks: int = 10
    heartbeat_ticks: int = 1
    pre_vote: bool = True
    check_quorum: bool = True
    inflight_messages_max: int = 64
    append_bytes_max: int = 1 << 20
    committed_bytes_max: int = 8 << 20
    uncommitted_bytes_max: int = 256 << 20
    reads_pending_max: int = 65536
    inflight_bytes_max: int = 8 << 20
    snapshot_retry_ticks: int = 600
    strict_reconfig: bool = True
