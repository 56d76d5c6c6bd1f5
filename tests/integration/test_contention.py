"""
Checks the recipes' guarantees with contending processes under fault injection.

Set ``KVD_CONTENTION_SEED`` to repeat a run, and ``KVD_CONTENTION_SECONDS`` to lengthen
it.
"""

from __future__ import annotations

import json
import os
import random

import pytest

from tests.integration.conftest import SUBJECT
from tests.integration.contention.chronicle import Chronicle
from tests.integration.contention.judges import (
    judge_barriers,
    judge_counter,
    judge_meetings,
    judge_observers,
    judge_queue,
    judge_turns,
)
from tests.integration.contention.roles import ATTEMPTS_MAX, MEETING, POISON, TTL
from tests.integration.contention.storm import FAULTS, Storm
from tests.polling import until
from tests.servers import Implementation, cluster, kill_all, start_all

pytestmark = pytest.mark.slow

SECONDS = float(os.environ.get("KVD_CONTENTION_SECONDS", "12"))
SEED = int(os.environ.get("KVD_CONTENTION_SEED", random.randrange(1 << 32)))
AGAIN = f"KVD_CONTENTION_SEED={SEED} KVD_CONTENTION_SECONDS={SECONDS:g}"
HERE = "tests.integration.contention"
ROLES = (
    "lock",
    "lead",
    "observe",
    "count",
    "count_by_name",
    "gate",
    "go",
    "put",
    "take",
    "meet",
)
WORKERS = 4


@pytest.fixture(scope="module")
def members(tmp_path_factory):
    # The checkers need the full event history. etcd always keeps 1000 events.
    options = {"event-history": 1_000_000} if SUBJECT is Implementation.KVD else {}
    servers = cluster(SUBJECT, tmp_path_factory.mktemp("members"), 3, **options)
    try:
        start_all(servers)
        yield servers
    finally:
        kill_all(servers)


def everybody(record, *marks):
    """Return whether every surviving process has logged each of these events."""
    alive = {note.who for note in record.of("begun")} - set(record.killed)
    return all(alive <= {note.who for note in record.of(mark)} for mark in marks)


def enough(record):
    """Return whether enough work was done to expose a violation."""
    return (
        everybody(record, "held", "saw", "added", "blocked", "passed", "put", "worked")
        and record.count("held", of="lock") >= 12
        and record.count("held", of="election") >= 12
        and record.count("saw") >= 20
        and record.count("added", of="counter") >= 50
        and record.count("added", of="named") >= 50
        and record.count("passed") >= 30
        and record.count("done") >= 25
        and record.count("left") >= 6
    )


def node_of(members, key):
    """Read a node with a quorum read, retrying while members are unavailable."""

    def read():
        for member in members:
            status, _, body = member.ask(f"/v2/keys{key}?quorum=true")
            if status in (200, 404):
                return json.loads(body)
        return None

    return until(read, f"{key} is not known; {AGAIN}").get("node", {})


def listed(members, directory):
    return node_of(members, directory).get("nodes", [])


def number_of(members, name):
    """Return a counter's final value."""
    return int(node_of(members, name)["value"].split()[0])


class Judgement:
    """
    Runs all recipes under fault injection, and collects each checker's violations.
    """

    def __init__(self, members, folder):
        root = "/storm"
        self.storm = Storm(
            members,
            folder / "notes",
            seed=SEED,
            root=root,
            roles=[f"{HERE}.roles:{each}" for each in ROLES],
            workers=WORKERS,
            seconds=SECONDS,
        )
        self.members, self.root = members, root
        chronicle = Chronicle(members, root, SEED)
        chronicle.start()
        try:
            self.record = record = self.storm.run(enough, self.at_rest)
            history = chronicle.finish()
        finally:
            chronicle.stop()
        counters = {
            name: judge_counter(record, name, number_of(members, f"{root}/{name}"))
            for name in ("counter", "named")
        }
        self.problems = {
            "lock": judge_turns(record, "lock", TTL),
            "election": judge_turns(record, "election", TTL),
            "observers": judge_observers(record, history, f"{root}/election"),
            "barriers": judge_barriers(record),
            "meetings": judge_meetings(record, MEETING),
            "queue": judge_queue(
                record, history, f"{root}/queue", self.failed(), ATTEMPTS_MAX
            ),
            **counters,
        }

    def failed(self):
        """Return the dead-lettered queue items with their attempt counts."""
        nodes = listed(self.members, f"{self.root}/queue/failed")
        values = [node["value"].split() for node in nodes]
        return {value[-1]: int(value[0]) for value in values}

    def at_rest(self, record):
        """True if all processes have stopped and all work is done."""
        return everybody(
            record, "gate left open", "went home", "stopped putting"
        ) and not listed(self.members, f"{self.root}/queue/items")


JUDGES = (
    "lock",
    "election",
    "observers",
    "barriers",
    "meetings",
    "queue",
    "counter",
    "named",
)


@pytest.fixture(scope="module")
def stormy(members, tmp_path_factory):
    """The checked result of one fault-injection run."""
    print(AGAIN)
    folder = tmp_path_factory.mktemp("storm")
    judgement = Judgement(members, folder)
    if SECONDS >= 12:
        assert set(FAULTS) <= set(judgement.storm.faults), f"no storm; {AGAIN}"
    return judgement


@pytest.mark.parametrize("judge", JUDGES)
def test_recipes_keep_their_guarantees_under_faults(stormy, judge):
    """Each checker verifies one recipe, for example that a lock has a single holder."""
    problems = stormy.problems[judge]
    assert not problems, "\n".join([*problems[:10], AGAIN])


def test_named_additions_are_acknowledged_unless_process_is_killed(stormy):
    record = stormy.record
    unsure = record.count("adding", of="named") - record.count("added", of="named")
    # Each process may have been killed or stopped during one addition.
    assert unsure <= record.count("begun"), AGAIN


def test_poison_queue_items_are_dead_lettered(stormy):
    put = {note["text"] for note in stormy.record.of("put")}
    poison = {text for text in put if text.endswith(POISON)}
    assert poison <= set(stormy.failed()), AGAIN
