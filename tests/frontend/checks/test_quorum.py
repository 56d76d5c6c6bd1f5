"""Findings about the cluster, from figures of its members."""

from __future__ import annotations

import pytest

from kvd.frontend.checks.findings import Level
from kvd.frontend.checks.quorum import LAG_ENTRIES_MAX, check_quorum
from tests.cli.kvctl.observations import (
    healthy_observation,
    make_member,
    unreachable_observation,
)

LEADER = healthy_observation("m1", state="leader")


def levels(*looks):
    return {(each.about, each.level) for each in check_quorum(looks)}


def told(*looks):
    return {
        each.about: each.seen
        for each in check_quorum(looks)
        if each.level is not Level.OK
    }


def bad(*looks):
    return {each.about for each in check_quorum(looks) if each.level is Level.PROBLEM}


def test_three_members_that_are_well_have_nothing_to_be_done():
    findings = list(
        check_quorum([LEADER, healthy_observation("m2"), healthy_observation("m3")])
    )
    assert {each.level for each in findings} == {Level.OK}
    assert {each.seen for each in findings} == {
        "3 of 3 voting members are healthy",
        "m1 is the leader in term 3",
        "members report etcd version 3.4.23",
    }


def test_a_missing_member_is_a_warning_that_counts_what_is_left():
    found = told(
        LEADER, healthy_observation("m2"), unreachable_observation("m3", "refused")
    )
    assert "another failure would lose the quorum" in found["quorum"]
    assert found["members"] == "m3 is unreachable: refused"
    five = told(
        LEADER,
        healthy_observation("m2"),
        healthy_observation("m3"),
        healthy_observation("m4"),
        unreachable_observation("m5"),
    )
    assert "1 more can fail" in five["quorum"]
    assert not bad(LEADER, healthy_observation("m2"), unreachable_observation("m3"))


def test_a_lost_majority_is_a_problem_with_its_numbers():
    found = told(LEADER, unreachable_observation("m2"), unreachable_observation("m3"))
    assert found["quorum"] == ("1 of 3 voting members are healthy; a quorum needs 2")
    assert "quorum" in bad(
        LEADER, unreachable_observation("m2"), unreachable_observation("m3")
    )


def test_a_member_that_is_not_healthy_does_not_count():
    sick = healthy_observation("m3", healthy=False, leader="")
    assert told(LEADER, healthy_observation("m2"), sick)["members"] == (
        "m3 reports that it is unhealthy and has no leader"
    )
    assert bad(LEADER, healthy_observation("m2"), sick) == {"members"}


def test_a_v3_store_without_room_is_told_once_and_costs_no_votes():
    looks = [
        LEADER,
        *(healthy_observation(name, store_is_full=True) for name in ("m2", "m3")),
    ]
    assert bad(*looks) == {"space"}
    assert told(*looks) == {
        "space": "the v3 API rejects puts: the store has reached quota-backend-bytes"
    }


@pytest.mark.parametrize(
    ("v2", "v3", "said"),
    [
        (0, 0, ""),
        (1, 1, ""),
        (None, 1, ""),  # enable-v2 is false
        (
            1,
            0,
            (
                "only the v2 API has authentication enabled, so only its root user can "
                "write through the v3 API"
            ),
        ),
        (
            0,
            1,
            (
                "only the v3 API has authentication enabled, so only its root user can "
                "write through the v2 API"
            ),
        ),
    ],
)
def test_an_api_without_users_beside_one_with_users_is_told_once(v2, v3, said):
    metrics = {
        f"kvd_authentication{{api={api}}}": on
        for api, on in (("v2", v2), ("v3", v3))
        if on is not None
    }
    looks = [healthy_observation(name, metrics=metrics) for name in ("m1", "m2", "m3")]
    found = [each.seen for each in check_quorum(looks) if each.about == "users"]
    assert found == ([said] if said else [])


def test_one_that_was_never_started_counts_for_the_quorum():
    unstarted = unreachable_observation(member=make_member("", member_id="beef"))
    found = told(LEADER, unstarted)
    assert "beef was added and has never been started" in found["members"]
    assert "quorum" in bad(LEADER, unstarted)


def test_a_learner_has_no_vote():
    learner = healthy_observation("m4", metrics={"etcd_server_is_learner": 1})
    assert (
        told(LEADER, healthy_observation("m2"), healthy_observation("m3"), learner)
        == {}
    )


def test_a_learner_that_is_down_has_no_vote_either():
    three = (LEADER, healthy_observation("m2"), healthy_observation("m3"))
    down = unreachable_observation(member=make_member("m4", learner=True))
    assert told(*three, down) == {"members": "m4 is unreachable: connection refused"}
    unstarted = unreachable_observation(
        member=make_member("", member_id="beef", learner=True)
    )
    assert told(*three, unstarted) == {
        "members": "beef was added and has never been started (http://10.0.0.1:2)"
    }


