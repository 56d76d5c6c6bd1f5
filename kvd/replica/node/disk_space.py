"""
Rejects proposals and a leader's entries when disk space is low.

Proposals that add data are rejected first. Deletes and other requests that help the
cluster recover are accepted for longer.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from enum import Enum
from typing import Final

from twisted.logger import Logger

from kvd.errors import RequestError, Unavailable, UnavailableReason
from kvd.raft.log import Log
from kvd.raft.messages import Entry, EntryKind
from kvd.replica.apply.checksums import NAME as CHECKSUMS
from kvd.replica.apply.request import decode_request
from kvd.replica.node.disk_budget import DiskUsage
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


def _required_space_of_entry(kind: EntryKind, data: bytes) -> RequiredSpace:
    if kind is EntryKind.CHANGE:
        return required_space(MEMBERSHIP, data)
    if kind is not EntryKind.NORMAL:
        return _NOTHING
    try:
        request = decode_request(data)
    except RequestError:
        return _FULL
    return required_space(request.machine, request.body)


class DiskSpaceGuard:
    """
    Rejects proposals and replicated entries that would fill the member's disk.

    Free space is measured periodically. Between measurements, the size of each entry is
    subtracted from it.

    :param measure: requests an early measurement, because much has been written.
    :ivar usage: the last measurement, or None before the first one.
    :ivar is_low: whether the last measurement was below ``disk-reserve-bytes``.
    :ivar is_dropping_entries: whether this follower lacks space for its next entry.
    :ivar is_quorum_low: whether this leader needs followers that are nearly full.
    """

    def __init__(self, reserve_bytes: int, measure: Callable[[], None]) -> None:
        self._reserve_bytes = reserve_bytes
        self._measure = measure
        self._remaining_bytes = 1 << 62
        self._measure_below_bytes = 0
        self.usage: DiskUsage | None = None
        self.is_low = False
        self.is_dropping_entries = False
        self.is_quorum_low = False

    @property
    def free_bytes(self) -> int | None:
        """The last measured free space, or None before the first measurement."""
        return None if self.usage is None else self.usage.free_bytes

    @property
    def is_nearly_full(self) -> bool:
        """Whether this member, as a follower, will soon drop entries that add data."""
        quarter = required_free_bytes(self._reserve_bytes, 4)
        return self.is_low and self._remaining_wal_bytes() < 3 * quarter

    def record_usage(self, usage: DiskUsage, unsaved_bytes: int) -> None:
        """
        Record a measurement of the disks; log if it crossed ``disk-reserve-bytes``.

        :param unsaved_bytes: the size of the entries that are not in the WAL yet.
        """
        free_bytes = usage.free_bytes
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
        self.usage, self.is_low = usage, is_low
        self.is_dropping_entries = self.is_dropping_entries and is_low
        self._remaining_bytes = free_bytes - unsaved_bytes
        # Obsolete files must go before the estimate reaches the reserve.
        step = max((free_bytes - self._reserve_bytes) // 4, usage.negligible_bytes)
        step = min(step, usage.segment_bytes)
        self._measure_below_bytes = self._remaining_bytes - step

    def reserve_for_proposal(self, machine: str, body: bytes) -> None:
        """
        Subtract the size of a proposal from the estimated free disk space.

        :raises Unavailable: too little space is free for this type of proposal.
        """
        if self._remaining_bytes < self._reserve_bytes or self.is_quorum_low:
            reason = self._rejection_for(required_space(machine, body))
            if reason is not None:
                raise Unavailable(reason, may_take_effect=False)
        self._subtract(len(body) + _ENTRY_BYTES)

    def reserve_for_forwarded(
        self, kind: EntryKind, data: bytes
    ) -> UnavailableReason | None:
        """Reserve disk space for a follower's proposal, or return why there is none."""
        reason = None
        if self._remaining_bytes < self._reserve_bytes or self.is_quorum_low:
            reason = self._rejection_for(_required_space_of_entry(kind, data))
        if reason is None:
            self._subtract(len(data))
        return reason

    def reserve_for_replicated(self, entries: Sequence[Entry], log: Log) -> int:
        """
        Reserve disk space for a leader's entries, and return how many of them fit.

        A follower accepts more than a leader with the same disk would propose, or a put
        could block the deletions behind it.
        """
        size = sum([len(entry.data) for entry in entries])
        if self._remaining_bytes - size >= self._reserve_bytes:
            self._subtract(size)
            return len(entries)
        for count, entry in enumerate(entries):
            if entry.index <= log.offset or log.term(entry.index) == entry.term:
                continue
            required = _required_space_of_entry(entry.kind, entry.data)
            divisor = 2 if required is _FULL else 8
            spare = required_free_bytes(self._reserve_bytes, divisor)
            fits = self._remaining_wal_bytes() - len(entry.data) >= spare
            if not fits and required is not _NOTHING:
                if not self.is_dropping_entries:
                    _log.error(
                        "the disk is full; not storing the leader's entries until "
                        "space is freed"
                    )
                self.is_dropping_entries = True
                return count
            self.is_dropping_entries = False
            self._subtract(len(entry.data))
        return len(entries)

    def _remaining_wal_bytes(self) -> int:
        usage = self.usage
        extra = 0 if usage is None else usage.wal_free_bytes - usage.free_bytes
        return self._remaining_bytes + extra

    def _subtract(self, size: int) -> None:
        self._remaining_bytes -= size
        if self._remaining_bytes < self._measure_below_bytes:
            self._measure()

    def _rejection_for(self, required: RequiredSpace) -> UnavailableReason | None:
        """Return why a low disk rejects a proposal, or None if it does not."""
        if required is _FULL:
            return UnavailableReason.NO_SPACE
        if required is not _NOTHING and self._remaining_bytes < (
            required_free_bytes(self._reserve_bytes, required.value)
        ):
            return UnavailableReason.DISK_FULL
        return None
