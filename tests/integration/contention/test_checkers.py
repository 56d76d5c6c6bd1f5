"""Tests that the contention checkers accept valid logs and detect violations."""

import pytest

from tests.integration.contention.checker_helpers import LogBuilder
from tests.integration.contention.checkers import (
    check_barriers,
    check_counter,
    check_double_barrier,
    check_mutual_exclusion,
    check_observers,
    check_pauses,
    check_queue,
    check_read_write_lock,
    check_semaphore,
    leaders,
)
from tests.integration.contention.drains import MARKER, check_drains
from tests.integration.contention.history_recorder import HistoryEvent
from tests.integration.contention.record import LogEntry, RunLog

TTL = 3


@pytest.fixture
def builder():
    return LogBuilder()


def lock_violations(builder):
    return check_mutual_exclusion(builder.record, "lock", TTL)


def test_checker_accepts_lock_holders_that_do_not_overlap(builder):
    builder.hold("a", 5, 1.0, 2.0)
    builder.hold("b", 7, 2.0, 3.0, why="the TTL could not be renewed in time")
    builder.hold("c", 9, 3.5, None)
    builder.kill("c", 4.0)
    builder.hold("a", 11, 4.0, 5.0)
    builder.hold("b", 6, 1.5, 2.5, of="another")
    assert lock_violations(builder) == []


def test_overlapping_lock_holders_are_detected(builder):
    builder.hold("a", 5, 1.0, 2.0)
    builder.hold("b", 7, 1.9, 3.0)
    assert "held it while" in lock_violations(builder)[0]


def test_checker_detects_a_lock_acquired_before_its_previous_holder_was_killed(builder):
    builder.hold("a", 5, 1.0, None)
    builder.kill("a", 2.0)
    builder.hold("b", 7, 1.9, 3.0)
    assert "held it while" in lock_violations(builder)[0]


def test_decreasing_fencing_token_is_detected(builder):
    builder.hold("a", 7, 1.0, 2.0)
    builder.hold("b", 5, 3.0, 4.0)
    assert "held it while" in lock_violations(builder)[0]


def test_duplicate_fencing_token_is_detected(builder):
    builder.hold("a", 5, 1.0, 2.0)
    builder.hold("b", 5, 3.0, 4.0)
    assert "one token" in lock_violations(builder)[0]


def test_checker_accepts_a_lock_overlap_if_the_first_holder_was_paused_past_its_ttl(
    builder,
):
    builder.hold("a", 5, 1.0, 9.0, why="the TTL could not be renewed in time")
    builder.stall("a", 2.0, 9.0)
    builder.hold("b", 7, 6.0, 8.0)
    builder.hold("c", 8, 8.5, 9.5)
    assert lock_violations(builder) == []


def test_checker_accepts_a_lock_overlap_with_a_paused_holder_that_is_then_killed(
    builder,
):
    builder.hold("a", 5, 1.0, None)
    builder.note("a", 5.0, "stalled", since=2.0)
    builder.kill("a", 5.1)
    builder.hold("b", 7, 4.5, 8.0)
    assert lock_violations(builder) == []


def test_checker_detects_a_resumed_process_that_keeps_using_a_lost_lock(builder):
    builder.hold("a", 5, 1.0, 9.5, why="the TTL could not be renewed in time")
    builder.stall("a", 2.0, 9.0)
    builder.hold("b", 7, 6.0, 8.0)
    assert "held it while" in lock_violations(builder)[0]


def test_checker_detects_a_holder_unaware_of_lock_loss_after_a_long_suspension(builder):
    builder.hold("a", 5, 1.0, 7.0)
    builder.stall("a", 1.5, 6.0)
    assert "did not notice" in lock_violations(builder)[0]


def test_checker_detects_a_lock_that_is_never_released(builder):
    builder.hold("a", 5, 1.0, None)
    assert "never ended" in lock_violations(builder)[0]


def event(index, action, name, created=None):
    return HistoryEvent(index, f"/e/{name}", "v", created or index, action != "create")


