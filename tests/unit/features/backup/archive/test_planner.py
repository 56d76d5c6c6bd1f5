"""The planner lists few timelines, and still finds the right one."""

import pytest

from kvd.errors import ArchiveError
from kvd.features.backup.archive.claims import DIRECTORY, ArchiveClaim
from kvd.features.backup.archive.planner import LATEST, RecoveryTarget, plan_restore
from tests.unit.features.backup.archive.planner_helpers import add_timeline, at
from tests.unit.features.backup.archive.replay_helpers import CLAIM, SECOND


@pytest.mark.parametrize(
    ("target", "number"),
    [
        (LATEST, 11),
        (RecoveryTarget("time_ns", 165 * SECOND), 5),
        (RecoveryTarget("revision", 165), 5),
        (RecoveryTarget("log_index", 165), 5),
    ],
)
def test_only_the_timelines_near_the_target_and_the_end_are_listed(
    store, target, number
):
    names = [
        add_timeline(store, [at(30 * n + it) for it in range(31)]) for n in range(12)
    ]
    listed, list_objects = set(), store.list_objects

    def record(directory, after="", limit=None):
        if not after and not limit:
            listed.add(directory)
        return list_objects(directory, after, limit)

    store.list_objects = record
    assert plan_restore(store, target).routes[0].timeline.name == names[number]
    assert listed == {DIRECTORY, *names[-2:], *names[number - 1 : number + 1]}


@pytest.mark.parametrize(
    "target",
    [LATEST, RecoveryTarget("time_ns", 40 * SECOND), RecoveryTarget("revision", 40)],
)
def test_timeline_that_outlasts_many_abandoned_ones_is_found(store, target):
    old = add_timeline(store, [at(it) for it in range(50)])
    for start in range(2, 30, 2):
        add_timeline(store, [at(start), at(start + 1)])
    assert plan_restore(store, target).routes[0].timeline.name == old


def test_furthest_of_several_timelines_that_outlast_the_newest_is_found(store):
    add_timeline(store, [at(it) for it in range(20)])
    furthest = add_timeline(store, [at(it) for it in range(1, 30)])
    for start in (2, 4, 6):
        add_timeline(store, [at(start), at(start + 1)])
    plan = plan_restore(store)
    assert [route.timeline.name for route in plan.routes] == [furthest]
    assert plan.highest.revision == 29


def test_start_of_an_idle_timeline_is_found_although_it_is_not_listed_first(store):
    spans = (
        range(50, 91),
        range(90, 131),
        range(130, 171),
        range(170, 211),
        range(210, 251),
    )
    names = [add_timeline(store, [at(it, index=1) for it in span]) for span in spans]
    (route,) = plan_restore(store, RecoveryTarget("time_ns", 95 * SECOND)).routes
    assert route.timeline.name == names[1]


@pytest.mark.parametrize("generation", ["0001", "0002"])
def test_segment_that_a_stranger_running_kvd_2_0_uploaded_is_ignored(store, generation):
    own = add_timeline(store, [at(1), at(2)])
    foreign = [at(it, claim=f"{generation}.00000007.b") for it in (8, 9)]
    add_timeline(store, foreign, cluster_id=2, has_base=False)
    assert [it.timeline.name for it in plan_restore(store).routes] == [own]


def test_revision_that_occurs_before_and_after_a_handover_is_ambiguous(store):
    add_timeline(store, [at(it) for it in range(1, 6)])
    handover = ArchiveClaim("0002.00000002.b", CLAIM.id, 2, 6000)
    store.put(DIRECTORY, handover.name, b"")
    positions = [at(it + 4, index=it, claim=handover.id) for it in range(3, 8)]
    new = add_timeline(store, positions, cluster_id=2)
    with pytest.raises(ArchiveError, match="different histories"):
        plan_restore(store, RecoveryTarget("revision", 4))
    assert [route.timeline.name for route in plan_restore(store).routes] == [new]


def test_revision_is_ambiguous_even_if_its_first_two_timelines_agree(store):
    for start in (1, 2):
        add_timeline(store, [at(it) for it in range(start, 6)])
    handover = ArchiveClaim("0002.00000002.b", CLAIM.id, 2, 6000)
    store.put(DIRECTORY, handover.name, b"")
    positions = [at(it + 4, index=it, claim=handover.id) for it in range(3, 8)]
    add_timeline(store, positions, cluster_id=2)
    with pytest.raises(ArchiveError, match="different histories"):
        plan_restore(store, RecoveryTarget("revision", 4))


def test_each_timeline_that_covers_a_time_is_a_route_and_the_newest_is_first(store):
    old, new = (add_timeline(store, [at(it) for it in range(n, 9)]) for n in (0, 4))
    routes = plan_restore(store, RecoveryTarget("time_ns", 7 * SECOND)).routes
    assert [route.timeline.name for route in routes] == [new, old]


def plan_across_failovers(store, seconds, target):
    """Plan a restore by time, from uploads that each follow a failover."""
    positions = [
        at(index)._replace(time_ns=second * SECOND, since_ns=0)
        for index, second in enumerate(seconds)
    ]
    add_timeline(store, positions)
    return plan_restore(store, RecoveryTarget("time_ns", target * SECOND))


@pytest.mark.parametrize(
    "seconds",
    [
        pytest.param((1000, 1010, 1020, 1030), id="in order"),
        pytest.param((1000, 1010, 1610, 1620), id="ten minutes"),
        pytest.param((1011, 1010, 1020, 1019), id="clocks differ by a second"),
    ],
)
def test_time_during_a_failover_is_restorable_if_the_clocks_agree(store, seconds):
    (route,) = plan_across_failovers(store, seconds, target=1015).routes
    assert route.stop.log_index == 2


@pytest.mark.parametrize(
    "seconds",
    [
        pytest.param((1000, 1010, 1611, 1620), id="over ten minutes"),
        pytest.param((1012, 1010, 1020, 1030), id="overlaps an earlier upload"),
        pytest.param((1000, 1010, 1020, 1018), id="overlaps a later upload"),
    ],
)
def test_time_during_a_failover_is_rejected_if_a_clock_may_be_wrong(store, seconds):
    with pytest.raises(ArchiveError, match="does not cover"):
        plan_across_failovers(store, seconds, target=1015)
