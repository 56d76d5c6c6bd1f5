"""Happenings of the cluster, in sentences."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final

import attrs

from kvd.frontend.ui.formatting import counted, listed, seconds, size
from kvd.frontend.ui.member_history import Incident, Note
from kvd.frontend.ui.metric_rings import Figure, Samples
from kvd.frontend.ui.timelines import LaneSpan, LaneState, Leadership

NEAR_MS: Final = 15_000
"""Maximum time between a note or a sample and the event in the lanes to which it belongs."""
TOGETHER_MS: Final = 60_000
"""Snapshots of several members within this time are one happening."""
SLOW_MS: Final = 500
"""A pause of a leader that may cost it the lead."""
GAP_MS: Final = 500
"""A shorter time without a leader is not worth a word."""


@attrs.frozen
class Happening:
    """
    A sentence about something that happened.

    :ivar time: time in milliseconds since 1970.
    :ivar kind: one word, for the page's signs.
    """

    time: int
    text: str
    kind: str


def happenings(
    *,
    names: Mapping[int, str],
    former: Mapping[int, str],
    led: Sequence[Leadership],
    lanes: Mapping[int, Sequence[LaneSpan]],
    notes: Iterable[Note],
) -> list[Happening]:
    """
    All that the members remember, the oldest first.

    :param names: the members' names; ``former``: those of some that were removed.
    """
    ordered = sorted(notes, key=lambda each: each.time)
    noted = [each for each in ordered if each.member_id in names]
    everybody = {**former, **names}
    found = [*_elections(everybody, led), *_snapshots(names, noted)]
    # All remaining members note a removal; the earliest note counts.
    removals = {
        each.member_id: each.time
        for each in reversed(ordered)
        if each.incident is Incident.REMOVED
    }
    for member_id, time in removals.items():
        gone = everybody.get(member_id, f"{member_id:x}")
        found.append(Happening(time, f"{gone} was removed from the cluster.", "lost"))
    for member_id, lane in lanes.items():
        lags = [
            each
            for each in noted
            if each.incident is Incident.BACK and each.member_id == member_id
        ]
        found += _absences(names[member_id], lane, lags)
    for each in noted:
        if each.incident in _NOTED:
            kind, text = _NOTED[each.incident]
            told = text.format(names[each.member_id], size(each.number))
            found.append(Happening(each.time, told, kind))
    return sorted(found, key=lambda each: (each.time, each.text))


_NOTED: Final = {
    Incident.NO_ROOM: (
        "room",
        "{0} is rejecting writes: only {1} of disk space is free.",
    ),
    Incident.ROOM: ("room", "{0} has enough disk space again."),
    Incident.NO_VOTES: ("votes", "{0} is campaigning but receives no votes."),
    Incident.CAUGHT_UP: ("back", "{0} has caught up."),
}
"""Kind and text of what a note alone tells, with the member's name and a size."""


def _elections(
    names: Mapping[int, str], led: Sequence[Leadership]
) -> Iterable[Happening]:
    before: Leadership | None = None
    for each in led:
        name = names.get(each.member_id, f"{each.member_id:x}")
        gap = each.begin - before.end if before is not None else 0
        without = (
            f", after {seconds(gap / 1000)} without a leader" if gap >= GAP_MS else ""
        )
        yield Happening(
            each.begin, f"{name} became leader in term {each.term}{without}.", "leads"
        )
        before = each


def lost_leads(
    names: Mapping[int, str],
    led: Sequence[Leadership],
    samples: Mapping[int, Samples],
) -> Iterator[Happening]:
    """Find reasons why members lost the lead, where their samples tell."""
    for each in led[:-1]:
        own = samples.get(each.member_id)
        if own is None or each.member_id not in names:
            continue
        for figure, why in _REASONS.items():
            took = _slowest_around(each.end, own, figure)
            if took >= SLOW_MS:
                text = why.format(names[each.member_id], seconds(took / 1000))
                yield Happening(each.end, text, "lost")
                break


_REASONS: Final = {
    Figure.SYNC_MS: "{0} lost leadership: an fsync took {1}.",
    Figure.LOOP_MS: "{0} lost leadership: its event loop stalled for {1}.",
}


def _slowest_around(time: int, samples: Samples, figure: Figure) -> float:
    """The longest duration, in milliseconds, that was under way at a time or just before."""
    step_ms = samples.step_seconds * 1000
    slowest = 0.0
    for slot, took in enumerate(samples.of(figure), samples.first):
        # The latest time at which the measured duration may have ended.
        end = (slot + 1) * step_ms
        if took > slowest and end - step_ms - took - NEAR_MS <= time <= end + NEAR_MS:
            slowest = took
    return slowest


def _absences(
    name: str, lane: Sequence[LaneSpan], lags: Sequence[Note]
) -> Iterable[Happening]:
    for number, span in enumerate(lane):
        before = lane[number - 1].state if number else LaneState.UNKNOWN
        if span.state is LaneState.SILENT and number:
            yield Happening(span.begin, f"{name} became unreachable.", "lost")
        elif span.state is not LaneState.SILENT and before is LaneState.SILENT:
            behind = [
                f", {counted(each.number, 'entry')} behind"
                for each in lags
                if abs(each.time - span.begin) <= NEAR_MS
            ]
            yield Happening(
                span.begin, f"{name} is reachable again{''.join(behind[:1])}.", "back"
            )


def _snapshots(names: Mapping[int, str], notes: Iterable[Note]) -> Iterable[Happening]:
    """Members write snapshots of the same entries, so nearly at the same time."""
    together: list[Note] = []
    written = [each for each in notes if each.incident is Incident.SNAPSHOT]
    for number, note in enumerate(written):
        together.append(note)
        following = written[number + 1 : number + 2]
        if following and following[0].time - together[0].time <= TOGETHER_MS:
            continue
        wrote = sorted({names[each.member_id] for each in together})
        who = "All members" if len(wrote) == len(names) > 1 else listed(wrote)
        text = f"{who} wrote a snapshot of {size(note.number)}."
        yield Happening(note.time, text, "snapshot")
        together = []