HISTORY = [
    event(3, "create", "3"),
    event(4, "create", "4"),
    event(5, "create", "sub/5"),
    event(6, "delete", "3", 3),
    event(7, "expire", "4", 4),
    event(8, "create", "8"),
]


def test_checker_derives_the_sequence_of_leaders_from_the_election_key_history():
    assert leaders(HISTORY, "/e") == [0, 3, 4, 0, 8]


@pytest.mark.parametrize("seen", [[], [0], [0, 3, 4, 0, 8], [4, 0], [8]])
def test_checker_accepts_an_election_observer_that_sees_consecutive_leaders(
    builder, seen
):
    for at, token in enumerate(seen):
        builder.note("a", at, "saw", token=token, name="b")
    assert check_observers(builder.record, HISTORY, "/e") == []


@pytest.mark.parametrize("seen", [[3, 8], [4, 3], [3, 3], [0, 3, 4, 8], [5]])
def test_observer_that_misses_a_leader_is_detected(builder, seen):
    for at, token in enumerate(seen):
        builder.note("a", at, "saw", token=token, name="b")
    assert check_observers(builder.record, HISTORY, "/e")


def test_observer_with_wrong_leader_name_is_detected(builder):
    builder.hold("a", 3, 1.0, 2.0, of="election")
    builder.note("b", 1.5, "saw", token=3, name="a")
    assert check_observers(builder.record, HISTORY, "/e") == []
    builder.note("c", 1.5, "saw", token=3, name="b")
    assert "a had 3" in check_observers(builder.record, HISTORY, "/e")[0]


def add(builder, who, started, over=None, number=None, what="added"):
    builder.note(who, started, "adding", of="c")
    if over is not None:
        facts = {} if number is None else {"number": number}
        builder.note(who, over, what, of="c", **facts)


@pytest.mark.parametrize("final", [2, 3])
def test_checker_accepts_either_result_for_an_increment_with_unknown_outcome(
    builder, final
):
    add(builder, "a", 1, 2, 1)
    add(builder, "b", 1, 3, 2)
    add(builder, "c", 1, 2, what="who knows")
    add(builder, "d", 1, 2, what="not added")
    assert check_counter(builder.record, "c", final) == []


@pytest.mark.parametrize("final", [1, 4])
def test_lost_or_duplicated_counter_increment_is_detected(builder, final):
    add(builder, "a", 1, 2)
    add(builder, "b", 1, 3)
    add(builder, "c", 1, 2, what="who knows")
    assert "additions" in check_counter(builder.record, "c", final)[0]


def test_duplicate_counter_value_is_detected(builder):
    add(builder, "a", 1, 2, 1)
    add(builder, "b", 1, 3, 1)
    assert "1 for b and a" in check_counter(builder.record, "c", 2)[0]


def test_non_increasing_counter_value_is_detected(builder):
    add(builder, "a", 1, 2, 2)
    add(builder, "b", 3, 4, 1)
    assert "1 for b after 2" in check_counter(builder.record, "c", 2)[0]


def pass_gates(builder, *notes):
    for at, (who, what) in enumerate(notes):
        builder.note(who, at, what, gate="g")


@pytest.mark.parametrize(
    "notes",
    [
        # Waiting may succeed before a block is confirmed or after a release starts.
        ["a waiting", "g blocking", "a passed"],
        ["a waiting", "g blocked", "a passed"],
        ["g blocked", "g releasing", "a waiting", "a passed"],
        ["g blocked", "a waiting", "g releasing", "a passed"],
        ["g blocked", "a waiting", "g releasing", "g blocked", "a passed"],
    ],
)
def test_checker_accepts_passing_a_barrier_after_it_was_released(builder, notes):
    pass_gates(builder, *(note.split() for note in notes))
    assert check_barriers(builder.record) == []


@pytest.mark.parametrize(
    "notes",
    [
        ["g blocked", "a waiting", "a passed"],
        ["g releasing", "g blocked", "a waiting", "a passed", "g releasing"],
    ],
)
def test_checker_detects_passing_a_barrier_before_it_was_released(builder, notes):
    pass_gates(builder, *(note.split() for note in notes))
    assert "it is blocked" in check_barriers(builder.record)[0]


