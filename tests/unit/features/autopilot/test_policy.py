"""The membership changes that autopilot's leader chooses."""

import attrs
import pytest

from kvd.features.autopilot.policy import MembershipPolicy
from kvd.store.membership.members import MemberRecord


def member(number, size=3, **fields):
    urls = (f"http://m{number}:2380",)
    return MemberRecord(number, f"m{number}", urls, (), cluster_size=size, **fields)


def policy(*members, silent=None, dead_seconds=100, election_seconds=1):
    return MembershipPolicy(
        members=members,
        silent_seconds=silent or {},
        election_seconds=election_seconds,
        dead_seconds=dead_seconds,
    )


def changes(policy, *applicants):
    return [
        (decision.change.kind.name, decision.change.member_id)
        for decision in policy.decisions(applicants)
        if decision.change is not None
    ]


THREE = [member(number) for number in (1, 2, 3)]


def test_target_cluster_size_is_the_largest_configured_on_any_responsive_member():
    members = [*THREE, member(4, 5, learner=True)]
    assert policy(*members).cluster_size == 5
    assert policy(*members, silent={4: 10}).cluster_size == 3


def test_autopilot_ignores_the_target_cluster_size_set_on_a_permanent_learner():
    assert (
        policy(*THREE, member(4, 5, learner=True, stays_learner=True)).cluster_size == 3
    )


@pytest.mark.parametrize("applicants", [[], [attrs.evolve(member(4), member_id=5)]])
def test_member_with_another_history_is_neither_replaced_nor_removed(applicants):
    dead = policy(*THREE, member(4, learner=True), silent={4: 100})
    assert ("REMOVE", 4) in changes(dead, *applicants)
    assert changes(attrs.evolve(dead, differing=frozenset({4})), *applicants) == []


def test_voter_with_the_highest_numbered_name_is_demoted_if_there_are_too_many():
    assert changes(policy(*THREE, member(10))) == [("ADD_LEARNER", 10)]


def test_no_surplus_voter_is_demoted_while_another_is_unresponsive():
    assert not changes(policy(*THREE, member(4), silent={1: 0}))


def test_unresponsive_voter_is_not_demoted_if_there_are_only_three_voters():
    assert not changes(policy(*THREE, silent={3: 1000}))


@pytest.mark.parametrize("learner", [False, True])
def test_autopilot_does_not_remove_a_dead_member_that_had_autopilot_disabled(learner):
    assert not changes(policy(*THREE, member(4, 0, learner=learner), silent={4: 1000}))


@pytest.mark.parametrize(
    ("dead_seconds", "expected"), [(50, [("REMOVE", 4)]), (51, []), (0, [])]
)
def test_unresponsive_learner_is_removed_after_the_dead_member_timeout(
    dead_seconds, expected
):
    members = [*THREE, member(4, learner=True)]
    assert (
        changes(policy(*members, silent={4: 50}, dead_seconds=dead_seconds)) == expected
    )


@pytest.mark.parametrize(("name", "host"), [("m3", "other"), ("other", "m3")])
def test_joining_member_replaces_an_unresponsive_member_with_the_same_name_or_url(
    name, host
):
    applicant = MemberRecord(9, name, (f"http://{host}:2380",), ())
    assert not changes(policy(*THREE, silent={3: 1.9}), applicant)
    assert changes(policy(*THREE, silent={3: 2}), applicant) == [("REMOVE", 3)]
    assert not changes(policy(*THREE, silent={2: 0, 3: 2}), applicant)


def test_spare_learner_is_promoted_only_once_a_voter_has_long_been_unresponsive():
    standby = member(4, learner=True)
    assert not policy(*THREE, standby, silent={3: 9}).should_promote(standby)
    assert policy(*THREE, standby, silent={3: 10}).should_promote(standby)


def test_wait_before_replacing_a_member_grows_with_the_election_timeout():
    applicant = MemberRecord(9, "m3", ("http://m3:2380",), ())
    assert not changes(policy(*THREE, silent={3: 9}, election_seconds=5), applicant)
    assert changes(policy(*THREE, silent={3: 10}, election_seconds=5), applicant)


@pytest.mark.parametrize(("name", "expected"), [("m3", []), ("m4", [("REMOVE", 4)])])
def test_read_replica_replaces_a_learner_but_never_a_voter(name, expected):
    urls = ("http://new:2380",)
    replica = MemberRecord(9, name, urls, (), learner=True, is_read_replica=True)
    members = [*THREE, member(4, learner=True)]
    assert changes(policy(*members, silent={3: 5, 4: 5}), replica) == expected


def test_one_of_five_voters_is_demoted_if_it_leaves_but_not_if_it_is_unreachable():
    four = [member(number, 5) for number in (1, 2, 3, 4)]
    assert not changes(policy(*four, member(5, 5), silent={5: 1000}))
    leaving = member(5, 5, is_stopping=True)
    assert changes(policy(*four, leaving)) == [("ADD_LEARNER", 5)]


def test_second_voter_is_promoted_only_if_a_third_can_follow():
    second, third = member(2, learner=True), member(3, learner=True)
    permanent = member(3, learner=True, stays_learner=True)
    assert policy(member(1), second, third).should_promote(second)
    assert not policy(member(1), second).should_promote(second)
    assert not policy(member(1), second, permanent).should_promote(second)
    assert not policy(member(1), second, third, silent={3: 0}).should_promote(second)
