"""Builds worker logs for the tests of the checkers."""

from tests.integration.contention.record import LogEntry, RunLog


class LogBuilder:
    """Builds a worker log by hand."""

    def __init__(self):
        self.notes = []
        self.killed = {}

    def note(self, who, at, what, **facts):
        self.notes.append(LogEntry(who, at, what, facts))

    def hold(
        self,
        who,
        token,
        started,
        over,
        *,
        of="lock",
        why="released by this client",
        **facts,
    ):
        self.note(who, started, "held", of=of, token=token, **facts)
        if over is not None:
            self.note(who, over, "over", of=of, token=token, why=why)

    def stall(self, who, started, over):
        self.note(who, over - 0.1, "stalled", since=started)
        self.note(who, over, "awake")

    def kill(self, who, at):
        self.killed[who] = at

    @property
    def record(self):
        return RunLog(self.notes, self.killed)
