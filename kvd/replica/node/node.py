"""
The node: a member of a cluster, made of the Raft core, the state machines and the disk.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from twisted.internet.defer import Deferred, fail, gatherResults, succeed
from twisted.logger import Logger
from twisted.python.failure import Failure

from kvd.base.timers import Timers
from kvd.errors import (
    MISSING_DATA_ADVICE,
    DataLost,
    EntriesLost,
    ErrorCode,
    InvariantViolated,
    PeerError,
    ReconfigurationRejected,
    RequestError,
    StateDiverged,
    Unavailable,
    UnavailableReason,
)
from kvd.raft.codec import decode_change
from kvd.raft.messages import (
    ChangeKind,
    ChangeRejected,
    ChangeRejection,
    ConfigChange,
    InstallSnapshot,
    Message,
    Propose,
    Role,
    SnapshotMeta,
)
from kvd.replica.apply.request import (
    Request,
    RequestId,
    encode_request,
    select_requests,
    tag_change,
    untag_change,
)
from kvd.replica.node.context import NodeContext
from kvd.replica.node.corruption_check import CorruptionCheck
from kvd.replica.node.disk_space import MEMBERSHIP, DiskSpaceGuard
from kvd.replica.node.driver import Driver, DriverCallbacks
from kvd.replica.node.forwarded_requests import ForwardedRequests
from kvd.replica.node.housekeeping import Housekeeping
from kvd.replica.node.interfaces import (
    AppliedResult,
    ApplyObserver,
    MemberStatus,
    ProposalListener,
)
from kvd.replica.node.leader_requests import LeaderRequests
from kvd.replica.node.leadership_transfer import (
    choose_successor,
    run_leadership_transfer,
)
from kvd.replica.node.linearizable_reads import LinearizableReads
from kvd.replica.node.membership import MembershipTracker
from kvd.replica.node.promotion import LearnerPromoter
from kvd.replica.node.proposals import ProposalTracker
from kvd.replica.node.raft_traffic import RaftTraffic
from kvd.replica.node.readiness import Readiness
from kvd.replica.node.slow_disk import SlowDiskDetector
from kvd.replica.node.snapshots import Snapshotter
from kvd.replica.node.timeout_reasons import TimeoutReasons
from kvd.store.membership.members import MemberRecord

_log: Final = Logger(__name__)


class Node:
    """
    Takes the requests of clients; provides ``TransportEvents`` to the transport.

    :ivar traffic: counts of the Raft messages exchanged with other members.
    :ivar driver: runs the Raft core; metrics read how it is, as of the other parts:
        ``proposals``, ``reads``, ``snapshots``, ``disk_space`` on the disk, ``timeout_reasons`` and
        ``comparison`` of the members' states.
    :param sequence_start: first number of this start's request ids, random out of 2^63, so
        that no two starts share an id.
    :param remotes: see :class:`MembershipTracker`, as for ``departing``.
    :param snapshot: the newest durable snapshot, from which :meth:`start` fills the machines.
    :param on_fatal: called once, when a promise can no longer be kept; exit status 1.
    :param on_removed: called once, when the cluster has removed this member.
    """

    def __init__(
        self,
        context: NodeContext,
        *,
        snapshot: SnapshotMeta | None,
        remotes: Sequence[MemberRecord] = (),
        departing: Callable[[], frozenset[int]] = frozenset,
        sequence_start: int,
        on_fatal: Callable[[BaseException], None],
        on_removed: Callable[[str], None],
    ) -> None:
        self.traffic = RaftTraffic()
        self._settings = settings = context.settings
        self.member_id = settings.member_id
        self.cluster_id = settings.cluster_id
        self.request_timeout_seconds = settings.request_timeout_seconds
        self._raft = context.raft
        self._applier = context.applier
        self._cluster = context.cluster
        self._persistence = context.persistence
        self._transport = context.transport
        self._clock = context.clock
        self._wall_time_ns = context.wall_time_ns
        self._on_fatal = on_fatal
        self._on_removed = on_removed
        self._leader_callbacks: list[Callable[[int], None]] = []
        self._compaction_callbacks: list[Callable[[], None]] = []
        self._stopping = False
        self._transfers = 0  # in progress
        self._bootstrap_reported_since: float | None = None
        self._ticks: Timers | None = None
        self.timeout_reasons = TimeoutReasons(context)
        self._readiness = Readiness(context.cluster)
        self.disk_space = DiskSpaceGuard(settings.disk_floor_bytes)
        self._membership = MembershipTracker(
            context,
            remotes=remotes,
            departing=departing,
            traffic=self.traffic,
            removed=self._stop_as_removed,
        )
        self.proposals = ProposalTracker(
            member_id=settings.member_id,
            sequence_start=sequence_start,
            pending_max=settings.proposals_pending_max,
            bytes_max=settings.outbox_bytes_max,
        )
        self._make_driver(context, snapshot)
        self._make_peer_handlers(context)
        self._make_periodic_tasks(context)

    def _make_driver(self, context: NodeContext, snapshot: SnapshotMeta | None) -> None:
        """Make what runs the Raft core."""
        self.reads = LinearizableReads(
            self._raft.read_index, pending_max=self._settings.proposals_pending_max
        )
        self.snapshots = Snapshotter(
            context,
            newest=snapshot,
            has_space=self.disk_space.has_space_for_snapshot,
            on_saved=self._snapshot_made,
            failed=self._on_failure,
        )
        self.driver = Driver(
            context,
            traffic=self.traffic,
            proposals=self.proposals,
            reads=self.reads,
            snapshots=self.snapshots,
            callbacks=DriverCallbacks(
                fatal=self._on_fatal_error,
                membership_changed=self._membership.sync_members,
                leader_changed=self._leader_changed,
                log_compacted=self._log_compacted,
            ),
        )

    def _make_peer_handlers(self, context: NodeContext) -> None:
        """Make what answers requests of other members."""
        clock = self._clock
        self._forwarded = ForwardedRequests(
            disk_space=self.disk_space,
            hold=lambda message: self.proposals.hold(message, now=clock.seconds()),
            send=self._transport.send,
        )
        self._leader_requests = LeaderRequests(context)

    def _make_periodic_tasks(self, context: NodeContext) -> None:
        """Make what has work to do from time to time."""
        self._promotion = LearnerPromoter(context, self.reconfigure)
        self._housekeeping = Housekeeping(
            context,
            disk_space=self.disk_space,
            propose=self.propose,
            submit=self._submit,
            published=self._readiness.published,
            saving_seconds=lambda: self.driver.saving_seconds,
            yield_leadership=self._yield_leadership,
            failed=self._on_failure,
        )
        self._slow_disk = SlowDiskDetector(
            context,
            driver=self.driver,
            traffic=self.traffic,
            transfer=self.transfer_leadership,
        )
        self.comparison = CorruptionCheck(
            context,
            submit=self._submit,
            on_corrupt=self._on_corrupt_state,
            on_failure=self._on_failure,
        )

    # -- life -----------------------------------------------------------------------

    def start(self) -> Deferred[None]:
        """Fill the machines from the snapshot; fires when the member takes part."""
        return Deferred.fromCoroutine(self._start())

    async def _start(self) -> None:
        if self.snapshots.newest is not None:
            await self.driver.load(self.snapshots.newest)
        if self._stopping:
            return
        self._membership.sync_members()
        self._ticks = Timers(self._clock, self._on_failure)
        # A lone voter becomes the leader with its first tick, so that tick comes at once.
        is_alone = self._raft.configuration.voters == {self.member_id}
        self._ticks.every(self._settings.tick_seconds, self._tick, now=is_alone)
        self._housekeeping.start()
        self.driver.wake()

    def stop(self) -> Deferred[list[None]]:
        """
        Fail all waiting requests; fires when no disk work is under way any more.

        A snapshot that is being written is finished first, unless the member has failed
        or was removed.
        """
        finish = not self._stopping
        self._halt()
        return gatherResults([self.driver.stop(), self.snapshots.stop(finish=finish)])

    def when_ready(self) -> Deferred[None]:
        """Fires when clients may be served; see :class:`Readiness`."""
        return self._readiness.wait()

    def _halt(self) -> None:
        if not self._stopping:
            self._stopping = True
            self._housekeeping.stop()
            self.comparison.stop()
            if self._ticks is not None:
                self._ticks.stop()
            self.proposals.stop()
            self.reads.stop()
            self._leader_requests.stop()

    def _on_failure(self, failure: Failure) -> None:
        self.driver.failed(failure)

    def _on_corrupt_state(self, why: str) -> None:
        """Stop serving, even if the disk cannot be marked: this state is wrong."""
        reason = f"{why} (docs/recovery.rst, Inconsistent data)"
        noted = self._persistence.quarantine(reason)
        noted.addBoth(lambda _: self.driver.fail(StateDiverged(why)))

    def _on_fatal_error(self, error: BaseException) -> None:
        if isinstance(error, EntriesLost):
            # Only the present leader knows what this member acknowledged. Restarted
            # under another one, it could vote twice in a term, or elect a candidate
            # that lacks committed entries. The job runs before the storage closes.
            reason = f"{error} (docs/recovery.rst, Lost log entries)"
            self._persistence.quarantine(reason).addErrback(lambda _: None)
        self._halt()
        self._on_fatal(error)

    # -- requests -------------------------------------------------------------------

    @property
    def is_leader(self) -> bool:
        """True while the member takes itself for the leader; it may be deposed already."""
        return self._raft.role is Role.LEADER

    @property
    def leader_id(self) -> int:
        """ID of the member that this one takes for the leader; 0 if there is none."""
        return self._raft.leader

    @property
    def term(self) -> int:
        """The Raft term that the member is in; never goes back."""
        return self._raft.term

    @property
    def last_index(self) -> int:
        """Index of the last entry in this member's Raft log."""
        return self._raft.log.last

    @property
    def commit_index(self) -> int:
        return self._raft.commit

    @property
    def applied_index(self) -> int:
        return self._raft.applied_index

    @property
    def applied_term(self) -> int:
        """Term of the last applied entry."""
        return self.driver.applied_term

    def propose(
        self, machine: str, body: bytes, observer: ApplyObserver | None = None
    ) -> Deferred[AppliedResult]:
        """
        Put a request into the replicated log; fires once *this* member has applied it.

        :param machine: the state machine's registered name.
        :param body: at most ``request_bytes_max`` bytes.
        :raises RequestError: too large. Unavailable: no answer within
            ``request_timeout_seconds`` (may still take effect), stopping, no space, or
            other members of too old a release.
        """
        request_id = self.proposals.next_id()
        try:
            self._admit_proposal(machine, body)
            result = self.proposals.wait(request_id, now=self._clock.seconds())
        except (RequestError, Unavailable) as error:
            return fail(error)
        if observer is not None:
            self.proposals.observe(request_id, observer)
        self._enqueue_proposal(request_id, machine, body)
        return result

    def propose_with_listener(
        self,
        listener: ProposalListener,
        machine: str,
        body: bytes,
        observer: ApplyObserver | None = None,
    ) -> int:
        """
        Propose as :meth:`propose`, for the busiest requests: a Deferred costs ten times
        as much as a listener.

        :returns: a number for :meth:`forget`.
        :raises RequestError: and Unavailable, when it is refused at once.
        """
        self._admit_proposal(machine, body)
        request_id = self.proposals.next_id()
        self.proposals.listen(request_id, listener, now=self._clock.seconds())
        if observer is not None:
            self.proposals.observe(request_id, observer)
        self._enqueue_proposal(request_id, machine, body)
        return request_id.sequence

    def forget(self, proposal: int) -> None:
        """Stop waiting for a proposal, which may still take effect."""
        self.proposals.forget(proposal)

    def _admit_proposal(self, machine: str, body: bytes) -> None:
        """Refuse a request that cannot go into the log now; see :meth:`propose`."""
        reason = None
        if self._stopping or self._membership.is_leaving:
            reason = UnavailableReason.STOPPED
        elif self.timeout_reasons.is_stale(now=self._clock.seconds()):
            reason = UnavailableReason.TIMED_OUT
        elif not self._applier.is_supported(machine, body):
            reason = UnavailableReason.FEATURE_LEVEL
        elif len(body) > self._settings.request_bytes_max:
            raise RequestError(ErrorCode.INVALID_FORM, "request too large")
        elif not self.proposals.has_capacity(len(body)):
            reason = UnavailableReason.TOO_MANY_REQUESTS
        if reason is not None:
            raise Unavailable(reason, may_take_effect=False)
        self.disk_space.reserve(machine, body)

    def _enqueue_proposal(
        self, request_id: RequestId, machine: str, body: bytes
    ) -> None:
        request = Request(machine, request_id, self._wall_time_ns(), body)
        data = encode_request(request)
        self.proposals.put(request_id, data, now=self._clock.seconds())
        self.driver.wake()

    def _submit(self, machine: str, body: bytes) -> None:
        """Propose without waiting; nothing happens if the disk has no room for it."""
        if not self._stopping:
            with suppress(Unavailable):
                self.disk_space.reserve(machine, body)
                self._enqueue_proposal(self.proposals.next_id(), machine, body)

    def submit_as_leader(self, machine: str, bodies: Sequence[bytes]) -> bool:
        """
        Put requests into the log without waiting for their results, unless another member
        leads.

        They are never forwarded: what a deposed leader decides by its own clock must not
        reach the log of the next.

        :returns: whether they are in this leader's log. They may still be lost.
        """
        if self._stopping or not self.is_leader:
            return False
        try:
            for body in bodies:
                self.disk_space.reserve(machine, body)
        except Unavailable:
            return False
        now, next_id = self._wall_time_ns(), self.proposals.next_id
        batch = [
            encode_request(Request(machine, next_id(), now, body)) for body in bodies
        ]
        taken: list[bool] = []
        self.driver.run_guarded(lambda: taken.append(self._raft.propose(batch)))
        self.driver.wake()
        return taken == [True]

    def read_index(self) -> Deferred[int]:
        """
        Wait until this member has applied everything that was committed at the time of
        the call, as confirmed by a quorum; fires with the applied index.

        :raises Unavailable: no confirmation within ``request_timeout_seconds``.
        """
        return self._request_read_index(needs_apply=True)

    def confirm_leadership(self) -> Deferred[int]:
        """
        Have a quorum confirm the leader, in a heartbeat round sent after this call.

        Unlike :meth:`read_index`, this waits for neither the local disk nor apply.

        :returns: a commit index that covers every write acknowledged before the call.
        :raises Unavailable: no confirmation within ``request_timeout_seconds``.
        """
        return self._request_read_index(needs_apply=False)

    def _request_read_index(self, *, needs_apply: bool) -> Deferred[int]:
        if self._stopping or self._membership.is_leaving:
            return fail(Unavailable(UnavailableReason.STOPPED, may_take_effect=False))
        try:
            result = self.reads.wait(now=self._clock.seconds(), needs_apply=needs_apply)
        except Unavailable as error:
            return fail(error)
        self.driver.wake()
        return result

    def unapplied_requests(
        self, machine: str, first_bytes: bytes, *, after: int
    ) -> list[tuple[int, bytes]]:
        """
        List requests that are in the Raft log, committed or not, but not applied yet.

        See :func:`kvd.replica.apply.request.select_requests` for the selection and the
        result.

        :param after: skip the entries up to this index.
        """
        log = self._raft.log
        first = max(after, self._raft.applied_index, log.offset) + 1
        if first > log.last:
            return []
        return select_requests(log.slice(first, log.last), machine, first_bytes)

    def reconfigure(
        self, change: ConfigChange, observer: ApplyObserver | None = None
    ) -> Deferred[AppliedResult]:
        """
        Propose a membership change, as :meth:`propose`; refused with
        ``ReconfigurationRejected`` while another is in flight.
        """
        now = self._clock.seconds()
        if self._stopping:
            return fail(Unavailable(UnavailableReason.STOPPED, may_take_effect=False))
        if self.timeout_reasons.is_stale(now=now):
            return fail(Unavailable(UnavailableReason.TIMED_OUT, may_take_effect=False))
        known = self._cluster.member(change.member_id)
        if (
            change.kind is ChangeKind.ADD_VOTER
            and known is not None
            and known.learner
            and not self._cluster.can_vote(known)
        ):
            return fail(ReconfigurationRejected(ChangeRejection.NOT_CAUGHT_UP.value))
        request_id = self.proposals.next_id()
        try:
            self.disk_space.reserve(MEMBERSHIP, change.context)
            result = self.proposals.wait(request_id, now=now)
        except Unavailable as error:
            return fail(error)
        if observer is not None:
            self.proposals.observe(request_id, observer)
        self.driver.run_guarded(partial(self._propose_change, change, request_id))
        self.driver.wake()
        return result

    def _propose_change(self, change: ConfigChange, request_id: RequestId) -> None:
        reason = self._raft.propose_change(tag_change(change, request_id))
        if reason is not None:
            rejection = ReconfigurationRejected(reason.value)
            self.proposals.reject(request_id, rejection)

    def transfer_leadership(self, target: int) -> Deferred[bool]:
        """
        Hand leadership to ``target``; fires with true if another member leads within
        one election timeout.
        """
        if not self.is_leader or self._stopping:
            return succeed(False)
        self._transfers += 1
        return run_leadership_transfer(
            target,
            driver=self.driver,
            clock=self._clock,
            seconds=self._settings.election_seconds,
            callbacks=self._leader_callbacks,
        ).addCallback(self._transfer_completed)

    def _transfer_completed(self, succeeded: bool) -> bool:
        self._transfers -= 1
        return succeeded

    @property
    def is_transferring_leadership(self) -> bool:
        """True from :meth:`transfer_leadership` until it has a result."""
        return self._transfers > 0

    def call_leader(self, kind: str, body: bytes) -> Deferred[bytes]:
        """
        Have the leader answer a request that needs no log entry; fires with its answer.

        Waits for a leader, and asks the next one if this one is lost, so that a request may
        be carried out more than once.

        :param kind: name under which all members have registered a function with
            :meth:`register_leader_rpc`.
        :param body: at most 60,000 bytes.
        :raises Unavailable: no answer within ``request_timeout_seconds``; stopping, or too
            many requests.
        """
        return self._leader_requests.call_member(kind, body)

    def register_leader_rpc(
        self, kind: str, handler: Callable[[bytes], Deferred[bytes]]
    ) -> None:
        """
        Register the function that answers :meth:`call_leader` while this member leads.

        It must come to an end in bounded time. If it fails with ``PeerError`` or
        ``Unavailable``, the request is tried again, perhaps at another leader.
        """
        self._leader_requests.register(kind, handler)

    def call_peer(self, member_id: int, kind: str, body: bytes) -> Deferred[bytes]:
        """
        Ask one other member something; fires with its answer.

        Unlike :meth:`call_leader` it tries once, and a member that hangs answers when its
        connection is given up: the caller sets the time, and asks such a member no more.

        :param kind: name under which that member has registered a function with
            :meth:`register_peer_rpc`.
        :param body: at most 60,000 bytes, as the answer.
        :raises PeerError: no connection, or it ended; too many questions wait; or the
            member does not know such questions.
        """
        return self._transport.call_member(member_id, kind.encode(), body)

    def register_peer_rpc(
        self, kind: str, handler: Callable[[bytes], Deferred[bytes]]
    ) -> None:
        """Register the function that answers :meth:`call_peer`, whoever leads."""
        self._leader_requests.register(kind, handler, any_role=True)

    def successor(self) -> int:
        """The voter best fit to lead after us, 0 if none is connected."""
        return choose_successor(self._raft.status())

    def status(self) -> MemberStatus:
        """See ``MemberStatus``."""
        return MemberStatus(
            raft=self._raft.status(),
            leader=self._raft.leader,
            is_leader=self.is_leader,
            ready_to_serve=self._readiness.reached,
            connected=self._transport.connected(),
            out_of_space=self.disk_space.is_low,
            leader_since=self.timeout_reasons.leader_since,
        )

    def on_leader_changed(self, callback: Callable[[int], None]) -> None:
        """Register a callback for the new leader's id (0: none) at each change."""
        self._leader_callbacks.append(callback)

    def on_log_compacted(self, callback: Callable[[], None]) -> None:
        """Register a callback for each time that a snapshot has freed entries of the log."""
        self._compaction_callbacks.append(callback)

    def _snapshot_made(self, meta: SnapshotMeta, before: SnapshotMeta | None) -> None:
        self.driver.snapshot_made(meta, before)

    def _log_compacted(self) -> None:
        for callback in self._compaction_callbacks:
            callback()

    # -- TransportEvents ------------------------------------------------------------

    def received(self, message: Message) -> None:
        """Handle a message of another member; dropped until our machines are filled."""
        if self._ticks is None:
            return
        now = self._clock.seconds()
        self.traffic.received(message, now=now)
        if type(message) is Propose:
            if self.timeout_reasons.is_stale(now=now):
                return
            fresh = self._forwarded.admit(
                message,
                is_transferring=self._raft.is_transferring,
                in_doubt=not self.driver.leader_contact.check(now=now),
            )
            if fresh is None:
                return
            message = fresh
        elif type(message) is ChangeRejected:
            self._on_change_rejected(message)
            return
        self.driver.run_guarded(partial(self._raft.step, message))
        if type(message) is InstallSnapshot and self._raft.incoming != message.meta:
            self._persistence.discard_received_snapshot(
                message.meta
            )  # it came too late
        self.driver.wake()

    def _on_change_rejected(self, message: ChangeRejected) -> None:
        """
        Fail a membership change that we forwarded and the leader refused.

        :raises PeerError: it is none of ours.
        """
        try:
            request_id, _ = untag_change(decode_change(message.change))
        except InvariantViolated as error:
            raise PeerError(
                "the leader rejected a membership change that cannot be decoded: "
                f"{error}"
            ) from error
        rejection = ReconfigurationRejected(message.refusal.value)
        self.proposals.reject(request_id, rejection)

    def rpc_received(self, kind: bytes, body: bytes) -> Deferred[bytes]:
        """Answer another member's question, to the leader or to any member."""
        return self._leader_requests.answer(kind.decode("ascii", "replace"), body)

    def unreachable(self, member_id: int) -> None:
        """Report lost messages to the core."""
        self.traffic.failed(member_id)
        if member_id == self._raft.leader:
            self.driver.leader_contact.mark_unreachable()
        self.driver.run_guarded(partial(self._raft.report_unreachable, member_id))
        self.driver.wake()

    def snapshot_sent(self, member_id: int, *, ok: bool) -> None:
        """Report the end of a sent snapshot to the core."""
        self.driver.run_guarded(partial(self._raft.report_snapshot, member_id, ok))
        self.driver.wake()

    def removed(self, member_id: int, reason: str) -> None:
        """Handle another member's report that the cluster has removed us."""
        self._membership.removal_reported(member_id, reason)

    def bootstrapped(self, reason: str) -> None:
        """
        Handle the report that we took part before, with another data folder.

        No member that knows of the other folder will talk to us: we have joined a second
        time, through members that did not know of the first. But if the log names our
        folder, or a majority has elected us with it, the member that reports this is only
        behind. What we published may also come into force in a moment: once we have received
        anything, the reports have to go on for an election timeout.
        """
        if self._raft.applied_index < self._raft.commit:
            return
        own = self._cluster.member(self.member_id)
        is_named = own is not None and own.directory_id == self._settings.directory_id
        if is_named or self.is_leader:
            self._bootstrap_reported_since = None
            return
        now = self._clock.seconds()
        if self._bootstrap_reported_since is None:
            self._bootstrap_reported_since = now
        has_lasted = (
            now - self._bootstrap_reported_since >= self._settings.election_seconds
        )
        if has_lasted or not self._raft.status().last_index:
            self.driver.fail(DataLost(f"{reason}{MISSING_DATA_ADVICE}"))

    # -- callbacks of the driver ----------------------------------------------------

    def _leader_changed(self, leader: int) -> None:
        if leader:
            self.timeout_reasons.leader_seen(now=self._clock.seconds())
            _log.info(
                "leader is {leader:x} in term {term}",
                leader=leader,
                term=self._raft.term,
            )
        else:
            _log.warn("no leader in term {term}", term=self._raft.term)
        self._housekeeping.leader_changed()
        for callback in list(self._leader_callbacks):
            callback(leader)
        self._leader_requests.leader_changed()

    def _stop_as_removed(self, reason: str) -> None:
        """
        Stop as a removed member, after answering the requests that removed voters.
        """
        self.driver.acknowledge_removals(self._raft.applied_index)
        self._on_removed(reason)

    def _yield_leadership(self) -> bool:
        """Hand leadership to a member that can write; false if none is known."""
        if self._raft.is_transferring or self._raft.is_leaving:
            return True
        target = choose_successor(self._raft.status(), writable=True)
        if target:
            self.transfer_leadership(target)
        return target != 0

    # -- time -----------------------------------------------------------------------

    def _tick(self) -> None:
        now = self._clock.seconds()
        self.timeout_reasons.observe(self._transport.connected(), now=now)
        before = now - self.request_timeout_seconds
        self.proposals.expire(before=before, reason=self.timeout_reasons.reason_for)
        self.reads.expire(before=before, reason=self.timeout_reasons.reason_for)
        self._leader_requests.tick(
            before=before, reason=self.timeout_reasons.reason_for
        )
        self.reads.retry(requested_before=now - self._settings.election_seconds / 2)
        self._raft.report_disk(writable=self._housekeeping.can_write)
        self.driver.run_guarded(self._raft.tick)
        self.driver.wake()
        self._housekeeping.tick()
        self._slow_disk.tick()
        self._readiness.tick()
        self._membership.tick()
        self.comparison.tick()
        if self._settings.promote_learners:
            self._promotion.tick()
