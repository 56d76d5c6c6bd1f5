"""
Decides the storage quota, and how much v3 history the cluster keeps.

Everything here is a function of values (``docs/design/quota.rst``).
"""

from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

from kvd.config import DEFAULT_QUOTA_BYTES

UNLIMITED: Final = 1 << 62
"""The size in bytes that stands for a disabled quota, or for an unknown disk."""


class Report(NamedTuple):
    """
    What a member reports about itself.

    :ivar quota_bytes: its explicit or derived quota.
    :ivar peak_bytes: the largest store that its disk has ever sustained.
    :ivar disk_bytes: the store that its disk sustains now.
    """

    quota_bytes: int
    peak_bytes: int = UNLIMITED
    disk_bytes: int = UNLIMITED


class Limits(NamedTuple):
    """
    The limits that a member applies.

    :ivar own_bytes: its explicit or derived quota.
    :ivar quota_bytes: the quota that it applies, which is at least ``own_bytes``.
    :ivar enforced_bytes: the same, or its former quota while history is being freed.
    :ivar target_bytes: the store that its memory and the voters' disks allow.
    :ivar small_disks: the voters whose disks have lowered ``target_bytes``.
    :ivar inherited_bytes: the live data at its start, until ``own_bytes`` suffices.
    """

    own_bytes: int
    quota_bytes: int
    enforced_bytes: int
    target_bytes: int
    small_disks: tuple[int, ...] = ()
    inherited_bytes: int = 0

    def store_bytes_max(self, live_bytes: int) -> int:
        """Return the size within which compaction keeps live data and history."""
        # Too little memory or disk on one member must not cost all history.
        return min(self.quota_bytes, max(self.target_bytes, _with_headroom(live_bytes)))


def decide_limits(
    previous: Limits,
    voters: Mapping[int, Report | None],
    *,
    member_id: int,
    configured_bytes: int,
    is_explicit: bool,
    live_bytes: int,
    used_bytes: int,
) -> Limits:
    """
    Decide the limits of one member.

    Every member stores the same data, but their memory and disks differ. If the
    smallest member set the limits, one resized container could stop all writes, and one
    briefly full disk could erase the history. If the largest did, the others would run
    out of space. There are therefore two limits.

    The *target* decides when history is compacted. It fits this member's configured
    size, the current disk of a majority of the voters, and the peak of each. So a small
    disk lowers it, but another program's files on one disk do not.

    The *quota* decides when writes are rejected. An explicit one is always enforced.
    Otherwise, it is the largest of the size that this member's memory and disk allow,
    the quota of a majority of the voters, and the next step above inherited data.

    For example, member 1 restarts with less memory, while another program fills the
    disk of member 3. In MiB::

        member   quota   peak   disk
           1      100     900    900
           2      400     900    900
           3      400     900     50

    Member 1 adopts the majority's quota of 400, so it still accepts writes. Its target
    is 100, so it compacts earlier. The target would fall to 50 only if a second disk
    did, or if 50 were the peak of member 3.

    :param voters: the last report of each voter, or None if there is none.
    :param configured_bytes: the explicit quota, or the one that the memory allows.
    :param used_bytes: the size of the live data and all history.
    """
    reports = {id_: it or Report(UNLIMITED) for id_, it in voters.items()}
    peaks = {id_: it.peak_bytes for id_, it in reports.items()}
    disks = {id_: it.disk_bytes for id_, it in reports.items()}
    target = min(configured_bytes, _of_majority(disks.values()), *peaks.values())
    small = tuple(id_ for id_ in sorted(disks) if disks[id_] <= target)
    if target == configured_bytes:
        small = ()
    if is_explicit:
        return previous._replace(target_bytes=target, small_disks=small)
    # The disk of a member that does not vote must not limit the cluster.
    own = min(configured_bytes, peaks.get(member_id, _of_majority(peaks.values())))
    inherited = previous.inherited_bytes
    if _with_headroom(live_bytes) < own <= inherited:
        inherited = 0  # The data fits in this member's own quota again.
    quotas = [
        it.quota_bytes if it and id_ != member_id else own for id_, it in voters.items()
    ]
    quota = max(own, _of_majority(quotas or [own]))
    if inherited >= own:
        quota = max(quota, min(_next_step(inherited), DEFAULT_QUOTA_BYTES))
    # A peer's explicit quota raises only one that the memory limit has lowered.
    if configured_bytes == DEFAULT_QUOTA_BYTES:
        quota = min(quota, DEFAULT_QUOTA_BYTES)
    enforced = quota
    if live_bytes < quota <= used_bytes:
        # Writes need not wait while the history of a larger quota is being freed.
        enforced = max(quota, previous.enforced_bytes)
    return Limits(own, quota, enforced, target, small, inherited)


def _with_headroom(live_bytes: int) -> int:
    return live_bytes + live_bytes // 4


def _of_majority(sizes: Iterable[int]) -> int:
    """Return the largest size that a majority has at least."""
    ordered = sorted(sizes) or [UNLIMITED]
    return ordered[(len(ordered) - 1) // 2]


def _next_step(size: int) -> int:
    """
    Return the first of 8, 12, 16, 24, 32, 48 MiB and so on that exceeds ``size``.

    Data that grows within this quota leads to the same one at the next start.
    """
    step = 1 << (size.bit_length() - 2)
    return (size // step + 1) * step
