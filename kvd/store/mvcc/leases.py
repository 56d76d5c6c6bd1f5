"""The replicated state of leases: their TTLs, owners and attached keys."""

from __future__ import annotations

import struct
from typing import Final
from zlib import crc32

from kvd.base.sorted_map import SortedMap
from kvd.base.value_class import ValueClass

_LEASE = struct.Struct(">qq")

LEASE_BYTES: Final = 400
"""Approximate memory use of one lease on the leader, excluding its keys."""


class LeaseOwner(ValueClass):
    """
    The user who was granted a lease.

    :ivar created: the auth revision at which the user was added. It distinguishes the
        owner from a later user with the same name.
    """

    __slots__ = ("user", "created")

    def __init__(self, user: str, created: int) -> None:
        self.user: Final = user
        self.created: Final = created


class Lease:
    """
    A lease's replicated state. Only the leader tracks when it expires.

    :ivar ttl: the granted TTL in seconds.
    :ivar remaining: the seconds left at the last checkpoint, or 0 if there was none.
    :ivar keys: the attached keys.
    :ivar owner: None if it was granted without authentication or below feature level 5.
    """

    __slots__ = ("keys", "owner", "remaining", "ttl")

    def __init__(
        self, ttl: int, remaining: int = 0, owner: LeaseOwner | None = None
    ) -> None:
        self.ttl = ttl
        self.remaining = remaining
        self.owner: Final = owner
        self.keys: SortedMap[bytes, None] = SortedMap()


def lease_checksum(lease_id: int, lease: Lease) -> int:
    """Compute one lease's checksum. The checksum of all leases is the sum of these."""
    crc = crc32(_LEASE.pack(lease_id, lease.ttl))
    owner = lease.owner
    if owner is not None:
        crc = crc32(b"%d %b" % (owner.created, owner.user.encode()), crc)
    return (crc + 1) * (lease_id & 0xFFFF_FFFF | 1)
