"""Errors raised by cluster discovery."""

from kvd.errors import KvdError

type InitialMembers = tuple[tuple[str, tuple[str, ...]], ...]
"""The name and peer URLs of each initial member, as in ``initial-cluster``."""


class DiscoveryFailed(KvdError):
    """Discovery failed permanently, and a retry would not help."""


class AlreadyRegistered(DiscoveryFailed):
    """The discovery service already has a registration with this member ID."""

    def __init__(self) -> None:
        super().__init__("discovery: found duplicate id")


class DuplicateName(DiscoveryFailed):
    """Two initial members registered with the same name."""

    def __init__(self) -> None:
        super().__init__("discovery: found duplicate name")


class ClusterIsFull(DiscoveryFailed):
    """
    The expected number of initial members registered before this member did.

    :ivar initial_members: those members, or empty if their registrations are invalid.
    """

    def __init__(self, initial_members: InitialMembers) -> None:
        super().__init__("discovery: cluster is full")
        self.initial_members = initial_members


class Unreachable(KvdError):
    """The discovery service or DNS server gave no usable response. Retry later."""


class LookupFailed(KvdError):
    """The DNS records do not exist."""
