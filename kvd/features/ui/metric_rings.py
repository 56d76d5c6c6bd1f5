"""
Ring buffers that hold a member's recent metric samples for the web UI's charts.

They cover ten minutes at one-second resolution, six hours at ten-second resolution and
one day at one-minute resolution.
"""

import struct
from array import array
from collections.abc import Sequence
from enum import IntEnum
from math import isfinite, isnan, nan
from typing import Final

import attrs

from kvd.errors import PeerError


class SampledMetric(IntEnum):
    """
    The metrics in a sample, in the order in which members send them to each other.

    Add new metrics at the end, where older members ignore them.
    """

    WRITES = 0  # writes per second
    SYNC_MS = 1  # duration of the slowest WAL fsync
    LOOP_MS = 2  # longest event-loop delay
    BEHIND = 3  # lag of the slowest follower in entries; only set on the leader
    BEHIND_MEMBER = 4  # ID of the slowest follower, truncated to fit in a float
    LEADS = 5  # 1 if the member was the leader
    REQUESTS = 6  # successful client requests per second
    REQUEST_MS = 7  # mean latency of successful client requests


_RATES: Final = (SampledMetric.WRITES, SampledMetric.REQUESTS)

RINGS: Final = {1: 600, 10: 2160, 60: 1440}
"""
Maps each sample interval in seconds to the length of its ring buffer.

Together, the rings hold 4,200 samples of 32 bytes, or 134 KB.
"""

CHUNK_SAMPLES_MAX: Final = 500
"""Maximum number of metric samples (16 KB) that are requested from a peer at once."""

_CODES: Final = 1 << 24  # a 32-bit float represents integers below this exactly


def truncate_member_id(member_id: int) -> int:
    """Truncate a member ID so that it fits into a 32-bit float sample."""
    return member_id % _CODES


@attrs.frozen
class SampleWindow:
    """
    A range of consecutive metric samples.

    :ivar step_seconds: the sample interval, which is a key of ``RINGS``.
    :ivar first: the time of the first sample, in intervals since the epoch.
    """

    step_seconds: int = 1
    first: int = 0
    count: int = 0


@attrs.frozen
class Samples:
    """
    Consecutive metric samples. Unknown values are ``nan``.

    :ivar step_seconds: the sample interval.
    :ivar first: the time of the first sample, in intervals since the epoch.
    :ivar columns: one sequence of values per metric.
    """

    step_seconds: int
    first: int
    columns: tuple[Sequence[float], ...]

    def values_of(self, metric: SampledMetric) -> Sequence[float]:
        """Return the values of one metric."""
        return self.columns[metric]

    def encode(self) -> bytes:
        """Encode the values as little-endian floats, one metric after another."""
        values = [value for column in self.columns for value in column]
        return struct.pack(f"<{len(values)}f", *values)


def decode_samples(data: bytes, window: SampleWindow) -> Samples:
    """
    Decode the output of :meth:`Samples.encode`, which may have more or fewer metrics.

    :raises PeerError: the data does not match the window's sample count.
    """
    count = window.count
    size = 4 * count
    if not size or len(data) % size:
        raise PeerError("a peer returned the wrong number of metric samples")
    columns = [
        [
            value if isfinite(value) else nan  # JSON cannot represent infinity
            for value in struct.unpack_from(f"<{count}f", data, begin)
        ]
        for begin in range(0, len(data), size)[: len(SampledMetric)]
    ]
    missing = [[nan] * count] * (len(SampledMetric) - len(columns))
    return Samples(window.step_seconds, window.first, (*columns, *missing))


def concatenate_samples(chunks: Sequence[Samples], *, first: int) -> Samples:
    """
    Concatenate consecutive chunks of metric samples.

    :param first: the time of the first sample, in sample intervals since the epoch.
    """
    columns = tuple(
        [value for chunk in chunks for value in chunk.values_of(metric)]
        for metric in SampledMetric
    )
    return Samples(chunks[0].step_seconds, first, columns)


class _RingBuffer:
    """A ring buffer of samples at one resolution; new samples overwrite the oldest."""

    def __init__(self, step_seconds: int, length: int) -> None:
        self.step_seconds = step_seconds
        self._length = length
        # The time of the newest sample, in sample intervals since the epoch.
        self._newest = 0
        # The number of one-second samples that have been merged into the ring buffer's
        # newest entry.
        self._seconds = 0
        self._columns = self._empty_columns()

    def _empty_columns(self) -> list[array[float]]:
        return [array("f", [nan]) * self._length for _ in SampledMetric]

    def add(self, second: int, sample: Sequence[float]) -> None:
        slot = second // self.step_seconds
        if slot != self._newest:
            self._advance_to_slot(slot)
        self._seconds += 1
        at = slot % self._length
        behind = self._columns[SampledMetric.BEHIND][at]
        for metric, value in enumerate(sample):
            column = self._columns[metric]
            old = column[at]
            if isnan(value):
                continue
            if isnan(old):
                column[at] = value
            elif metric in _RATES:
                column[at] = old + value
            elif metric == SampledMetric.BEHIND_MEMBER:
                if sample[SampledMetric.BEHIND] >= behind:
                    column[at] = value
            else:
                column[at] = max(old, value)

    def read(self, first: int, count: int) -> Samples:
        newest, length = self._newest, self._length
        columns: list[Sequence[float]] = [
            [
                column[slot % length] if newest - length < slot <= newest else nan
                for slot in range(first, first + count)
            ]
            for column in self._columns
        ]
        step = self.step_seconds
        for metric in _RATES:
            columns[metric] = [
                total / (max(1, self._seconds) if slot == newest else step)
                for slot, total in enumerate(columns[metric], first)
            ]
        return Samples(step, first, tuple(columns))

    def _advance_to_slot(self, slot: int) -> None:
        """
        Advance the ring buffer to the sample interval ``slot``, and mark the skipped
        intervals as unknown.

        If the clock was set back, ``slot`` is earlier than the newest sample.
        """
        low, high = sorted((slot, self._newest + 1))
        if high - low >= self._length:  # as for the first sample
            self._columns = self._empty_columns()
        else:
            for column in self._columns:
                for skipped in range(low, high + 1):
                    column[skipped % self._length] = nan
        self._newest, self._seconds = slot, 0


class MetricRingBuffers:
    """
    The metric ring buffers of one member.

    Where one entry covers several seconds, it holds the average of each rate and the
    maximum of each other metric.
    """

    def __init__(self) -> None:
        self._rings = {
            step: _RingBuffer(step, length) for step, length in RINGS.items()
        }

    def add(self, second: int, sample: Sequence[float]) -> None:
        """
        Add one second's sample to all rings.

        :param second: the time in seconds since the epoch.
        :param sample: one value per :class:`SampledMetric`.
        """
        for ring in self._rings.values():
            ring.add(second, sample)

    def read(self, window: SampleWindow) -> Samples:
        """Return the samples in a window, with ``nan`` for missing values."""
        return self._rings[window.step_seconds].read(window.first, window.count)