def test_of_a_member_that_may_be_a_learner_nothing_false_is_told():
    three = (LEADER, healthy_observation("m2"), healthy_observation("m3"))
    unstarted = unreachable_observation(
        member=make_member("", member_id="beef", learner=None)
    )
    assert told(*three, unstarted) == {
        "quorum": (
            "3 of 4 members are healthy; another failure would lose the quorum, "
            "assuming none is a learner"
        ),
        "members": "beef was added and has never been started (http://10.0.0.1:2)",
    }


@pytest.mark.parametrize(
    ("size", "about"), [(1, "the cluster has 1 voting"), (2, "2 voting"), (4, "4")]
)
def test_sizes_that_survive_less_than_they_might_are_told(size, about):
    looks = [
        LEADER,
        *(healthy_observation(f"m{number}") for number in range(2, size + 1)),
    ]
    assert told(*looks)["size"].startswith(about)
    assert not bad(*looks)


def test_without_a_leader_there_is_a_problem():
    lost = [
        healthy_observation(f"m{number}", leader="", healthy=True)
        for number in (1, 2, 3)
    ]
    assert bad(*lost) == {"leader"}


def test_different_leaders_are_told_by_name():
    found = told(
        LEADER, healthy_observation("m2"), healthy_observation("m3", leader="")
    )
    assert found["leader"] == (
        "members disagree about the leader (m1: m1, m2: m1, m3: none)"
    )
    assert not bad(
        LEADER, healthy_observation("m2"), healthy_observation("m3", leader="")
    )


def test_a_leader_that_is_not_in_the_list_is_told_by_its_id():
    found = list(
        check_quorum(
            [
                healthy_observation("m1", leader="ff"),
                healthy_observation("m2", leader="ff"),
            ]
        )
    )
    assert "ff is the leader in term 3" in {each.seen for each in found}


def test_endpoints_of_two_clusters_are_a_problem():
    assert "cluster" in bad(
        LEADER, healthy_observation("m2"), healthy_observation("m3", cluster_id="other")
    )


def test_different_versions_are_told():
    mixed = told(
        LEADER, healthy_observation("m2", version="3.3.0"), healthy_observation("m3")
    )
    assert mixed["version"] == "members run different versions: 3.3.0 and 3.4.23"
    own = told(
        healthy_observation("m1", own_version="0.1"),
        healthy_observation("m2", own_version="0.2"),
        healthy_observation("m3"),
    )
    assert own["version"] == "members run different versions: kvd 0.1 and 0.2"


def test_a_follower_far_behind_is_told():
    leader = healthy_observation(
        "m1", state="leader", lags={"am2": LAG_ENTRIES_MAX + 1, "am3": 5}
    )
    assert told(leader, healthy_observation("m2"), healthy_observation("m3"))[
        "members"
    ] == (f"m2 is {LAG_ENTRIES_MAX + 1} log entries behind")


def test_a_full_disk_is_a_problem_and_a_fuller_one_a_warning():
    full = healthy_observation("m2", metrics={"kvd_out_of_space": 1})
    assert bad(LEADER, full, healthy_observation("m3")) == {"space"}
    behind = healthy_observation("m2", metrics={"kvd_snapshot_lacks_room": 1})
    assert (
        "lacks the disk space for a snapshot"
        in told(LEADER, behind, healthy_observation("m3"))["space"]
    )
    assert bad(LEADER, behind, healthy_observation("m3")) == {"space"}
    fuller = healthy_observation(
        "m2", metrics={"kvd_disk_free_bytes": 2e8, "kvd_disk_floor_bytes": 6e7}
    )
    assert (
        "190.7 MiB of free" in told(LEADER, fuller, healthy_observation("m3"))["space"]
    )
    assert not bad(LEADER, fuller, healthy_observation("m3"))


def test_what_a_member_does_not_tell_is_said():
    partly = healthy_observation("m2", trouble="http://m2/metrics: status 404")
    assert (
        "incomplete status"
        in told(LEADER, partly, healthy_observation("m3"))["members"]
    )


def test_without_any_member_it_still_reports_what_is_known():
    assert "quorum" in bad(
        unreachable_observation("m1"),
        unreachable_observation("m2"),
        unreachable_observation("m3"),
    )
    assert ("leader", Level.OK) not in levels(unreachable_observation("m1"))


def differs(*others):
    return {f"kvd_state_differs{{To=a{name}}}": 1 for name in others}


def test_a_member_with_another_state_than_the_majority_is_named():
    """Also after it has stopped, and while it says that all others are wrong."""
    accusers = [
        healthy_observation("m1", metrics=differs("m3")),
        healthy_observation("m2", metrics=differs("m3")),
    ]
    for odd in (
        unreachable_observation("m3"),
        healthy_observation("m3", metrics=differs("m1", "m2")),
    ):
        assert told(*accusers, odd)["state"] == (
            "the data of m3 has diverged from the majority"
        )
        assert "state" in bad(*accusers, odd)


def test_without_a_majority_the_members_that_differ_are_named():
    one, two = (
        healthy_observation("m1", metrics=differs("m2")),
        healthy_observation("m2", metrics=differs("m1")),
    )
    assert "(m1, m2), and no majority agrees on which" in told(one, two)["state"]
