"""Hands leadership to another member (thesis 3.10)."""

from __future__ import annotations

from collections.abc import Callable

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime

from kvd.raft.progress import ProgressState
from kvd.raft.status import RaftStatus
from kvd.replica.node.driver import Driver


def choose_successor(status: RaftStatus, *, writable: bool = False) -> int:
    """
    The connected voter that is best fit to lead after us, 0 if there is none.

    A member whose disk has no room, or that must be sent a snapshot first, is the last
    choice.

    :param writable: never choose such a member.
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
    Hand over leadership; fires with true if another member leads in time.

    A leader that is being removed steps down by itself, once it may; it does not learn which
    member leads then.

    :param callbacks: each is called with each new leader.
    """
    raft = driver.raft
    is_leaving = raft.is_leaving
    done: Deferred[bool] = Deferred()

    def finish(succeeded: bool) -> None:
        if timeout.active():
            timeout.cancel()
        callbacks.remove(leader_changed)
        done.callback(succeeded)

    def leader_changed(leader: int) -> None:
        if leader != raft.member_id and (leader or is_leaving):
            finish(True)

    def start_transfer() -> None:
        if not raft.transfer(target) and not raft.is_leaving:
            finish(False)

    timeout = clock.callLater(seconds, finish, False)
    callbacks.append(leader_changed)
    driver.run_guarded(start_transfer)
    driver.wake()
    return done