def test_process_that_never_passes_a_barrier_is_detected_unless_it_was_killed(builder):
    pass_gates(builder, ("a", "waiting"), ("b", "waiting"))
    builder.kill("b", 5)
    assert check_barriers(builder.record) == ["a never passed g"]


class QueueLogBuilder(LogBuilder):
    """The log of a queue with two completed items, one of which took two attempts."""

    def __init__(self):
        super().__init__()
        self.failed = {}
        self.history = [
            self.happened(1, "create", "items/1", "0 0 m a"),
            self.happened(2, "create", "items/2", "0 0 m b"),
            self.happened(3, "create", "claims/1"),
            self.happened(4, "create", "claims/2"),
            self.happened(5, "expire", "claims/1"),
            self.happened(6, "create", "claims/1"),
            self.happened(7, "delete", "items/1"),
            self.happened(8, "delete", "items/2"),
        ]
        for text in "ab":
            self.note("p", 0.0, "putting", text=text)
            self.note("p", 0.1, "put", text=text)
        self.try_item("w", "a", 3, 1.0, 2.0, attempts=1)
        self.kill("w", 2.0)
        self.try_item("v", "a", 6, 3.0, 4.0, attempts=2)
        self.note("v", 3.5, "worked", text="a")
        self.note("v", 4.1, "done", text="a")
        self.try_item("x", "b", 4, 1.5, 2.5, attempts=1)
        self.note("x", 2.0, "worked", text="b")

    def happened(self, index, action, name, value="c"):
        is_removed = action != "create"
        return HistoryEvent(
            index, f"/q/{name}", value, 0 if is_removed else index, is_removed
        )

    def try_item(self, who, text, token, started, over, *, attempts):
        self.hold(who, token, started, over, of=f"item {text}", attempts=attempts)

    def forget(self, what, text):
        self.notes = [
            note
            for note in self.notes
            if (note.what, note.facts.get("text")) != (what, text)
        ]

    def violations(self):
        return check_queue(self.record, self.history, "/q", self.failed, 3)


def test_checker_accepts_a_queue_whose_items_were_all_completed():
    assert QueueLogBuilder().violations() == []


def test_checker_accepts_an_uncompleted_queue_item_that_was_dead_lettered():
    builder = QueueLogBuilder()
    builder.forget("worked", "b")
    builder.failed["b"] = 3
    assert builder.violations() == []


@pytest.mark.parametrize(
    ("breach", "output"),
    [
        (lambda builder: builder.forget("worked", "a"), "never done"),
        (lambda builder: builder.forget("worked", "a"), "nobody worked on it"),
        (lambda builder: builder.forget("putting", "b"), "never put"),
        (
            lambda builder: builder.try_item("y", "a", 9, 3.9, 5.0, attempts=3),
            "held it while",
        ),
        (
            lambda builder: builder.try_item("y", "a", 9, 5.0, 6.0, attempts=3),
            "came again",
        ),
        (
            lambda builder: builder.try_item("y", "b", 9, 5.0, 6.0, attempts=1),
            "was tried",
        ),
        (lambda builder: builder.history.pop(2), "order"),
        (
            lambda builder: builder.try_item("y", "b", 9, 5.0, 6.0, attempts=4),
            "was tried",
        ),
        (lambda builder: builder.failed.update(b=2), "set aside after 2"),
    ],
)
def test_violations_of_the_queue_guarantees_are_detected(breach, output):
    builder = QueueLogBuilder()
    breach(builder)
    assert any(output in problem for problem in builder.violations())


@pytest.mark.parametrize(("taken_at", "count"), [(3.5, 1), (4.5, 0)])
def test_item_that_is_taken_during_its_pause_is_detected(builder, taken_at, count):
    builder.note("a", 2.0, "releasing item", text="x", token=5)
    builder.hold("b", 9, taken_at, None, of="item x")
    history = [HistoryEvent(6, "/q/claims/1", "paused for 2 s", 5, False)]
    assert len(check_pauses(builder.record, history, 2)) == count


