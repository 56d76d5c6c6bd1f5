"""
Membership changes: one member at a time, in force when applied (thesis 4.1).

Why this is safe although thesis 4.1 lets a configuration take effect when it is
appended is argued in ``docs/design/raft.rst``; the rules that carry the argument are
each a line here or in :class:`kvd.raft.state.State`.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import assert_never

from kvd.raft import reads, replication, roles, transfer
from kvd.raft.codec import decode_change, encode_change
from kvd.raft.messages import (
    NOBODY,
    ChangeKind,
    ChangeRejected,
    ChangeRejection,
    ConfigChange,
    Configuration,
    EntryKind,
    Propose,
    Role,
    TimeoutNow,
)
from kvd.raft.progress import Progress, ProgressState
from kvd.raft.quorum import majority, quorum_value
from kvd.raft.state import State

LAG_MAX = 1000
"""Most entries that a promoted learner may lack: a busy second brings more of them."""


def configuration_after(
    configuration: Configuration, change: ConfigChange
) -> Configuration:
    """Compute the configuration after a change."""
    voters, learners = configuration.voters, configuration.learners
    who = frozenset((change.member_id,))
    match change.kind:
        case ChangeKind.ADD_VOTER:
            return Configuration(voters | who, learners - who)
        case ChangeKind.ADD_LEARNER:
            return Configuration(voters - who, learners | who)
        case ChangeKind.REMOVE:
            return Configuration(voters - who, learners - who)
        case ChangeKind.UPDATE:
            return configuration
        case _:
            assert_never(change.kind)


def propose(state: State, change: ConfigChange) -> ChangeRejection | None:
    """Take a change into the log, or pass it to the leader; None: on its way."""
    if state.leader == NOBODY:
        return ChangeRejection.NO_LEADER
    if state.has_unapplied_change:
        return ChangeRejection.PENDING
    data = encode_change(change)
    if state.role is not Role.LEADER:
        proposals = ((EntryKind.CHANGE, data),)
        state.messages.append(Propose(state.leader, state.me, 0, proposals))
        return None
    rejection = validate_change(state, change)
    if rejection is None:
        replication.append_as_leader(state, EntryKind.CHANGE, (data,))
        _detect_own_removal(state)
    return rejection


def handle_forwarded_change(state: State, sender: int, data: bytes) -> None:
    """
    Handle a change that a follower passed on: taken, or refused with an answer.

    It is not passed on again, and a repetition is not taken for a new one (see
    ``docs/design/raft.rst``), so that a refusal is final.
    """
    rejection: ChangeRejection | None = ChangeRejection.NO_LEADER
    if state.role is Role.LEADER:
        rejection = propose(state, decode_change(data))
    if rejection is not None:
        state.notice("change_rejected", reason=rejection.value)
        state.messages.append(ChangeRejected(sender, state.me, 0, rejection, data))


def _detect_own_removal(state: State) -> None:
    """
    Set ``leaving_at`` if the newest change in the log takes our own vote away.

    We then take no proposals any more: another member can win our vote only with a log
    that is as long as ours.
    """
    if state.me not in _pending_configuration(state).voters:
        state.leaving_at = state.log.changes[-1]


def _pending_configuration(state: State) -> Configuration:
    """The configuration once the newest change in the log is applied."""
    if not state.has_unapplied_change:
        return state.configuration
    index = state.log.changes[-1]
    change = decode_change(state.log.slice(index, index)[0].data)
    return configuration_after(state.configuration, change)


def is_leader_leaving(state: State) -> bool:
    """
    True if our leader loses its vote, and so takes no proposals.

    What is forwarded to it would be lost; its successor takes it.
    """
    return state.leader not in _pending_configuration(state).voters


def on_elected(state: State) -> None:
    """Find out, as a new leader, if a predecessor's unapplied change takes our vote."""
    if state.has_unapplied_change:
        _detect_own_removal(state)


def validate_change(state: State, change: ConfigChange) -> ChangeRejection | None:
    """The reason why the leader does not take this change now, None if it does."""
    if state.transferring_to != NOBODY or state.leaving_at:
        return ChangeRejection.TRANSFERRING
    if not state.has_committed_in_term:
        return ChangeRejection.NOT_READY
    if not replication.has_uncommitted_capacity(state, len(change.context)):
        return ChangeRejection.TOO_MUCH_UNCOMMITTED
    after = configuration_after(state.configuration, change)
    if not after.voters:
        return ChangeRejection.LAST_VOTER
    if after.voters == state.configuration.voters:
        return None
    progress = state.progress.get(change.member_id)
    if (
        change.kind is ChangeKind.ADD_VOTER
        and progress is not None
        and not _is_caught_up(state, progress)
    ):
        return ChangeRejection.NOT_CAUGHT_UP
    if state.config.strict_reconfig and not _is_healthy(state, change, after):
        return ChangeRejection.UNHEALTHY
    return None


