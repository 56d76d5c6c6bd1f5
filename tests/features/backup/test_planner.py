"""The planner lists few timelines, and still finds the right one."""

import pytest

from kvd.features.backup.claims import DIRECTORY
from kvd.features.backup.planner import LATEST, RecoveryTarget, plan_restore
from tests.features.backup.planner_helpers import add_timeline, at
from tests.features.backup.replay_helpers import SECOND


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
