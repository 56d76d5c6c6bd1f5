"""Transfers leadership to another member (Raft thesis 3.10)."""

from __future__ import annotations

from collections.abc import Callable

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime

from kvd.raft.progress import ProgressState
from kvd.raft.status import RaftStatus
from kvd.replica.node.driver import Driver


def choose_successor(status: RaftStatus, *, writable: bool = False) -> int:
    """
    Return the best target for a leadership transfer, or 0 if there is none.

    That is the responsive voter with the longest log, other than the leader. Members
    that are low on disk space or need a snapshot are chosen last.

    :param writable: return 0 instead of choosing such a member.
    """
    candidates = [
        (
            progress.writable and progress.state != ProgressState.SNAPSHOT.value,
            progress.match,
            progress.member_id,
        )
        for progress in status.progress
        if progress.recently_active
        and progress.member_id in status.configuration.voters
        and progress.member_id != status.member_id
    ]
    can_write, _, best = max(candidates, default=(False, 0, 0))
    return best if can_write or not writable else 0


def run_leadership_transfer(
    target: int,
    *,
    driver: Driver,
    clock: IReactorTime,
    seconds: float,
    callbacks: list[Callable[[int], None]],
) -> Deferred[bool]:
    """
    Transfer leadership. Fires with True if another member takes over in time.

    A leader that is being removed from the cluster steps down on its own. That counts
    as success, although it never learns who the new leader is.

    :param callbacks: the node's list of leader change callbacks. This function adds its
        own callback to the list until the transfer ends.
    """
    raft = driver.raft
    is_leaving = raft.is_being_removed
    done: Deferred[bool] = Deferred()

    def finish_transfer(succeeded: bool) -> None:
        if timeout.active():
            timeout.cancel()
        callbacks.remove(leader_changed)
        done.callback(succeeded)

    def leader_changed(leader: int) -> None:
        if leader != raft.member_id and (leader or is_leaving):
            finish_transfer(True)

    def start_transfer() -> None:
        if not raft.transfer_leadership(target) and not raft.is_being_removed:
            finish_transfer(False)

    timeout = clock.callLater(seconds, finish_transfer, False)
    callbacks.append(leader_changed)
    driver.run_guarded(start_transfer)
    driver.wake()
    return done
