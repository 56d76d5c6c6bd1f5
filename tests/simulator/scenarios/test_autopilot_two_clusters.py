"""Of the clusters behind one list of peers, only the one that came first is ready."""

import errno
import functools

import pytest
from twisted.logger import capturedLogs, formatEvent

from kvd.base.atomic_file import replace_file
from kvd.errors import PeerError
from kvd.features.autopilot import autopilot, cluster_check, survey
from kvd.features.autopilot.cluster_check import RECHECK_SECONDS
from kvd.frontend.admin.status import readiness_problems
from kvd.raft.messages import ConfigChange, ConfigChangeKind
from tests.simulator.autopilot.cluster import AutopilotCluster

STEP_SECONDS = 0.05
RIVALS = f"/data/{cluster_check.RIVALS_FILE}"


def switch_off(*machines):
    for machine in machines:
        machine.is_enabled = False
        machine.kill()


def start(*machines):
    for machine in machines:
        machine.start()


def problem_of(machine):
    return readiness_problems(machine.parts.member_context)["single_cluster"]


def ready(cluster):
    return [
        machine
        for machine in cluster.hosts
        if machine.is_serving
        and not any(readiness_problems(machine.parts.member_context).values())
    ]


def ever_ready(cluster, seconds):
    """Run the cluster, and return the machines that were ready at any moment."""
    seen = set()
    for _ in range(round(seconds / STEP_SECONDS)):
        cluster.run(STEP_SECONDS)
        seen.update(ready(cluster))
    return seen


def running_cluster(size=3, **options):
    cluster = AutopilotCluster(size=size, **options)
    cluster.start(size)
    assert cluster.settle()
    cluster.run(1)
    # The simulator would report a second cluster, and a forced start, as a violation.
    cluster.on_member_started = lambda *_: None
    return cluster


def reinstalled_as_one(seed=0):
    """Return a cluster of one that is about to grow, its member and two old ones."""
    cluster = running_cluster(seed=seed)
    new, *old = cluster.machines[:3]
    switch_off(new, *old)
    new.attach(new.new_volume())
    cluster.size = 1
    new.start()
    cluster.run(3)
    assert ready(cluster) == [new]
    cluster.size = 3
    return cluster, new, old


def grown_onto_old_volumes():
    cluster, new, old = reinstalled_as_one()
    start(*old)
    assert ever_ready(cluster, 6) == {new}
    assert any(machine.parts.node.is_leader for machine in old)
    return cluster, new, old


class PeerLookup:
    """
    Finds the configured peers like an SRV lookup, which can fail or change.

    :ivar missing: the peer URLs that are no longer listed.
    """

    def __init__(self):
        self.is_failing = False
        self.missing = set()

    async def find_peer_urls(self, config, reactor):
        if self.is_failing:
            raise PeerError("the SRV lookup timed out")
        urls = await survey.find_peer_urls(config, reactor)
        return [url for url in urls if url not in self.missing]


@pytest.fixture
def lookup(monkeypatch):
    lookup = PeerLookup()
    monkeypatch.setattr(autopilot, "find_peer_urls", lookup.find_peer_urls)
    return lookup


def assert_one_ready_cluster(cluster, cluster_id):
    assert cluster.run_while(lambda: len(ready(cluster)) < 3, 30)
    assert {it.parts.identity.cluster_id for it in ready(cluster)} == {cluster_id}


def test_old_volumes_that_form_a_quorum_stay_unready_and_say_how_to_choose():
    with capturedLogs() as events:
        _, new, old = grown_onto_old_volumes()
    for machine in old:
        assert f"than that of {new.name}. Choose the cluster" in problem_of(machine)
    assert sum("Data of two clusters" in formatEvent(it) for it in events) == len(old)


def test_first_cluster_restarts_beside_the_old_one_which_stays_unready_meanwhile():
    cluster, new, _ = grown_onto_old_volumes()
    switch_off(new)
    assert not ever_ready(cluster, 4 * RECHECK_SECONDS)
    new.start()
    assert ever_ready(cluster, 3 * RECHECK_SECONDS) == {new}
    assert ready(cluster) == [new]


def test_old_member_stays_unready_if_it_restarts_while_the_first_cluster_is_down():
    cluster, new, old = grown_onto_old_volumes()
    switch_off(new)
    old[0].kill(loses_power=True)
    assert not ever_ready(cluster, 10)
    assert old[0].is_serving
    new.start()
    assert ever_ready(cluster, 3 * RECHECK_SECONDS) == {new}


@pytest.mark.parametrize("content", [None, b"", b"1"])
def test_old_cluster_can_be_kept_after_its_rival_is_gone_for_good(content):
    """The operator deletes the file, and one that is corrupt has the same effect."""
    cluster, new, old = grown_onto_old_volumes()
    switch_off(new, *old)
    for machine in old:
        machine.disk.remove(RIVALS)
        if content is not None:
            replace_file(machine.disk, RIVALS, content)
    start(*old)
    assert cluster.run_while(lambda: ready(cluster) != old, 20)


