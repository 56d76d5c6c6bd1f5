"""The leases of the store: how long they were granted for, and the keys that end with them."""

from __future__ import annotations

import struct
from typing import Final
from zlib import crc32

from kvd.base.sorted_map import SortedMap
from kvd.base.value_class import ValueClass

_LEASE = struct.Struct(">qq")

LEASE_BYTES: Final = 400
"""Approximate memory that a lease takes at the leader, without its keys."""


class Owner(ValueClass):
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
    A lease. When it ends is not written here: the leader counts its time.

    :ivar ttl: the granted time to live, in seconds.
    :ivar remaining: seconds that were left at the last checkpoint; 0: there was none.
    :ivar keys: the keys that are attached to it.
    :ivar owner: None if it was granted without authentication or below feature level 5.
    """

    __slots__ = ("keys", "owner", "remaining", "ttl")

    def __init__(
        self, ttl: int, remaining: int = 0, owner: Owner | None = None
    ) -> None:
        self.ttl = ttl
        self.remaining = remaining
        self.owner: Final = owner
        self.keys: SortedMap[bytes, None] = SortedMap()


def lease_checksum(lease_id: int, lease: Lease) -> int:
    """Compute the part of a lease in the checksum of all, which is their sum."""
    crc = crc32(_LEASE.pack(lease_id, lease.ttl))
    owner = lease.owner
    if owner is not None:
        crc = crc32(b"%d %b" % (owner.created, owner.user.encode()), crc)
    return (crc + 1) * (lease_id & 0xFFFF_FFFF | 1)
