"""
Estimates the highest revision that the clients of a lost cluster may have seen.

See ``docs/design/restore.rst``.
"""

import json
import os
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Final

import attrs

from kvd.errors import ConfigError, RequestError
from kvd.raft.messages import Entry, EntryKind
from kvd.replica.apply.request import (
    NO_REQUEST,
    EntryRequest,
    decode_request,
    encode_request,
)
from kvd.replica.apply.revision_bump import MARGIN_NS, encode_bump, revisions_in
from kvd.store.membership.feature_level import REVISION_CEILING
from kvd.store.v2.expiry import EARLIEST_NS

_SECOND_NS: Final = 10**9
# Data from further in the future than this has an unknown age.
_SKEW_NS: Final = 60 * _SECOND_NS
_UNKNOWN_AGE_INCREMENT: Final = 1_000_000_000  # as etcd's recovery guide suggests
_UNKNOWN_AGE_NS: Final = 100_000 * _SECOND_NS  # which yields that increment
_INCREMENT_MAX: Final = 5 * 10**12  # Lua prints numbers with 14 digits.
_CLOCK_NS_MAX: Final = 1000 << 52  # the year 2112
_SAMPLE_ENTRIES: Final = 50_000
# No state machine has this name, so applying the entry changes nothing.
_ENTRY_NAME: Final = "high-water-mark"


@attrs.frozen(kw_only=True)
class HighWaterMark:
    """
    The last known progress of the cluster that some data came from.

    :ivar revision: its highest v3 revision or v2 index, if that may exceed the data's.
    :ivar time_ns: when it was there, in nanoseconds since the epoch; 0 if unknown.
    :ivar writes_per_second: the write rate that it sustained; 0 if unknown.
    :ivar increment: the ``bump-revision`` that the operator chose, or None for auto.
    """

    revision: int = 0
    time_ns: int = 0
    writes_per_second: int = 0
    increment: int | None = None

    @classmethod
    def from_log(cls, entries: Sequence[Entry]) -> HighWaterMark:
        """Read the mark at the end of a Raft log, or derive it from the timestamps."""
        sample = entries[-_SAMPLE_ENTRIES:]
        first, last = first_request(sample), first_request(reversed(sample))
        if first is None or last is None:
            return cls()
        if last.machine == _ENTRY_NAME:
            fields = json.loads(last.body)
            if fields.pop("may_be_older", False):  # The time is only a bound.
                fields["time_ns"] -= _UNKNOWN_AGE_NS
            return cls(**fields)
        # Spread a shorter burst over a whole second.
        rate = len(sample) * _SECOND_NS // max(last.time_ns - first.time_ns, _SECOND_NS)
        return cls(time_ns=last.time_ns, writes_per_second=rate)

    @classmethod
    def from_file(cls, path: str) -> HighWaterMark:
        """Derive the mark from the time of a file, whose data may be much older."""
        return cls(time_ns=max(0, os.stat(path).st_mtime_ns - _UNKNOWN_AGE_NS))

    def as_entry(self, *, index: int, term: int) -> Entry:
        """Encode the mark as the last log entry of a restored data directory."""
        body = json.dumps(attrs.asdict(self)).encode()
        request = EntryRequest(_ENTRY_NAME, NO_REQUEST, self.time_ns, body)
        return Entry(index, term, EntryKind.NORMAL, encode_request(request))

    def encode_bump(self, now_ns: int, feature_level: int) -> bytes:
        """
        Encode the revision bump for a cluster that starts at ``now_ns``.

        :raises ConfigError: the bump depends on ``now_ns``, which is implausible.
        """
        if self.increment is not None:
            return encode_bump(minimum=self.revision, increment=self.increment)
        return encode_bump(
            minimum=self.revision,
            increment=self._estimate(now_ns),
            use_ceiling=feature_level >= REVISION_CEILING,
        )

    def _estimate(self, now_ns: int) -> int:
        """Return an upper bound for the number of revisions since the mark."""
        if not EARLIEST_NS <= now_ns <= _CLOCK_NS_MAX:
            raise ConfigError(
                "bump-revision: the system clock is not set correctly, and the new "
                "revision is derived from it; set the clock, or pass --bump-revision "
                "with the number of revisions to skip"
            )
        if not EARLIEST_NS <= self.time_ns <= now_ns + _SKEW_NS:
            return _UNKNOWN_AGE_INCREMENT
        age_ns = now_ns - self.time_ns + MARGIN_NS
        at_own_rate = 2 * self.writes_per_second * age_ns // _SECOND_NS
        return min(max(revisions_in(age_ns), at_own_rate), _INCREMENT_MAX)


def first_request(entries: Iterable[Entry]) -> EntryRequest | None:
    """Return the first valid request among Raft entries, or None."""
    for entry in entries:
        if entry.kind is EntryKind.NORMAL:
            with suppress(RequestError):
                return decode_request(entry.data)
    return None
