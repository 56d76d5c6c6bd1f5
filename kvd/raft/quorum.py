"""Majorities: of votes, of durable indexes, of acknowledged rounds."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from enum import Enum


class VoteResult(Enum):
    """The state of an election."""

    PENDING = "pending"
    WON = "won"
    LOST = "lost"


def majority(count: int) -> int:
    """The number of voters out of ``count`` that decide; 0 voters never do."""
    return count // 2 + 1


def quorum_value(values: list[int]) -> int:
    """
    The highest number that a majority has reached, one number for each voter.

    Raft paper 5.3: with match indexes this is what is stored on a majority.
    """
    ordered = sorted(values) if len(values) > 1 else values
    if not ordered:
        return 0
    return ordered[len(ordered) - majority(len(ordered))]


def vote_result(votes: Mapping[int, bool], voters: Collection[int]) -> VoteResult:
    """Count the votes of voters, each one once (raft paper 5.2)."""
    needed = majority(len(voters))
    responses = [votes[voter] for voter in voters if voter in votes]
    granted = sum(responses)
    if granted >= needed:
        return VoteResult.WON
    if granted + len(voters) - len(responses) < needed:
        return VoteResult.LOST
    return VoteResult.PENDING