def _is_caught_up(state: State, progress: Progress) -> bool:
    """True if a learner has nine tenths of what is committed, as in etcd."""
    return progress.recently_active and progress.match * 10 >= state.commit * 9


def promotable(state: State, among: Mapping[int, int]) -> int:
    """
    Choose a learner that could vote without any delay for the others; 0: none now.

    It stores what it is sent, and lacks little: as soon as it votes a majority may
    need it.
    """
    if state.role is Role.LEADER and not state.has_unapplied_change:
        for learner in sorted(state.configuration.learners.intersection(among)):
            progress = state.progress[learner]
            if progress.match < among[learner]:
                continue
            lag = state.commit - progress.match
            if progress.recently_active and (
                lag <= 0
                or (progress.state is ProgressState.REPLICATE and lag <= LAG_MAX)
            ):
                return learner
    return NOBODY


def _is_healthy(state: State, change: ConfigChange, after: Configuration) -> bool:
    """
    True if a majority of the voters after the change is connected.

    A new voter is not connected yet, so that all others must be, as in etcd. A single
    member is exempt, or it could never get a second one.
    """
    if state.is_sole_voter:
        return True
    needed = majority(len(after.voters))
    if change.kind is ChangeKind.ADD_VOTER and change.member_id not in state.progress:
        needed = len(state.configuration.voters)
    reachable = sum(
        1
        for voter in after.voters
        if voter == state.me
        or (
            (progress := state.progress.get(voter)) is not None
            and progress.recently_active
        )
    )
    return reachable >= needed


def apply(state: State, change: ConfigChange) -> Configuration:
    """Put a committed change into force."""
    before = state.configuration
    state.configuration = configuration_after(before, change)
    state.pending_changes -= 1
    if state.configuration != before:
        state.notice(
            "configuration_changed",
            change=change.kind.name,
            member=f"{change.member_id:x}",
            voters=len(state.configuration.voters),
            learners=len(state.configuration.learners),
        )
        if state.role is Role.LEADER:
            _update_progress(state, change.member_id)
    return state.configuration


def _update_progress(state: State, member_id: int) -> None:
    """Adjust a leader's progress to a change."""
    progress = state.progress.get(member_id)
    if not state.is_member(member_id):
        if progress is not None and member_id != state.me:
            # Its last message: it learns that its removal is committed.
            progress.paused = False
            replication.send(state, progress)
            del state.progress[member_id]
    elif progress is None:
        added = Progress(member_id, match=0, next_index=state.log.last)
        added.active = True  # so that it is given an election timeout to answer
        state.progress[member_id] = added
    if state.transferring_to not in {NOBODY, *state.configuration.voters}:
        transfer.abort(state, "the target is no longer a voting member")
    state.send_wanted = True
    # The majority may be smaller now.
    replication.maybe_commit(state)
    reads.confirm_reads(state)


def advance_established(state: State) -> None:
    """
    Advance ``established``, as leader: the disks of a majority know which membership
    changes up to this index are committed.

    The majority is that of the configuration in force, so a change counts only once it is
    applied. The index passes all entries, not only changes: members that have compacted
    their logs no longer know which entries were changes, and wait for an index behind them.
    """
    settled = quorum_value(
        [
            state.settled_commit if voter == state.me else state.progress[voter].settled
            for voter in state.configuration.voters
        ]
    )
    before = state.established
    state.established = max(before, min(settled, state.applied_index))
    if state.log.has_change_between(before, state.established):
        reads.start_round(state)  # its heartbeats tell the members that wait for it
    if not state.is_voter and state.is_established:
        _step_down(state)


def _step_down(state: State) -> None:
    """
    Step down as a leader without a vote, once its removal is established (thesis
    4.2.2).

    Until then it has no vote in the new configuration, but members that still go by the
    old one might need it. With its last message it asks the member with the most
    complete log to campaign; of several, one whose disk has room.
    """
    voters = [state.progress[voter] for voter in state.configuration.voters]
    best = max(
        voters,
        key=lambda voter_progress: (
            voter_progress.match,
            voter_progress.writable,
            voter_progress.member_id,
        ),
    )
    state.messages.append(TimeoutNow(best.member_id, state.me, state.term))
    state.notice("stepped_down", reason="removed")
    roles.become_follower(state, state.term, NOBODY)


def skip(state: State) -> None:
    """Skip a committed change that the cluster machine refused."""
    state.pending_changes -= 1
    if state.is_voter:
        state.leaving_at = 0
