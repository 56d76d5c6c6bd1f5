"""
The workers' event logs: timestamped JSON lines that survive a kill.

All processes use the host's monotonic clock, so their times are comparable.
"""

import json
import os
import time
from collections.abc import Iterator
from pathlib import Path

import attrs

# Shorter pauses do not count as stalls. The recipes' safety margin must be larger than
# this.
STALL_SECONDS = 0.35
PULSE_SECONDS = 0.1


@attrs.frozen
class LogEntry:
    """One log entry: the process, time, event name and details."""

    who: str
    at: float
    what: str
    facts: dict

    def __getitem__(self, name: str):
        return self.facts[name]


class WorkerLog:
    """A process's log file. Writes are unbuffered, so they survive SIGKILL."""

    def __init__(self, directory: Path, who: str) -> None:
        self._who = who
        self._file = os.open(
            directory / f"{who}.notes", os.O_WRONLY | os.O_CREAT, 0o600
        )

    def note(self, what: str, **facts: object) -> None:
        line = json.dumps([self._who, time.monotonic(), what, facts])
        os.write(self._file, line.encode() + b"\n")


@attrs.frozen
class Stall:
    """An interval during which a process was suspended, by its own measurement."""

    begun: float
    over: float


class RunLog:
    """
    The merged logs of all workers.

    :param killed: the kill time of each killed process, whose log may stop
        mid-operation.
    """

    def __init__(self, notes: list[LogEntry], killed: dict[str, float]) -> None:
        self.notes = sorted(notes, key=lambda note: note.at)
        self.killed = killed

    @classmethod
    def read(cls, directory: Path, killed: dict[str, float]) -> RunLog:
        notes = []
        for path in directory.glob("*.notes"):
            for line in path.read_bytes().split(b"\n")[:-1]:
                notes.append(LogEntry(*json.loads(line)))
        return cls(notes, killed)

    def of(self, *kinds: str, **facts: object) -> Iterator[LogEntry]:
        """Yield the entries that have one of these event names and matching details."""
        for note in self.notes:
            if note.what in kinds and facts.items() <= note.facts.items():
                yield note

    def count(self, *kinds: str, **facts: object) -> int:
        return sum(1 for _ in self.of(*kinds, **facts))

    def holders(self) -> set[str]:
        """Return the processes that have logged the start of a hold but not its end."""
        open_holds: dict[tuple, str] = {}
        for note in self.of("held", "over"):
            hold = (note.who, note["of"], note["token"])
            if note.what == "held":
                open_holds[hold] = note.who
            else:
                open_holds.pop(hold, None)
        return set(open_holds.values())

    def end_of(self, who: str) -> float:
        """The time at which a process was killed, or wrote its last note."""
        last = max(note.at for note in self.notes if note.who == who)
        return self.killed.get(who, last)

    def stalls_of(self, who: str) -> list[Stall]:
        """
        Return the intervals during which a process was suspended.

        A resumed process handles overdue timers in arbitrary order, so a stall lasts
        until it has processed them all.
        """
        stalls: list[Stall] = []
        started: float | None = None
        for note in self.of("stalled", "awake"):
            if note.who == who and note.what == "stalled":
                started = note["since"] if started is None else started
            elif note.who == who and started is not None:
                stalls.append(Stall(started, note.at))
                started = None
        if started is not None:
            stalls.append(Stall(started, self.end_of(who)))
        return stalls

    def awake(self, who: str, started: float, over: float) -> float:
        """Return how many seconds of an interval a process was not suspended."""
        asleep = 0.0
        reached = started
        for stall in sorted(self.stalls_of(who), key=lambda item: item.begun):
            first, last = max(stall.begun, reached), min(stall.over, over)
            if last > first:
                asleep += last - first
                reached = last
        return max(0.0, over - started - asleep)

    def broken(self) -> list[str]:
        """Return a message for each role that failed with an unexpected exception."""
        return [f"{note.who}: {note.facts}" for note in self.of("broke")]
