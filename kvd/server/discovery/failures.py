"""Errors of discovery."""

from __future__ import annotations

from typing import TypeAlias

from kvd.errors import KvdError

InitialMembers: TypeAlias = tuple[tuple[str, tuple[str, ...]], ...]
"""Name and peer URLs of each founding member, as ``initial-cluster`` has them."""


class DiscoveryFailed(KvdError):
    """Raised when discovery fails for good: another attempt would not help."""


class AlreadyRegistered(DiscoveryFailed):
    """Raised when the registry has an entry for this id."""

    def __init__(self) -> None:
        super().__init__("discovery: found duplicate id")


class DuplicateName(DiscoveryFailed):
    """Raised when two founders have the same name."""

    def __init__(self) -> None:
        super().__init__("discovery: found duplicate name")


class ClusterIsFull(DiscoveryFailed):
    """
    Raised when other members took all places.

    :ivar initial_members: the founders, as far as their entries can be read.
    """

    def __init__(self, founders: InitialMembers) -> None:
        super().__init__("discovery: cluster is full")
        self.initial_members = founders


class Unreachable(KvdError):
    """Raised when the service or the DNS gave no usable answer; try again later."""


class TimedOut(Unreachable):
    """Raised when the service gave no answer in time."""


class LookupFailed(KvdError):
    """Raised when the DNS has no such records, or refuses to answer."""
