"""One member's Raft state, shared by the other modules of this package."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence

from kvd.errors import EntriesLost, InvariantViolated, invariant
from kvd.raft.log import Log
from kvd.raft.messages import (
    NO_MEMBER,
    Configuration,
    ConfirmedRead,
    Entry,
    HardState,
    Message,
    PersistRequest,
    RaftConfig,
    RaftEvent,
    RaftRole,
    SnapshotMeta,
    WalRead,
)
from kvd.raft.progress import Progress


class PendingReads:
    """
    ReadIndex requests that are waiting for confirmation (Raft thesis 6.4).

    :ivar waiting: (requester, context) of reads that wait for the next heartbeat round.
    :ivar rounds: (round, read index, requesters) of the rounds in flight, oldest first.
        Each round started after all of its reads had arrived.
    :ivar forwarded: the contexts of the reads sent to the leader, oldest first. Their
        sequence numbers are consecutive, and end just before ``next_number``.
    :ivar next_number: the next sequence number. It starts at a random value, so that a
        response from before a restart matches no read.
    """

    __slots__ = ("forwarded", "next_number", "rounds", "waiting")

    def __init__(self, next_number: int) -> None:
        self.waiting: list[tuple[int, int]] = []
        self.rounds: deque[tuple[int, int, list[tuple[int, int]]]] = deque()
        self.forwarded: deque[int] = deque()
        self.next_number = next_number

    def __len__(self) -> int:
        in_rounds = sum(len(requesters) for _, _, requesters in self.rounds)
        return len(self.waiting) + in_rounds + len(self.forwarded)


def _recover_commit_index(log: Log, hard_state: HardState) -> int:
    """
    Return the commit index to start with, and check that the log fits the hard state.

    Every membership change in the log but the last counts as committed. A leader
    accepts a change only after applying the previous one, so the last change proves
    that its predecessor is committed. A torn write can keep an entry but lose the
    commit index that came with it. Without this rule, the member could then campaign in
    a configuration that is two changes old.
    """
    commit = max(hard_state.commit, log.offset)
    if len(log.changes) >= 2:
        commit = max(commit, log.changes[-2])
    invariant(
        commit <= log.last,
        f"index {commit} is committed, but the Raft log ends at {log.last}",
    )
    invariant(
        log.last_term <= hard_state.term,
        f"the Raft log has entries of term {log.last_term}, but the current "
        f"term is {hard_state.term}",
    )
    return commit


class State:
    """
    One member's Raft state. Only the modules of this package modify it.

    :ivar favorite: during a ranked election attempt, the highest rank that this member
        has seen, including its own. A rank is (last term, last index, member ID).
    :ivar suspicion_ticks: the silence after which a follower suspects its leader.
    :ivar stable_ticks: the time since ``suspicion_ticks`` last changed.
    :ivar early_term: the term of the last early pre-vote that this member granted or
        won.
    :ivar held: forwarded proposals that wait for the outcome of a leadership transfer.
        They are bound to the current term.
    :ivar leaving_at: index of the change that removes or demotes this leader, or 0.
    :ivar established: the index up to which a majority has recorded on disk that
        membership changes are committed. The leader computes and announces it.
    :ivar delivered_index: the last committed index that was delivered to the driver.
    :ivar pending_changes: the number of delivered membership changes that the driver
        has neither applied nor skipped.
    :ivar snapshot: the newest durable snapshot.
    :ivar incoming: a snapshot received from the leader that has yet to be persisted.
    :ivar restore: a durable received snapshot that has yet to be passed to the driver.
    :ivar restoring: the snapshot that the driver is currently restoring.
    :ivar messages: messages for the next Ready.
    :ivar after_sync: messages that must wait until the current state is durable.
    :ivar confirmed: confirmed reads for the next Ready.
    :ivar dropped: contexts of dropped reads for the next Ready.
    :ivar wal_reads: requests to read the WAL for the next Ready.
    :ivar round: the leader's latest heartbeat round.
    :ivar writable: True if the local disk works and has free space.
    :ivar send_wanted: True if the leader may have appends to send.
    :ivar last_rejected_sender: the last member whose term was rejected as too high.
    :ivar persisting: the disk write that is in flight.
    :ivar is_persist_slow: True if that write was already in flight at the last tick.
    :ivar sends_receipts: True if all members understand ``AppendReceipt``.
    :ivar submitted_state: the hard state that was last submitted for writing.
    :ivar durable_state: the hard state that is known to be on disk.
    """

    def __init__(
        self,
        config: RaftConfig,
        *,
        hard_state: HardState,
        snapshot: SnapshotMeta | None,
        entries: Sequence[Entry],
        randbelow: Callable[[int], int],
    ) -> None:
        self.config = config
        self.me = config.member_id
        self.randbelow = randbelow

        self.term = hard_state.term
        self.vote = hard_state.vote
        self.submitted_state = self.durable_state = hard_state
        self.snapshot = snapshot
        at = snapshot.index if snapshot is not None else 0
        self.log = Log(at, snapshot.term if snapshot is not None else 0)
        self.log.load_durable_entries(entries)
        self.commit = _recover_commit_index(self.log, hard_state)

        self.configuration = (
            snapshot.configuration if snapshot is not None else Configuration()
        )
        self.role = RaftRole.FOLLOWER
        self.leader = NO_MEMBER
        self.votes: dict[int, bool] = {}
        self.favorite: tuple[int, int, int] | None = None
        self.suspicion_ticks = self.suspicion_ticks_min
        self.stable_ticks = 0
        self.early_term = 0
        self.election_elapsed = 0
        self.heartbeat_elapsed = 0
        self.election_timeout = 0
        self.randomize_election_timeout()

        self.progress: dict[int, Progress] = {}
        self.round = 0
        self.transferring_to = NO_MEMBER
        self.transfer_elapsed = 0
        self.held: list[bytes] = []
        self.held_bytes = 0
        self.leaving_at = 0
        self.established = 0
        self.reads = PendingReads(randbelow(1 << 62))

        self.applied_index = at
        self.delivered_index = at
        self.pending_changes = 0
        self.incoming: SnapshotMeta | None = None
        self.restore: SnapshotMeta | None = None
        self.restoring: SnapshotMeta | None = None

        self.messages: list[Message] = []
        self.after_sync: list[Message] = []
        self.confirmed: list[ConfirmedRead] = []
        self.dropped: list[int] = []
        self.notices: list[RaftEvent] = []
        self.wal_reads: tuple[WalRead, ...] = ()
        self.writable = True
        self.send_wanted = False
        self.last_rejected_sender = NO_MEMBER
        self.persisting: PersistRequest | None = None
        self.is_persist_slow = False
        self.sends_receipts = False

    @property
    def suspicion_ticks_min(self) -> int:
        """The initial suspicion timeout, short only if false alarms are harmless."""
        config = self.config
        if config.early_elections and config.pre_vote and config.check_quorum:
            return max(2, config.election_ticks // 5)
        return config.election_ticks

    @property
    def suspects_leader(self) -> bool:
        """True if the suspicion timeout has passed, but not the election timeout."""
        return (
            self.leader not in (NO_MEMBER, self.me)
            and self.suspicion_ticks
            <= self.election_elapsed
            < self.config.election_ticks
        )

    def randomize_election_timeout(self) -> None:
        """Pick a new random election timeout in [n, 2n) (Raft paper 5.2)."""
        ticks = self.config.election_ticks
        self.election_timeout = ticks + self.randbelow(ticks)

    def end_transfer(self) -> None:
        """Forget the leadership transfer, and the proposals that were held for it."""
        self.transferring_to = NO_MEMBER
        self.held = []
        self.held_bytes = 0

    def record_event(self, kind: str, **fields: object) -> None:
        """Record a Raft event, such as a leader change, for the node to log."""
        self.notices.append(RaftEvent(kind, tuple(fields.items())))

    def commit_to(self, index: int) -> None:
        """Advance the commit index to ``index``."""
        check_commit_advance(self, index)
        self.commit = index

    @property
    def announceable_commit_index(self) -> int:
        """
        The commit index that this member may apply up to and announce to its peers.

        It stops before the first membership change whose commit is not recorded on the
        local disk yet. A power failure therefore cannot undo a change that has already
        had effects. Messages call this the *settled* index.
        """
        changes = self.log.changes
        durable = self.durable_state.commit
        if self.incoming is not None or self._is_saving_snapshot:
            # Do not use or announce the new commit index until the snapshot received
            # from the leader is on disk.
            return durable
        if not changes or changes[-1] <= durable:
            return self.commit
        first = next(index for index in changes if index > durable)
        return min(self.commit, first - 1)

    @property
    def is_config_known_to_quorum(self) -> bool:
        """
        True if a majority has durably recorded the commit of each applied config
        change.

        Until then, the vote of a removed member may still be needed.
        """
        in_force = (index for index in self.log.changes if index <= self.applied_index)
        # Treat all compacted entries as possible membership changes, since their kinds
        # are no longer known.
        return max(in_force, default=self.log.offset) <= self.established

    @property
    def is_voter(self) -> bool:
        return self.me in self.configuration.voters

    @property
    def is_sole_voter(self) -> bool:
        """True if this member is the only voter."""
        return self.is_voter and len(self.configuration.voters) == 1

    def is_member(self, member_id: int) -> bool:
        """True if a member is in the local configuration, which may be out of date."""
        configuration = self.configuration
        return member_id in configuration.voters or member_id in configuration.learners

    @property
    def has_unapplied_config_change(self) -> bool:
        """
        True if the log contains a membership change that has not been applied.

        This is derived from the log, so a new leader sees its predecessor's change.
        """
        changes = self.log.changes
        return bool(changes) and changes[-1] > self.applied_index

    @property
    def has_committed_in_term(self) -> bool:
        return self.log.term(self.commit) == self.term

    def could_be_leader(self, member_id: int) -> bool:
        """
        True if a member missing from the local configuration could be the leader.

        That is the case if this member already follows it. It is also the case if there
        is no leader and all committed entries are applied, because a membership change
        that this member has not received yet may have added it. A sole voter always
        leads itself.
        """
        if self.leader != NO_MEMBER:
            return self.leader == member_id
        return self.applied_index == self.commit and not self.is_sole_voter

    @property
    def may_campaign(self) -> bool:
        """
        True if this member is a voter whose configuration is not known to be stale.

        Changes take effect when they are applied. Campaigning with a committed but
        unapplied change could let two configurations elect two leaders.
        """
        return (
            self.is_voter
            and self.incoming is None
            and self.restore is None
            and self.restoring is None
            and not self._is_saving_snapshot
            and not self.log.has_config_change_between(self.applied_index, self.commit)
        )

    @property
    def _is_saving_snapshot(self) -> bool:
        """True while a snapshot received from the leader is being written to disk."""
        return self.persisting is not None and self.persisting.snapshot is not None

    @property
    def is_installing_snapshot(self) -> bool:
        """True while a received snapshot is being persisted or restored."""
        return (
            self._is_saving_snapshot
            or self.restore is not None
            or self.restoring is not None
        )


def check_commit_advance(state: State, index: int) -> None:
    """
    Check that the commit index never decreases and never passes the end of the log.
    """
    if index < state.commit:
        raise InvariantViolated(
            f"the Raft commit index decreased from {state.commit} to {index}"
        )
    if index > state.log.last:
        raise EntriesLost(
            f"index {index} is committed, but the Raft log ends at {state.log.last}: "
            "acknowledged entries have been lost"
        )