def test_member_is_held_back_even_if_it_cannot_store_that(monkeypatch):
    def fail(*_):
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(cluster_check, "replace_file", fail)
    _, _, old = grown_onto_old_volumes()
    assert not old[0].disk.exists(RIVALS)


@pytest.mark.parametrize("keeps_old_data", [False, True])
def test_either_cluster_becomes_complete_once_the_other_has_empty_volumes(
    keeps_old_data,
):
    cluster, new, old = grown_onto_old_volumes()
    kept, emptied = (old, [new]) if keeps_old_data else ([new], old)
    cluster_id = kept[0].parts.identity.cluster_id
    for machine in emptied:
        machine.attach(machine.new_volume())
    assert_one_ready_cluster(cluster, cluster_id)
    cluster.run(1)
    assert not any(machine.disk.exists(RIVALS) for machine in kept)


@pytest.mark.parametrize("fault", ["partition", "crash"])
def test_old_cluster_yields_when_a_peer_that_did_not_respond_turns_out_to_serve(fault):
    cluster, new, old = reinstalled_as_one()
    if fault == "partition":
        cluster.partition([new])
    else:
        # A container restarts with its old options, which do not list the others.
        new.options = {
            "cluster_size": 1,
            "initial_cluster": ((new.name, (new.peer_url,)),),
        }
        switch_off(new)
    start(*old)
    assert cluster.run_while(lambda: not set(old) <= set(ready(cluster)), 20)
    cluster.partition(())
    new.start()
    cluster.run(5 * RECHECK_SECONDS)
    assert ever_ready(cluster, 3 * RECHECK_SECONDS) == {new}


def test_old_cluster_yields_once_a_failed_peer_lookup_works_again(lookup):
    cluster, new, old = reinstalled_as_one()
    lookup.is_failing = True
    start(*old)
    assert cluster.run_while(lambda: not set(old) <= set(ready(cluster)), 20)
    cluster.run(2 * RECHECK_SECONDS)
    lookup.is_failing = False
    cluster.run(2 * RECHECK_SECONDS)
    assert ready(cluster) == [new]


def test_old_cluster_stays_unready_while_the_peer_lookup_fails(lookup):
    cluster, new, _ = grown_onto_old_volumes()
    lookup.is_failing = True
    assert ever_ready(cluster, 3 * RECHECK_SECONDS) == {new}


def test_old_cluster_stays_unready_while_the_lookup_omits_its_rival(lookup):
    cluster, new, old = grown_onto_old_volumes()
    switch_off(new)
    lookup.missing.add(new.peer_url)
    assert not ever_ready(cluster, 3 * RECHECK_SECONDS)
    lookup.missing.clear()
    new.attach(new.new_volume())
    new.start()
    assert_one_ready_cluster(cluster, old[0].parts.identity.cluster_id)


def test_rival_can_be_replaced_under_its_name_at_another_address():
    cluster, new, old = reinstalled_as_one()
    replacement = cluster.machines[3]
    for machine in old:
        machine.options = {"autopilot_peers": (replacement.peer_url,)}
    start(*old)
    assert ever_ready(cluster, 6) == {new}
    switch_off(new)
    replacement.options = {"name": new.name, "initial_cluster_state": "existing"}
    replacement.start()
    assert_one_ready_cluster(cluster, old[0].parts.identity.cluster_id)


def test_restarted_member_is_held_back_before_it_has_a_leader():
    """As an undecided leader, it would make a starting rival yield."""
    cluster, _, old = grown_onto_old_volumes()
    switch_off(*old)
    old[0].start()
    cluster.run(1)
    assert "another cluster" in problem_of(old[0])


@pytest.mark.parametrize("delay_seconds", [0, 0.5, 1, 1.5, 2, 4])
def test_clusters_that_start_together_are_never_both_ready(delay_seconds):
    cluster, new, old = reinstalled_as_one()
    switch_off(new)
    start(*old)
    seen = ever_ready(cluster, delay_seconds)
    new.start()
    seen |= ever_ready(cluster, 6)
    assert len({machine.parts.identity.cluster_id for machine in seen}) <= 1


def test_serving_member_is_not_held_back_by_a_leader_that_has_not_decided_yet():
    cluster, new, old = reinstalled_as_one()
    # These options list a fourth peer, whose silence prolongs each first survey.
    cluster.size = 4
    cluster.partition(cluster.machines[3:4])
    new.kill()
    assert cluster.run_while(lambda: ready(cluster) != [new], 20)
    start(*old)
    for _ in range(100):
        assert ever_ready(cluster, 0.2) == {new}
        assert not problem_of(new)


def test_forced_member_stays_unready_while_the_rest_of_its_cluster_serves():
    cluster = running_cluster()
    forced, *rest = sorted(cluster.machines[:3], key=lambda it: it.parts.node.is_leader)
    switch_off(forced)
    forced.options = {"force_new_cluster": True}
    forced.start()
    assert ever_ready(cluster, 12) == set(rest)
    assert "another cluster" in problem_of(forced)


