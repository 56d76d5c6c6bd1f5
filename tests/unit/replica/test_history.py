"""A member's committed history, and how it tracks the peers whose history differs."""

from random import Random

import pytest
from twisted.internet.task import Clock
from twisted.logger import capturedLogs, formatEvent

from kvd.raft.core import Raft
from kvd.raft.messages import (
    Configuration,
    Entry,
    EntryKind,
    HardState,
    RaftConfig,
    SnapshotMeta,
)
from kvd.replica.apply.applier import Applier
from kvd.replica.history import (
    DIFFERENCES_MAX,
    LOG_INTERVAL_SECONDS,
    REMEMBERED_SECONDS,
    HistoryCheck,
    committed_history,
)
from kvd.store.membership.history import History, Mark
from kvd.store.membership.machine import ClusterMachine

OWN = History(0, 9, (Mark(4, b"a" * 8),))
OTHER = History(0, 9, (Mark(4, b"b" * 8),))


def parse_log(text):
    """Make entries: ``M`` is a new leader's mark, ``w`` a write, ``-`` an empty one."""
    entries, term = [], 1
    for index, letter in enumerate(text, 1):
        # Salvage gives a lost entry the term of the next one that it has found.
        term += letter == "L" or (letter == "M" and "L" not in text[index - 2 : index])
        kind = EntryKind.NORMAL if letter == "w" else EntryKind.NOOP
        data = b"" if letter in "-L" else index.to_bytes(8)
        entries.append(Entry(index, term, kind, data))
    return entries


def start_raft(entries, commit, snapshot=None):
    return Raft(
        RaftConfig(member_id=1),
        hard_state=HardState(99, 0, commit),
        snapshot=snapshot,
        entries=entries,
        randbelow=Random(0).randrange,
    )


@pytest.mark.parametrize("text", ["wMwwMM-wMww", "MwwLMwwM"], ids=["usual", "salvaged"])
def test_history_has_all_committed_marks_however_many_entries_are_applied(text):
    entries = parse_log(text)
    for commit in range(len(entries) + 1):
        raft, applier = start_raft(entries, commit), Applier([], ClusterMachine())
        indexes = [index for index in range(1, commit + 1) if text[index - 1] == "M"]
        expected = History(0, commit, tuple(Mark(i, i.to_bytes(8)) for i in indexes))
        assert committed_history(raft, applier) == expected
        for entry in entries[:commit]:
            applier.apply(entry)
            assert committed_history(raft, applier) == expected


def test_history_is_empty_until_the_snapshot_is_loaded():
    snapshot = SnapshotMeta(3, 2, Configuration(frozenset({1})))
    raft = start_raft(parse_log("wMwwMw")[3:], 6, snapshot)
    assert committed_history(raft, Applier([], ClusterMachine())) == History()


@pytest.fixture
def clock():
    return Clock()


@pytest.fixture
def check(clock):
    return HistoryCheck(
        clock=clock, member_id=1, own=lambda: OWN, name_of={1: "m1", 2: "m2"}.get
    )


@pytest.mark.parametrize("theirs", [None, History(), OWN])
def test_peer_with_the_same_or_an_unknown_history_is_accepted(check, theirs):
    assert check.compare(2, theirs) == ""
    assert check.differing_members() == {}


def test_difference_is_reported_until_the_peer_has_been_gone_for_a_while(check, clock):
    assert "between m1 (1) and m2 (2)" in check.compare(2, OTHER)
    assert "between m1 (1) and member a" in check.compare(10, OTHER)
    clock.advance(REMEMBERED_SECONDS - 1)
    assert check.differing_members() == {2: "m2", 10: "a"}
    check.compare(2, OTHER)
    clock.advance(1)
    assert check.differing_members() == {2: "m2"}


def test_lasting_difference_is_logged_once_a_minute(check, clock):
    with capturedLogs() as events:
        for _ in range(round(LOG_INTERVAL_SECONDS) + 1):
            check.compare(2, OTHER)
            clock.advance(1)
    first, _ = map(formatEvent, events)
    assert "keep all data directories" in first
    assert "Disk snapshots" in first


def test_number_of_reported_differences_is_limited(check):
    for member_id in range(2, DIFFERENCES_MAX + 3):
        check.compare(member_id, OTHER)
    assert sorted(check.differing_members()) == [*range(3, DIFFERENCES_MAX + 3)]
