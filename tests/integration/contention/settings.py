"""The duration and seed of the contention tests."""

import os
import random

SECONDS = float(os.environ.get("TEST_CONTENTION_SECONDS", "12"))
SEED = int(os.environ.get("TEST_CONTENTION_SEED", random.randrange(1 << 32)))
REPRODUCE = f"TEST_CONTENTION_SEED={SEED} TEST_CONTENTION_SECONDS={SECONDS:g}"
HERE = "tests.integration.contention"


def all_logged(record, *marks):
    """Return whether every surviving process has logged each of these events."""
    alive = {note.who for note in record.of("begun")} - set(record.killed)
    return all(alive <= {note.who for note in record.of(mark)} for mark in marks)
