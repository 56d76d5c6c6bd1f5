"""
Leadership transfer (thesis 3.10).

The leader takes no proposals until the target has all of its log, and then tells it to
campaign at once. After an election timeout it gives up and takes proposals again.
"""

from __future__ import annotations

from kvd.raft.messages import NOBODY, Role, TimeoutNow, TransferRequest
from kvd.raft.progress import Progress
from kvd.raft.state import State


def start(state: State, target: int) -> bool:
    """
    Begin a transfer; false if the target cannot lead or there is no leader to ask.

    Also false while our own vote is being taken away: we hand over by ourselves as soon as
    the other members can do without us (:func:`kvd.raft.membership.advance_established`).
    """
    if state.role is not Role.LEADER:
        if state.leader == NOBODY:
            return False
        state.messages.append(TransferRequest(state.leader, state.me, 0, target))
        return True
    if state.leaving_at or target not in state.configuration.voters - {state.me}:
        return False
    if target != state.transferring_to:
        state.transferring_to = target
        state.transfer_elapsed = 0
        state.notice("transfer_started", target=f"{target:x}")
        state.send_wanted = True
        maybe_send_timeout_now(state, state.progress[target])
    return True


def handle_transfer_request(state: State, message: TransferRequest) -> None:
    """Handle a request that a follower passed on; it is never passed any further."""
    if state.role is Role.LEADER:
        start(state, message.target)


def abort(state: State, reason: str) -> None:
    """End the transfer and go on leading."""
    state.notice("transfer_aborted", target=f"{state.transferring_to:x}", reason=reason)
    state.transferring_to = NOBODY


def maybe_send_timeout_now(state: State, progress: Progress) -> None:
    """Tell the target to campaign if it is complete; called when it was heard from."""
    if progress.member_id == state.transferring_to and progress.match == state.log.last:
        state.messages.append(TimeoutNow(progress.member_id, state.me, state.term))


def tick(state: State) -> None:
    """Give up after an election timeout."""
    if state.transferring_to != NOBODY:
        state.transfer_elapsed += 1
        if state.transfer_elapsed >= state.config.election_ticks:
            abort(state, "it took longer than an election timeout")
