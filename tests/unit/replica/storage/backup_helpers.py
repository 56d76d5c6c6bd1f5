"""Runs the steps of a backup to completion."""


def run(steps):
    """Run a generator to completion, and return its result and the lines it yielded."""
    lines = []
    while True:
        try:
            lines.append(next(steps))
        except StopIteration as end:
            return end.value, lines