def test_majority_that_returns_after_a_forced_start_stays_unready():
    cluster = running_cluster()
    forced, *rest = cluster.machines[:3]
    switch_off(forced, *rest)
    forced.options = {"force_new_cluster": True}
    forced.start()
    cluster.run(3)
    start(*rest)
    for _ in range(100):
        cluster.run(0.1)
        members = {record.member_id for record in forced.parts.cluster.members()}
        assert {it.parts.identity.member_id for it in ready(cluster)} <= members
    assert forced in ready(cluster)


# -- A healthy member becomes ready ----------------------------------------------------


def assert_becomes_ready_after_a_restart(cluster, machine):
    machine.kill()
    machine.start()
    assert cluster.run_while(lambda: machine not in ready(cluster), 15)
    cluster.run(3 * RECHECK_SECONDS)
    assert machine in ready(cluster)


@pytest.mark.parametrize("uses_dns", [False, True])
@pytest.mark.parametrize("fault", ["none", "crash", "partition"])
def test_restarted_member_becomes_ready_whatever_became_of_a_third(fault, uses_dns):
    cluster = running_cluster(uses_dns=uses_dns)
    if fault == "crash":
        switch_off(cluster.machines[2])
    elif fault == "partition":
        cluster.partition(cluster.machines[2:3])
    assert_becomes_ready_after_a_restart(cluster, cluster.machines[0])


@pytest.mark.parametrize("is_restarting", [False, True])
def test_removed_leader_that_wakes_up_holds_nobody_back(is_restarting, monkeypatch):
    cluster = running_cluster()
    *rest, old = sorted(cluster.machines[:3], key=lambda it: it.parts.node.is_leader)
    # This is what it reports after a suspension, until it steps down.
    surveyor = old.service._autopilot._surveyor
    stale = surveyor.report(0)
    assert stale.standing is survey.Standing.IN_SERVICE
    cluster.partition([old])
    cluster.run(5)
    leader = next(machine for machine in rest if machine.parts.node.is_leader)
    removal = ConfigChange(ConfigChangeKind.REMOVE, stale.record.member_id)
    leader.parts.node.config_changes.propose(removal)
    cluster.run(1)
    switch_off(old)
    for machine in rest:
        assert_becomes_ready_after_a_restart(cluster, machine)
    query_url, stale_responses = survey.PeerSurveyor._query_url, {}

    async def query_woken_leader(self, url):
        if url == old.peer_url and self.report(0).cluster_id:
            stale_responses[self] = count = stale_responses.get(self, 0) + 1
            return stale if count <= 2 else "it has exited"
        return await query_url(self, url)

    if is_restarting:
        rest[0].kill()
        rest[0].start()
        assert cluster.run_while(lambda: rest[0].parts is None, 5)
    monkeypatch.setattr(survey.PeerSurveyor, "_query_url", query_woken_leader)
    for _ in range(100):
        cluster.run(0.2)
        assert is_restarting or not any(map(problem_of, rest))
    assert ready(cluster) == sorted(rest, key=cluster.hosts.index)
    assert not any(machine.disk.exists(RIVALS) for machine in rest)


def test_forced_member_is_not_held_back_by_survivors_without_a_quorum():
    cluster = running_cluster(5)
    cluster.replica.start()
    assert cluster.settle()
    forced, _, *lost = cluster.machines
    switch_off(*lost)
    cluster.run(5)
    forced.options = {
        "force_new_cluster": True,
        "autopilot_peers": (cluster.replica.peer_url,),
    }
    forced.kill()
    forced.start()
    cluster.run(3)
    assert forced in ready(cluster)


@pytest.mark.parametrize("is_listed", [False, True])
def test_leader_of_a_strangers_cluster_holds_nobody_back(is_listed):
    """The stranger either has the secret but is not listed, or the other way round."""
    cluster = running_cluster()
    member, stranger = cluster.machines[0], cluster.outsider
    alone = {
        "cluster_size": 1,
        "initial_cluster": ((stranger.name, (stranger.peer_url,)),),
    }
    stranger.options = alone
    if is_listed:
        stranger.secret = b"another secret, just as long"
        stranger.attach(stranger.new_volume())
        member.options = {"autopilot_peers": (stranger.peer_url,)}
    stranger.start()
    cluster.run(3)
    switch_off(member)
    stranger.options = alone | {"autopilot_peers": (member.peer_url,)}
    assert_becomes_ready_after_a_restart(cluster, stranger)
    assert_becomes_ready_after_a_restart(cluster, member)


def test_settled_cluster_sends_no_surveys(monkeypatch):
    cluster = running_cluster()
    cluster.run(survey.CALLER_SECONDS + 2 * RECHECK_SECONDS)
    monkeypatch.setattr(
        survey, "request_autopilot_status", functools.partial(pytest.fail, "a survey")
    )
    cluster.run(3 * RECHECK_SECONDS)
    assert len(ready(cluster)) == 3
