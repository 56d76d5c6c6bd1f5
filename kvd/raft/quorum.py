"""Quorum calculations for votes, match indexes and heartbeat rounds."""

from collections.abc import Collection, Mapping
from enum import Enum


class VoteResult(Enum):
    """The outcome of an election so far."""

    PENDING = "pending"
    WON = "won"
    LOST = "lost"


def majority(count: int) -> int:
    """Return the quorum size for ``count`` voters. Zero voters never form a quorum."""
    return count // 2 + 1


def counts_toward_quorum(*, responds: bool, unsaved_for: float, grace: float) -> bool:
    """
    Return whether a member counts toward a quorum: it responds, and it can save.

    Membership changes, leadership transfers, ``/readyz``, kvctl and the web UI all
    apply this rule (``docs/design/disk-stalls.rst``).

    :param unsaved_for: how long the member has been waiting for its disk.
    :param grace: the wait that is too long, in the same unit.
    """
    return responds and unsaved_for < grace


def highest_value_on_quorum(values: list[int]) -> int:
    """
    Given one value per voter, return the highest that a majority has reached.

    For match indexes, this is the last entry stored on a majority (Raft paper 5.3).
    """
    ordered = sorted(values) if len(values) > 1 else values
    if not ordered:
        return 0
    return ordered[len(ordered) - majority(len(ordered))]


def vote_result(votes: Mapping[int, bool], voters: Collection[int]) -> VoteResult:
    """Tally an election, ignoring votes from non-voters (Raft paper 5.2)."""
    needed = majority(len(voters))
    responses = [votes[voter] for voter in voters if voter in votes]
    granted = sum(responses)
    if granted >= needed:
        return VoteResult.WON
    if granted + len(voters) - len(responses) < needed:
        return VoteResult.LOST
    return VoteResult.PENDING
