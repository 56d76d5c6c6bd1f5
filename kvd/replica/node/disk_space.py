"""
Rejects proposals when disk space is low.

Proposals that add data are rejected first. Deletes and other requests that help the
cluster recover are accepted for longer.
"""

from __future__ import annotations

from enum import Enum
from typing import Final

from twisted.logger import Logger

from kvd.errors import RequestError, Unavailable, UnavailableReason
from kvd.raft.messages import EntryKind
from kvd.replica.apply.checksums import NAME as CHECKSUMS
from kvd.replica.apply.request import decode_request
from kvd.replica.node.settings import required_free_bytes
from kvd.store.membership.codec import load_json
from kvd.store.mvcc.txn_costs import iter_txn_puts
from kvd.store.protobuf.messages import ENTRY_TRAITS, DecodeError, Request
from kvd.store.v2.auth_codec import decode_auth_request
from kvd.store.v2.commands import decode_command, is_renewal

_log: Final = Logger(__name__)
MEMBERSHIP: Final = "membership"
"""
The key under which membership changes are looked up in the table of disk space
requirements. Other proposals use the name of their state machine.
"""

_ENTRY_BYTES: Final = 200
"""The approximate WAL overhead of a proposal, in addition to its body."""


class RequiredSpace(Enum):
    """
    How much disk space must be free for a proposal to be accepted.

    Each value is a divisor of the ``disk-reserve-bytes`` option: 2 means half of it.
    """

    FULL = 1
    """Proposals that add data need all of ``disk-reserve-bytes`` to be free on disk."""

    HALF = 2
    """
    Proposals that free space or keep existing clients working need only half of
    ``disk-reserve-bytes``, at most 32 MiB, to be free on disk.
    """

    QUARTER = 4
    """
    Proposals that help operators recover, and that clients cannot repeat indefinitely,
    need only a quarter of ``disk-reserve-bytes``, at most 16 MiB, to be free on disk.
    """

    NOTHING = 0
    """
    Proposals that a member makes only once per restart or election are accepted
    regardless of the free disk space.
    """


_FULL, _HALF, _QUARTER = RequiredSpace.FULL, RequiredSpace.HALF, RequiredSpace.QUARTER
_NOTHING: Final = RequiredSpace.NOTHING

REQUIRED_SPACE_BY_PROPOSAL: Final[dict[tuple[str, str], RequiredSpace]] = {
    ("cluster", "publish"): _NOTHING,
    ("cluster", "version"): _NOTHING,
    ("cluster", "level"): _NOTHING,
    ("cluster", "archive"): _NOTHING,
    # Allow membership changes on a nearly full disk, since operators may need to add a
    # member with a larger one.
    (MEMBERSHIP, ""): _QUARTER,
    (CHECKSUMS, ""): _HALF,
    ("v2", "SET"): _FULL,
    ("v2", "CREATE"): _FULL,
    ("v2", "CREATE_IN_ORDER"): _FULL,
    ("v2", "UPDATE"): _FULL,
    ("v2", "COMPARE_AND_SWAP"): _FULL,
    ("v2", "IMPORT"): _FULL,
    # Refreshing a TTL is allowed on low disk space, so that a client can keep its lock.
    ("v2", "refresh"): _HALF,
    ("v2", "DELETE"): _HALF,
    ("v2", "COMPARE_AND_DELETE"): _HALF,
    ("v2", "SYNC"): _HALF,
    ("auth", "PutUser"): _FULL,
    ("auth", "PutRole"): _FULL,
    ("auth", "RemoveUser"): _HALF,
    ("auth", "RemoveRole"): _HALF,
    ("auth", "SetAuthEnabled"): _HALF,
    **{
        ("v3", kind): _HALF if traits.allowed_on_low_disk else _FULL
        for kind, traits in ENTRY_TRAITS.items()
    },
    ("v3", "txn that puts"): _FULL,
    # Renewing a lease proposes a lease checkpoint that clears its stored remaining TTL.
    # Allow that on a nearly full disk, so that clients keep their leases.
    ("v3", "lease_checkpoint cleared"): _QUARTER,
}
"""
The free disk space that a proposal needs, by state machine and proposal type. Unlisted
proposals need all of ``disk-reserve-bytes`` to be free.
"""


