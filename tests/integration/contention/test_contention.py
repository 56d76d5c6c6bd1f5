"""
Checks the recipes' guarantees with contending processes under fault injection.

Set ``TEST_CONTENTION_SEED`` to repeat a run, and ``TEST_CONTENTION_SECONDS`` to extend
it. ``TEST_CONTENTION_OLD_PYTHON`` runs half of the workers with an earlier release.
"""

from collections import Counter

import pytest

from tests.integration.conftest import SUBJECT
from tests.integration.contention.checkers import (
    check_barriers,
    check_counter,
    check_double_barrier,
    check_mutual_exclusion,
    check_observers,
    check_pauses,
    check_queue,
)
from tests.integration.contention.drains import MARKER, check_drains
from tests.integration.contention.fault_injection import FAULTS, FaultInjectionRun
from tests.integration.contention.history_recorder import read_history, read_values
from tests.integration.contention.roles import (
    ATTEMPTS_MAX,
    MEETING,
    PAUSE_SECONDS,
    POISON,
    TTL,
)
from tests.integration.contention.settings import (
    HERE,
    REPRODUCE,
    SECONDS,
    SEED,
    all_logged,
)
from tests.support.servers import cluster, kill_all, start_all

pytestmark = pytest.mark.slow

RECIPE_ROLES = (
    "lock",
    "lead",
    "observe",
    "count",
    "count_by_name",
    "toggle_barrier",
    "wait_at_barriers",
    "put",
    "process_items",
    "use_double_barrier",
)
ROLES = (
    *(f"{HERE}.roles:{role}" for role in RECIPE_ROLES),
    f"{HERE}.drains:register_again_and_again",
    f"{HERE}.drains:toggle_drain",
)
WORKERS = 4


@pytest.fixture(scope="module")
def members(tmp_path_factory):
    options = {"enable-grpc-gateway": True}
    servers = cluster(SUBJECT, tmp_path_factory.mktemp("members"), 3, **options)
    try:
        start_all(servers)
        yield servers
    finally:
        kill_all(servers)


def has_enough_activity(record):
    """Return whether enough work was done to expose a violation."""
    return (
        all_logged(record, "held", "saw", "added", "blocked", "passed", "put", "worked")
        and record.count("held", of="lock") >= 12
        and record.count("held", of="election") >= 12
        and record.count("saw") >= 20
        and record.count("added", of="counter") >= 50
        and record.count("added", of="named") >= 50
        and record.count("passed") >= 30
        and record.count("done") >= 25
        and record.count("left") >= 6
        and record.count("undrained") >= 6
        and has_paused_an_item(record)
    )


def has_paused_an_item(record):
    """Return whether an item was released often enough to have been paused twice."""
    releases = Counter(note["text"] for note in record.of("releasing item"))
    return max(releases.values(), default=0) >= 3


def number_of(members, key):
    """Return a counter's final value."""
    return int(read_values(members, key)[""].split()[0])


class CheckedRun:
    """
    Runs all recipes under fault injection, and collects each checker's violations.
    """

    def __init__(self, members, directory):
        root = "/storm"
        self.storm = FaultInjectionRun(
            members,
            directory / "notes",
            seed=SEED,
            root=root,
            roles=[*ROLES],
            workers=WORKERS,
            seconds=SECONDS,
        )
        self.members, self.root = members, root
        self.record = record = self.storm.run(has_enough_activity, self.at_rest)
        self.history = history = read_history(members, root)
        counters = {
            name: check_counter(record, name, number_of(members, f"{root}/{name}"))
            for name in ("counter", "named")
        }
        self.problems = {
            "lock": check_mutual_exclusion(record, "lock", TTL),
            "election": check_mutual_exclusion(record, "election", TTL),
            "observers": check_observers(record, history, f"{root}/election"),
            "barriers": check_barriers(record),
            "meetings": check_double_barrier(record, MEETING),
            "queue": check_queue(
                record, history, f"{root}/queue", self.failed(), ATTEMPTS_MAX
            ),
            "pauses": check_pauses(record, history, PAUSE_SECONDS),
            "drains": check_drains(history, root),
            **counters,
        }

    def failed(self):
        """Return the dead-lettered queue items with their attempt counts."""
        failed = read_values(self.members, f"{self.root}/queue/failed/")
        values = [value.split() for value in failed.values()]
        return {value[-1]: int(value[0]) for value in values}

    def at_rest(self, record):
        """True if all processes have stopped and all work is done."""
        if not all_logged(record, "gate left open", "went home", "stopped putting"):
            return False
        instances = read_values(self.members, f"{self.root}/services/web/").values()
        are_listed = len(instances) == WORKERS and MARKER not in instances
        return are_listed and not read_values(self.members, f"{self.root}/queue/items/")


CHECKERS = (
    "lock",
    "election",
    "observers",
    "barriers",
    "meetings",
    "queue",
    "pauses",
    "drains",
    "counter",
    "named",
)


@pytest.fixture(scope="module")
def checked_run(members, tmp_path_factory):
    """The checked result of one fault-injection run."""
    print(REPRODUCE)
    directory = tmp_path_factory.mktemp("storm")
    checked = CheckedRun(members, directory)
    if SECONDS >= 12:
        assert set(FAULTS) <= set(checked.storm.faults), f"no storm; {REPRODUCE}"
    return checked


@pytest.mark.parametrize("checker", CHECKERS)
def test_locks_queues_and_other_recipes_keep_their_guarantees_under_faults(
    checked_run, checker
):
    """Each checker verifies one recipe, for example that a lock has a single holder."""
    problems = checked_run.problems[checker]
    assert not problems, "\n".join([*problems[:10], REPRODUCE])


def test_idempotent_counter_add_has_a_known_outcome_unless_its_process_is_killed(
    checked_run,
):
    record = checked_run.record
    unsure = record.count("adding", of="named") - record.count("added", of="named")
    # Each process may have been killed or stopped during one addition.
    assert unsure <= record.count("begun"), REPRODUCE


def test_queue_item_that_always_fails_is_moved_to_the_dead_letter_queue(checked_run):
    put = {note["text"] for note in checked_run.record.of("put")}
    poison = {text for text in put if text.endswith(POISON)}
    assert poison <= set(checked_run.failed()), REPRODUCE


def test_queue_item_that_keeps_failing_is_paused(checked_run):
    assert any(it.value.startswith("paused") for it in checked_run.history), REPRODUCE