@pytest.mark.parametrize(
    ("changes", "count"),
    [
        ([("web/a", ""), ("undrains/a", "")], 0),
        ([("web/a", "")], 1),
        ([("web/a", "instance")], 1),
    ],
)
def test_marker_that_is_replaced_without_an_undrain_is_detected(changes, count):
    history = [HistoryEvent(1, "/web/a", MARKER, 1, False)]
    history += [HistoryEvent(2, f"/{key}", it, 1, not it) for key, it in changes]
    assert len(check_drains(history, "")) == count


def meet(
    builder,
    who,
    came,
    started,
    over,
    left=None,
    *,
    number=9,
    why="released by this client",
):
    token = 100 * number + ord(who)
    builder.note(who, came, "entering")
    builder.hold(who, token, started, over, of="meeting", why=why, round=number)
    if left is not None:
        builder.note(who, left, "left", round=number)


def add_valid_round(builder):
    meet(builder, "a", 1.0, 3.0, 5.0, 6.0)
    meet(builder, "b", 2.9, 3.5, 5.9, 6.1)


def double_barrier_violations(builder):
    return check_double_barrier(builder.record, 2)


def test_checker_accepts_processes_that_enter_and_leave_a_double_barrier_together(
    builder,
):
    add_valid_round(builder)
    meet(builder, "a", 7.0, 8.0, 9.0, 12.0, number=10)
    meet(builder, "c", 6.0, 8.0, None, number=10)
    builder.kill("c", 9.5)
    meet(builder, "d", 13.0, 14.0, 15.0, 19.0, number=11)
    meet(
        builder,
        "e",
        13.0,
        14.0,
        20.0,
        number=11,
        why="the TTL could not be renewed in time",
    )
    builder.stall("e", 14.5, 20.0)
    assert double_barrier_violations(builder) == []


def test_double_barrier_that_admits_too_many_processes_at_once_is_detected(builder):
    add_valid_round(builder)
    meet(builder, "c", 2.0, 3.0, 5.0)
    assert "3 met" in double_barrier_violations(builder)[0]


def test_entering_double_barrier_early_is_detected(builder):
    meet(builder, "a", 1.0, 3.0, 5.0)
    meet(builder, "b", 3.1, 3.5, 5.0)
    assert "went on before b" in double_barrier_violations(builder)[0]


def test_leaving_double_barrier_early_is_detected(builder):
    meet(builder, "a", 1.0, 3.0, 5.0, 5.5)
    meet(builder, "b", 2.0, 3.5, 5.9)
    assert "a left" in double_barrier_violations(builder)[0]


def test_partial_last_line_of_worker_log_is_ignored(tmp_path):
    (tmp_path / "w0.0.notes").write_text('["w0.0", 2.5, "begun", {}]\n["w0.0", 3')
    record = RunLog.read(tmp_path, {})
    assert record.notes == [LogEntry("w0.0", 2.5, "begun", {})]


def confirmed(*holds):
    """Build a log from ``(kind, start, end)`` tuples in arrival order."""
    log = LogBuilder()
    for token, (kind, *times) in enumerate(holds):
        for time in times:
            log.note(f"w{token}", time, "confirmed", of=kind, token=token, time=time)
    return log.record


@pytest.mark.parametrize(("start", "is_safe"), [(4, True), (2, False)])
def test_semaphore_checker_counts_simultaneous_holders(start, is_safe):
    record = confirmed(
        ("semaphore", 0, 9), ("semaphore", 1, 3), ("semaphore", start, 5)
    )
    assert (not check_semaphore(record, 2)) == is_safe


@pytest.mark.parametrize(
    ("first", "second", "is_safe"),
    [
        (("read_lock", 0, 2), ("read_lock", 1, 3), True),
        (("read_lock", 0, 1), ("write_lock", 2, 3), True),
        (("read_lock", 0, 2), ("write_lock", 1, 3), False),
        (("write_lock", 2, 3), ("read_lock", 0, 1), False),
    ],
)
def test_read_write_checker_finds_overlaps_and_starved_writers(first, second, is_safe):
    assert (not check_read_write_lock(confirmed(first, second))) == is_safe