def _proposal_kind(machine: str, body: bytes) -> str:
    """
    Classify a proposal, for example as "put" or "SET", to look up its required space.

    :returns: the name used in :data:`REQUIRED_SPACE_BY_PROPOSAL`.
    :raises RequestError: the body cannot be decoded (``DecodeError`` for v3).
    """
    if machine == "cluster":
        return str(next(iter(load_json(body)), ""))
    if machine == "auth":
        return type(decode_auth_request(body).change).__name__
    if machine == "v2":
        command = decode_command(body)
        return "refresh" if is_renewal(command) else command.op.name
    if machine == "v3":
        request = Request.FromString(body)
        kind = request.WhichOneof("request") or ""
        if kind == "txn" and any(iter_txn_puts(request.txn)):
            return "txn that puts"
        if kind == "lease_checkpoint" and not any(
            lease.remaining_TTL for lease in request.lease_checkpoint.checkpoints
        ):
            return "lease_checkpoint cleared"
        return kind
    return ""


def required_space(machine: str, body: bytes) -> RequiredSpace:
    """Return the free disk space below which this proposal is rejected."""
    try:
        return REQUIRED_SPACE_BY_PROPOSAL.get(
            (machine, _proposal_kind(machine, body)), RequiredSpace.FULL
        )
    except (RequestError, DecodeError):
        return RequiredSpace.FULL


class DiskSpaceGuard:
    """
    Rejects proposals that would fill the member's disk.

    Free space is measured periodically. Between measurements, the size of each proposal
    is subtracted from it.

    :ivar free_bytes: the last measured free space, or None before the first
        measurement.
    :ivar is_low: whether the last measurement was below ``disk-reserve-bytes``.
    """

    def __init__(self, reserve_bytes: int) -> None:
        self._reserve_bytes = reserve_bytes
        self._remaining_bytes = 1 << 62
        self.free_bytes: int | None = None
        self.is_low = False

    def record_free_space(self, free_bytes: int) -> None:
        """
        Record the measured free disk space; log if it crossed ``disk-reserve-bytes``.
        """
        is_low = free_bytes < self._reserve_bytes
        if is_low and not self.is_low:
            _log.error(
                "only {free} bytes of disk space are free, less than "
                "disk-reserve-bytes ({floor}); rejecting writes until space is freed",
                free=free_bytes,
                floor=self._reserve_bytes,
            )
        elif self.is_low and not is_low:
            _log.info(
                "{free} bytes of disk space are free; accepting writes again",
                free=free_bytes,
            )
        self.free_bytes = self._remaining_bytes = free_bytes
        self.is_low = is_low

    @property
    def accepts_only_deletions(self) -> bool:
        """Whether the disk is low, but still has space for requests that free some."""
        required = required_free_bytes(self._reserve_bytes, RequiredSpace.HALF.value)
        return self.is_low and self._remaining_bytes >= required

    def has_space_for_snapshot(self, size: int, is_urgent: bool = False) -> bool:
        """Return whether a snapshot of ``size`` bytes leaves ``spare_bytes`` free."""
        return self._remaining_bytes - size >= self.spare_bytes(is_urgent)

    def spare_bytes(self, is_urgent: bool) -> int:
        """
        Return the disk space that a snapshot must leave free.

        A snapshot must normally leave ``disk-reserve-bytes`` free. If less than that is
        free already, the snapshot may use most of the rest. Without a snapshot the WAL
        could not be compacted, and would fill the disk anyway.

        :param is_urgent: whether no write can commit until the snapshot is saved. It
            may then use most of the reserve too.
        """
        if self.is_low or is_urgent:
            return required_free_bytes(self._reserve_bytes, RequiredSpace.QUARTER.value)
        return self._reserve_bytes

    def reserve_for_proposal(self, machine: str, body: bytes) -> None:
        """
        Subtract the size of a proposal from the estimated free disk space.

        :raises Unavailable: too little space is free for this type of proposal.
        """
        if self._remaining_bytes < self._reserve_bytes:
            self._check_free_space(machine, body)
        self._remaining_bytes -= len(body) + _ENTRY_BYTES

    def try_reserve_entry(self, kind: EntryKind, data: bytes) -> bool:
        """
        Reserve disk space for an encoded entry; return False if too little is free.
        """
        if self._remaining_bytes < self._reserve_bytes:
            try:
                if kind is EntryKind.CHANGE:
                    self._check_free_space(MEMBERSHIP, data)
                else:
                    request = decode_request(data)
                    self._check_free_space(request.machine, request.body)
            except (RequestError, Unavailable):
                return False
        self._remaining_bytes -= len(data)
        return True

    def _check_free_space(self, machine: str, body: bytes) -> None:
        required = required_space(machine, body)
        if required is RequiredSpace.FULL:
            raise Unavailable(UnavailableReason.NO_SPACE, may_take_effect=False)
        if required is not RequiredSpace.NOTHING and self._remaining_bytes < (
            required_free_bytes(self._reserve_bytes, required.value)
        ):
            raise Unavailable(UnavailableReason.DISK_FULL, may_take_effect=False)
