"""
Rings of a member's figures: a second apart for ten minutes, coarser for six hours and for
a day.
"""

from __future__ import annotations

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
    The figures of a sample, in the order in which members send them to each other.

    The next one goes to the end: a member that does not know it leaves it out.
    """

    WRITES = 0  # a second
    SYNC_MS = 1  # the slowest sync of the log
    LOOP_MS = 2  # the longest delay of the event loop
    BEHIND = 3  # entries that the last follower lacks; known to the leader alone
    BEHIND_MEMBER = 4  # which one it is, see member_code
    LEADS = 5  # 1 if the member led


RINGS: Final = {1: 600, 10: 2160, 60: 1440}
"""Samples that are kept, by their distance in seconds: 4,200 of 24 bytes, 100 KB."""

CHUNK_SAMPLES_MAX: Final = 500
"""The most that one member asks another for in one question: 12 KB."""

_CODES: Final = 1 << 24  # whole numbers that a float of four bytes holds


def member_code(member_id: int) -> int:
    """The part of a member's id that has room in a figure."""
    return member_id % _CODES


@attrs.frozen
class SampleWindow:
    """
    The samples that are looked at.

    :ivar step_seconds: a key of ``RINGS``.
    :ivar first: time of the first one, in steps since 1970.
    """

    step_seconds: int = 1
    first: int = 0
    count: int = 0


@attrs.frozen
class Samples:
    """
    Samples one after another; a figure that is not known is ``nan``.

    :ivar step_seconds: their distance.
    :ivar first: the time of the first in steps since 1970.
    :ivar columns: the values of each figure.
    """

    step_seconds: int
    first: int
    columns: tuple[Sequence[float], ...]

    def column(self, metric: SampledMetric) -> Sequence[float]:
        """The values of one figure."""
        return self.columns[metric]

    def encode(self) -> bytes:
        """Encode the values as little-endian floats, one figure after another."""
        values = [value for column in self.columns for value in column]
        return struct.pack(f"<{len(values)}f", *values)


def decode_samples(data: bytes, window: SampleWindow) -> Samples:
    """
    Decode what :meth:`Samples.encode` made, perhaps in a release with other figures.

    :raises PeerError: these are not so many samples.
    """
    count = window.count
    size = 4 * count
    if not size or len(data) % size:
        raise PeerError("a peer returned the wrong number of metric samples")
    columns = [
        [
            value if isfinite(value) else nan  # a page could not read it
            for value in struct.unpack_from(f"<{count}f", data, begin)
        ]
        for begin in range(0, len(data), size)[: len(SampledMetric)]
    ]
    missing = [[nan] * count] * (len(SampledMetric) - len(columns))
    return Samples(window.step_seconds, window.first, (*columns, *missing))


def concatenate_samples(chunks: Sequence[Samples], *, first: int) -> Samples:
    """Join pieces that follow one another, the first of which is to begin there."""
    columns = tuple(
        [value for chunk in chunks for value in chunk.column(metric)]
        for metric in SampledMetric
    )
    return Samples(chunks[0].step_seconds, first, columns)


class _Ring:
    """Samples at one distance; the newest takes the place of the oldest."""

    def __init__(self, step_seconds: int, length: int) -> None:
        self.step_seconds = step_seconds
        self._length = length
        self._newest = 0  # in steps since 1970
        self._seconds = 0  # seconds that were counted into the newest slot
        empty = [nan] * length
        self._columns = [array("f", empty) for _ in SampledMetric]

    def add(self, second: int, sample: Sequence[float]) -> None:
        slot = second // self.step_seconds
        if slot != self._newest:
            self._advance_to(slot)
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
            elif metric == SampledMetric.WRITES:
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
        columns[SampledMetric.WRITES] = [
            writes / (max(1, self._seconds) if slot == newest else step)
            for slot, writes in enumerate(columns[SampledMetric.WRITES], first)
        ]
        return Samples(step, first, tuple(columns))

    def _advance_to(self, slot: int) -> None:
        """Begin another sample; a clock that was set back voids what is ahead of it."""
        least, most = sorted((slot, self._newest + 1))
        for column in self._columns:
            for skipped in range(max(least, most - self._length + 1), most + 1):
                column[skipped % self._length] = nan
        self._newest, self._seconds = slot, 0


class MetricRings:
    """
    The figures of one member.

    In a coarser ring writes are an average, all others the highest value.
    """

    def __init__(self) -> None:
        self._rings = {step: _Ring(step, length) for step, length in RINGS.items()}

    def add(self, second: int, sample: Sequence[float]) -> None:
        """
        Add the sample of one second.

        :param second: time in seconds since 1970.
        :param sample: the value of each :class:`SampledMetric`.
        """
        for ring in self._rings.values():
            ring.add(second, sample)

    def read(self, window: SampleWindow) -> Samples:
        """Read samples, ``nan`` where there are none."""
        return self._rings[window.step_seconds].read(window.first, window.count)
