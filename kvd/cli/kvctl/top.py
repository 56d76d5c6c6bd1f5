"""
``kvctl top``: shows state and load of all members, refreshed continuously or once.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Final

import attrs

from kvd.cli.kvctl.command import aligned
from kvd.cli.kvctl.errors import BAD_CONNECTION, Failed
from kvd.cli.kvctl.jobs import Jobs
from kvd.cli.kvctl.member_survey import MemberSurvey, NoMemberList
from kvd.cli.kvctl.tree import printable
from kvd.frontend.checks.member_figures import NOTHING, Observation, in_bytes, lag_of

if TYPE_CHECKING:
    from rich.console import Group
    from rich.text import Text

    from kvd.cli.kvctl.command import Context

SHORTEST_SECONDS: Final = 0.1
# Columns that go first where there is no room, the last of them first.
_DISPENSABLE: Final = ("MEMORY", "TERM", "WATCHES", "APPLIED", "INDEX", "SNAPSHOT")
_READS: Final = ("GET", "QGET", "HEAD")
_WRITES: Final = ("PUT", "POST", "DELETE")


# -- the table -----------------------------------------------------------------------


@attrs.frozen
class Row:
    """
    One member's row.

    :ivar cells: one for each heading.
    :ivar bad: the member cannot be asked, or says that it is not well.
    """

    cells: tuple[str, ...]
    bad: bool = False


def rows(
    now: Sequence[Observation], before: Mapping[str, Observation] | None = None
) -> list[Row]:
    """
    Make the rows, sorted by the members' names, harmless for a terminal.

    :param before: an earlier look at each, by id; None: there are no rates yet.
    """
    found = []
    for each in sorted(now, key=lambda one: (one.member.shown, one.member.member_id)):
        earlier = (before or {}).get(each.member.member_id)
        cells = (printable(cell(each, now, earlier)) for cell in _COLUMNS.values())
        is_bad = not each.answers or each.healthy is False
        found.append(Row(tuple(cells), is_bad))
    return found


def _state(observed: Observation) -> str:
    if not observed.answers:
        return "unreachable" if observed.member.started else "unstarted"
    if observed.metric("etcd_server_is_learner"):
        return "learner"
    return observed.state or NOTHING


def _note(observed: Observation) -> str:
    if observed.healthy is False:
        return "unhealthy" if observed.leader else "unhealthy: no leader"
    if observed.metric("kvd_out_of_space"):
        return "out of disk space: rejecting writes"
    return observed.trouble


def _rate(
    observed: Observation, before: Observation | None, methods: Sequence[str]
) -> str:
    if before is None:
        return NOTHING
    newer = observed.total("etcd_http_received_total", method=methods)
    older = before.total("etcd_http_received_total", method=methods)
    seconds = observed.at_seconds - before.at_seconds
    if newer is None or older is None or seconds <= 0 or newer < older:
        return NOTHING  # newer < older: it was started again meanwhile
    return f"{(newer - older) / seconds:.1f}"


def _number(value: int | None) -> str:
    return NOTHING if value is None else str(value)


# Each takes the look at the member, those at all members, and the earlier one at this member.
_COLUMNS: Final[dict[str, Callable[..., str]]] = {
    "MEMBER": lambda seen, *_: seen.member.shown,
    "STATE": lambda seen, *_: _state(seen),
    "TERM": lambda seen, *_: _number(seen.term),
    "APPLIED": lambda seen, *_: _number(seen.applied),
    "LAG": lambda seen, now, _: _number(lag_of(seen, now)),
    "READS/S": lambda seen, _, before: _rate(seen, before, _READS),
    "WRITES/S": lambda seen, _, before: _rate(seen, before, _WRITES),
    "WATCHES": lambda seen, *_: _number(seen.whole("etcd_debugging_store_watchers")),
    "INDEX": lambda seen, *_: _number(seen.whole("kvd_store_index")),
    "SNAPSHOT": lambda seen, *_: in_bytes(seen.metric("kvd_snapshot_bytes")),
    "MEMORY": lambda seen, *_: in_bytes(seen.metric("process_resident_memory_bytes")),
    "NOTE": lambda seen, *_: _note(seen),
}
HEADINGS: Final = tuple(_COLUMNS)
NOTE: Final = len(HEADINGS) - 1


def fitting(found: Sequence[Row], width: int) -> list[int]:
    """
    The columns that fit beside each other, without the note.

    :param width: width in characters; a blank stands between two columns.
    """
    columns = list(range(NOTE))
    widths = [
        max(len(HEADINGS[at]), *(len(row.cells[at]) for row in found), 0)
        for at in columns
    ]
    for heading in reversed(_DISPENSABLE):
        if sum(widths[at] + 1 for at in columns) - 1 <= width:
            break
        columns.remove(HEADINGS.index(heading))
    return columns


def notes(found: Sequence[Row]) -> list[str]:
    """The notes on members, a line each."""
    return [f"{row.cells[0]}: {row.cells[NOTE]}" for row in found if row.cells[NOTE]]


def plain(found: Sequence[Row]) -> list[str]:
    """Format the columns as plain text, without terminal sequences."""
    return aligned([HEADINGS, *(row.cells for row in found)])


# -- the command ---------------------------------------------------------------------


def run(context: Context) -> None:
    """
    Refresh until interrupted on a terminal; print once with ``--once``, or without a
    terminal.
    """
    pause_seconds = context.seconds("interval")
    if pause_seconds < SHORTEST_SECONDS:
        raise Failed(f"--interval must be at least {SHORTEST_SECONDS:g}s")
    survey = MemberSurvey(context.connect(sync=False), Jobs(context))
    tables = _tables(survey, lambda: time.sleep(pause_seconds))
    if context.on("once") or not context.streams.out.isatty():
        _once(context, tables)
    else:
        _again_and_again(context, tables)


def _tables(
    survey: MemberSurvey, pause: Callable[[], object]
) -> Iterator[Sequence[Row] | str]:
    """
    Generate the rows of each refresh, or the reason why there are none; the first rows
    have no rates yet.
    """
    before: dict[str, Observation] = {}
    while True:
        try:
            now = survey.observe(survey.find())
        except NoMemberList as problem:
            yield str(problem)
        else:
            yield rows(now, before)
            before = {each.member.member_id: each for each in now if each.answers}
        pause()


def _once(context: Context, tables: Iterator[Sequence[Row] | str]) -> None:
    """Observe the members twice, for the rates, and print the second table."""
    next(tables)
    found = next(tables)
    if isinstance(found, str):
        raise Failed(found, BAD_CONNECTION)
    context.say(*plain(found))


def _again_and_again(context: Context, tables: Iterator[Sequence[Row] | str]) -> None:
    from rich.console import Console  # noqa: PLC0415 -- on a terminal only
    from rich.live import Live  # noqa: PLC0415

    console = Console(file=context.streams.out)
    live = Live(console=console, auto_refresh=False, screen=False)
    with suppress(KeyboardInterrupt), live:
        for found in tables:
            live.update(_picture(found, console.width), refresh=True)


def _picture(found: Sequence[Row] | str, width: int) -> Group | Text:
    from rich.console import Group  # noqa: PLC0415 -- on a terminal only
    from rich.table import Table  # noqa: PLC0415
    from rich.text import Text  # noqa: PLC0415

    if isinstance(found, str):
        return Text(found)
    table = Table(box=None, padding=(0, 1, 0, 0), pad_edge=False)
    columns = fitting(found, width)
    for at in columns:
        is_text = HEADINGS[at] in {"MEMBER", "STATE"}
        table.add_column(HEADINGS[at], justify="left" if is_text else "right")
    for row in found:
        style = "red" if row.bad else "bold" if row.cells[1] == "leader" else ""
        table.add_row(*(Text(row.cells[at], style=style) for at in columns))
    return Group(table, *(Text(line, style="red") for line in notes(found)))
