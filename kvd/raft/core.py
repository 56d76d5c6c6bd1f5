"""
The Raft core: the interface of the algorithm for its driver (Ongaro's thesis; shaped
like etcd's).

Nothing here waits, reads a clock or touches a disk: calls change the state, and
:meth:`Raft.ready` says what is to be done. ``docs/design/raft.rst`` has the map.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from kvd.raft import (
    dispatch,
    election,
    membership,
    reads,
    ready,
    replication,
    snapshots,
    transfer,
)
from kvd.raft.messages import (
    NOBODY,
    ChangeRejection,
    ConfigChange,
    Configuration,
    EntryKind,
    Message,
    Persist,
    Propose,
    Ready,
    Role,
    SnapshotMeta,
)
from kvd.raft.state import State
from kvd.raft.status import ProgressStatus, RaftStatus


class Raft(State):
    """
    One member's Raft core: its state, and all that a driver may do with it.

    A driver reads the state, and changes it by these methods alone.

    :param entries: all durable entries after the snapshot. :meth:`ready` hands out the
        committed ones again; the configuration starts as the snapshot's.
    :param randbelow: returns a random number in [0, n).
    :raises InvariantViolated: the recovered state contradicts itself. Any method may
        raise it later, too, and then the member must stop.
    """

    # -- state --------------------------------------------------------------------------

    @property
    def member_id(self) -> int:
        return self.me

    @property
    def is_transferring(self) -> bool:
        """True while this leader hands over: no proposals are taken."""
        return self.transferring_to != NOBODY

    @property
    def is_leaving(self) -> bool:
        """
        True while this leader is about to lose its vote: no proposals are taken, and it
        steps down by itself as soon as the others can do without it.
        """
        return self.leaving_at != 0

    def applied_bytes(self, after: int) -> int:
        """
        The size of the applied entries after index ``after`` that are still in memory.
        """
        return self.log.bytes_between(after, self.applied_index)

    def status(self) -> RaftStatus:
        """
        A copy of the core's state; the leader's includes the progress of the others.
        """
        return RaftStatus(
            member_id=self.me,
            role=self.role,
            term=self.term,
            vote=self.vote,
            leader=self.leader,
            commit=self.commit,
            applied=self.applied_index,
            last_index=self.log.last,
            first_index=self.log.offset + 1,
            configuration=self.configuration,
            transferring_to=self.transferring_to,
            progress=tuple(
                ProgressStatus(
                    member_id=progress.member_id,
                    match=progress.match,
                    next=progress.next,
                    state=progress.state.value,
                    recently_active=progress.recently_active,
                    writable=progress.writable,
                )
                for progress in self.progress.values()
                if progress.member_id != self.me
            ),
        )

    # -- events ---------------------------------------------------------------------------

    def tick(self) -> None:
        """Count one unit of time, by which all timeouts are measured."""
        election.tick(self)

    def step(self, message: Message) -> None:
        """Handle a message; no content can do harm that Raft excludes."""
        dispatch.step(self, message)

    def report_disk(self, *, writable: bool) -> None:
        """
        Note whether our disk has room and works; the leader learns it with each answer.
        """
        self.writable = writable

    # -- requests ---------------------------------------------------------------------------

    def propose(self, proposals: Sequence[bytes]) -> bool:
        """
        Put proposals into the log, or send them to the leader once; false if neither is
        possible now.
        """
        if not proposals:
            return True
        if self.role is Role.LEADER:
            return replication.propose(self, proposals)
        if self.leader == NOBODY or membership.is_leader_leaving(self):
            return False
        normal = EntryKind.NORMAL
        self.messages.append(
            Propose(
                self.leader, self.me, 0, tuple([(normal, data) for data in proposals])
            )
        )
        return True

    def propose_change(self, change: ConfigChange) -> ChangeRejection | None:
        """
        Put a membership change into the log, or send it to the leader; None if that was
        possible.
        """
        return membership.propose(self, change)

    def promotable(self, among: Mapping[int, int]) -> int:
        """
        Choose, at a leader, a learner that is fit to vote from now on; 0 if none is.

        :param among: learners, each with the log index that it must have stored at least.
        """
        return membership.promotable(self, among)

    def read_index(self, context: int) -> bool:
        """
        Ask for a read index; false: not now.

        :param context: comes back in ``Ready.reads`` or ``Ready.dropped_reads``; no two
            reads have the same.
        """
        return reads.request_read_index(self, context)

    def transfer(self, target: int) -> bool:
        """Hand leadership to ``target``, or ask the leader to; false: impossible."""
        return transfer.start(self, target)

    # -- work for the driver ----------------------------------------------------------------

    def has_ready(self) -> bool:
        """True if :meth:`ready` has anything for the driver."""
        return ready.has_ready(self)

    def ready(self) -> Ready:
        """Take the work for the driver; the core forgets what it hands out."""
        return ready.ready(self)

    # -- results of that work ---------------------------------------------------------------

    def persisted(self, persist: Persist) -> None:
        """Note that ``persist`` is durable, and release the messages in its ``after``."""
        ready.persisted(self, persist)

    def applied(self, index: int) -> None:
        """Note that the machines have applied everything up to ``index``."""
        ready.applied(self, index)

    def apply_change(self, change: ConfigChange) -> Configuration:
        """Put a committed membership change into force; call before :meth:`applied`."""
        return membership.apply(self, change)

    def skip_change(self) -> None:
        """Skip a committed change that the cluster machine has refused."""
        membership.skip(self)

    def restored(self, meta: SnapshotMeta) -> None:
        """Note that the machines hold the snapshot that was in ``Ready.restore``."""
        snapshots.on_snapshot_restored(self, meta)

    def snapshot_made(self, meta: SnapshotMeta) -> None:
        """Note that a snapshot of our own is durable."""
        snapshots.on_snapshot_created(self, meta)

    def compact(self, index: int) -> None:
        """Drop entries up to ``index`` from memory, as far as a snapshot has them."""
        snapshots.compact(self, index)

    def report_unreachable(self, member_id: int) -> None:
        """Note that messages to a member were lost."""
        replication.handle_unreachable(self, member_id)

    def report_snapshot(self, member_id: int, ok: bool) -> None:
        """Note the end of the stream that followed an InstallSnapshot."""
        snapshots.on_transfer_finished(self, member_id, ok)
