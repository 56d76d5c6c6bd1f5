"""Scripted scenarios for autopilot, and a planted bug for each of its safety rules."""

import errno

import pytest
from twisted.logger import capturedLogs, formatEvent

from kvd.config import Config
from kvd.errors import StorageError
from kvd.features.autopilot.archives import StartupArchives
from kvd.features.ui.timeline import Incident
from kvd.replica.storage.segments import segment_name
from kvd.store.membership.members import derive_member_id
from tests.simulator.autopilot.bugs import BUGS
from tests.simulator.autopilot.cluster import AutopilotCluster
from tests.simulator.autopilot.faults import AutopilotTrial
from tests.simulator.invariants import Violated


@pytest.fixture
def waiting():
    """A function that returns autopilot's reasons for waiting so far, as one text."""
    with capturedLogs() as events:
        yield lambda: "\n".join(
            line for line in map(formatEvent, events) if "autopilot: waiting" in line
        )


def running_cluster(size=3, **options):
    cluster = AutopilotCluster(size=size, **options)
    cluster.start(size)
    assert cluster.settle()
    return cluster


def lose_disk(machine):
    volume = machine.disk
    machine.attach(machine.new_volume())
    return volume


def switch_off(machine):
    machine.is_enabled = False
    machine.kill()


# -- Each scenario passes, and breaks a rule if the bug is planted ---------------------


def two_empty_members_are_cut_off_from_the_data(waiting):
    cluster = running_cluster()
    cluster.partition(cluster.machines[:1])
    volumes = [lose_disk(machine) for machine in cluster.machines[1:3]]
    cluster.run(9)
    assert "a new cluster needs all initial members" in waiting()
    cluster.partition(())
    cluster.run(5)
    assert "no leader has responded" in waiting()
    assert cluster.leader() is None
    cluster.machines[1].attach(volumes[0])
    assert cluster.settle()
    cluster.check_writes()


def dns_offers_a_second_group_during_bootstrap(waiting):
    cluster = AutopilotCluster(uses_dns=True)
    first, shared, second = (
        cluster.machines[:2],
        cluster.machines[2],
        cluster.machines[3:],
    )
    for machine in cluster.start(3):
        machine.dns = cluster.machines[:3]

    def has_stored_list():
        path = "/data/member/folder"
        return shared.disk.exists(path) and b"founder" in shared.disk.read(path, 0, 999)

    # The shared member stores the list. Its next survey waits for unreachable hosts, so
    # it never learns that the others have bootstrapped.
    assert cluster.run_while(lambda: not has_stored_list(), 5)
    shared.dns = cluster.machines
    cluster.partition(second)
    assert cluster.run_while(lambda: not all(m.parts for m in first), 5)
    assert shared.parts is None
    cluster.partition(first)
    shared.kill()
    for machine in (shared, *second):
        machine.dns = [shared, *second]
        machine.start()
    cluster.run(5)
    assert "has agreed to bootstrap a cluster with other members" in waiting()


def a_member_loses_its_disk(waiting):
    cluster = running_cluster()
    machine = cluster.machines[2]
    old_id = machine.parts.identity.member_id
    assert old_id == derive_member_id([machine.peer_url], "etcd-cluster")
    lose_disk(machine)
    assert cluster.settle()
    assert old_id in cluster.newest.removed
    cluster.check_writes()


def a_second_host_has_the_name_of_a_running_member(waiting):
    cluster = running_cluster()
    cluster.run(9)
    follower = next(m for m in cluster.machines[:3] if m is not cluster.leader())
    cluster.outsider.options = {"name": follower.name}
    cluster.outsider.start()
    cluster.run(5)
    assert "has the same name or peer URL" in waiting()
    assert cluster.outsider.parts is None


def a_member_leaves_while_two_of_five_are_down(waiting):
    cluster = running_cluster(5, strict_reconfig_check=False)
    one, other, stopping, _ = (m for m in cluster.machines if m is not cluster.leader())
    switch_off(one)
    switch_off(other)
    cluster.run(3)
    stopping.leave()
    cluster.run(2)
    assert "the other voters would have no quorum" in waiting()
    assert len(cluster.voters()) == 5


def two_of_three_wals_are_corrupt(waiting):
    cluster = running_cluster()
    for machine in cluster.machines[:3]:
        if machine is not cluster.leader():
            machine.corrupt_wal()
    cluster.run(8)
    assert "the data is unusable" in waiting()
    assert not cluster.counts["set_aside"]


def one_wal_is_corrupt(waiting, wal_dir=""):
    cluster = running_cluster(wal_dir=wal_dir)
    cluster.machines[0].corrupt_wal()
    assert cluster.settle()
    assert cluster.machines[0].disk.copies() == ["/data/set-aside/1"]
    cluster.check_writes()


def a_host_without_the_secret_applies(waiting):
    cluster = running_cluster()
    switch_off(cluster.machines[2])
    outsider = cluster.outsider
    outsider.secret = b"not the secret of this cluster"
    outsider.options = {"name": "m3"}
    outsider.attach(outsider.new_volume())
    outsider.start()
    cluster.run(8)
    assert "a different autopilot-secret-file" in waiting()
    assert not cluster.newest.removed


def a_voter_dies_next_to_a_read_replica(waiting):
    cluster = running_cluster(dead_member_timeout=5000)
    cluster.replica.start()
    cluster.run(4)
    switch_off(cluster.machines[0])
    cluster.run(14)
    assert cluster.voters() == ["m1", "m2", "m3"]
    assert cluster.replica.is_serving
    assert not cluster.newest.removed


SCENARIOS = {
    "bootstrap-without-all": (two_empty_members_are_cut_off_from_the_data, "rules 1"),
    "agree-twice": (dns_offers_a_second_group_during_bootstrap, "rules 1 and 2"),
    "reuse-id": (a_member_loses_its_disk, "rule 3"),
    "replace-live-member": (a_second_host_has_the_name_of_a_running_member, "rule 4"),
    "ignore-quorum": (a_member_leaves_while_two_of_five_are_down, "rule 5"),
    "set-aside-without-leader": (two_of_three_wals_are_corrupt, "rule 6"),
    "delete-data": (one_wal_is_corrupt, "rule 6"),
    "ignore-secret": (a_host_without_the_secret_applies, "rule 7"),
    "promote-replica": (a_voter_dies_next_to_a_read_replica, "rule 8"),
}


@pytest.mark.parametrize("bug", BUGS, ids=lambda bug: SCENARIOS[bug][0].__name__)
def test_autopilot_passes_every_planted_bug_scenario_when_no_bug_is_planted(
    bug, waiting
):
    SCENARIOS[bug][0](waiting)


@pytest.mark.parametrize("bug", BUGS)
def test_the_autopilot_simulator_detects_the_planted_bug(bug, waiting):
    scenario, rule = SCENARIOS[bug]
    with BUGS[bug](), pytest.raises(Violated, match=rule):
        scenario(waiting)


# -- Healing and resizing --------------------------------------------------------------


def test_autopilot_recovers_a_member_whose_separate_wal_directory_is_corrupt(waiting):
    one_wal_is_corrupt(waiting, "/wal")


def test_autopilot_keeps_data_whose_wal_was_not_moved_to_a_new_wal_dir():
    cluster = running_cluster()
    machine = cluster.machines[0]
    machine.kill()
    machine.options = {"wal_dir": "/wal"}
    with pytest.raises(StorageError, match="must have only one"):
        cluster.run(10)
    assert not machine.disk.copies()


def test_autopilot_replaces_a_member_that_has_no_wal_in_either_place():
    cluster = running_cluster(wal_dir="/wal")
    machine = cluster.machines[0]
    machine.kill()
    # The checks of rules 3 and 6 would take the damage for autopilot's work.
    del cluster.directory_ids[machine.disk.member_ids.pop()]
    machine.disk.remove(f"/wal/{segment_name(0, 1)}")
    assert cluster.settle()
    assert machine.disk.copies() == ["/data/set-aside/1"]
    cluster.check_writes()


def replace_with_directory(disk, path):
    disk.remove(path)
    disk.make_directory(path)


DAMAGE = {
    "missing": lambda disk, path: disk.remove(path),
    "empty": lambda disk, path: disk.truncate(path, 0),
    "renamed": lambda disk, path: disk.rename(path, f"{path}.old"),
    "directory": replace_with_directory,
}


@pytest.mark.parametrize("damage", DAMAGE)
@pytest.mark.parametrize("name", ["identity", "folder", "wal/" + segment_name(0, 1)])
def test_autopilot_heals_any_damaged_file(name, damage):
    cluster = running_cluster()
    machine = cluster.machines[0]
    machine.kill()
    # The checks of rules 3 and 6 would take the damage for autopilot's work.
    del cluster.directory_ids[machine.disk.member_ids.pop()]
    DAMAGE[damage](machine.disk, f"/data/member/{name}")
    assert cluster.settle()
    assert machine.disk.copies() == ["/data/set-aside/1"]
    cluster.check_writes()


@pytest.mark.parametrize("number", [errno.EACCES, errno.EROFS])
def test_autopilot_keeps_intact_data_that_the_volume_prevents_it_from_using(number):
    def fail(path):
        raise OSError(number, "failed", path)

    cluster = running_cluster()
    machine = cluster.machines[0]
    machine.kill()
    machine.disk.append_to = fail
    with pytest.raises(StorageError, match="failed"):
        cluster.run(10)
    assert not machine.disk.copies()


@pytest.mark.parametrize("number", [errno.EACCES, errno.EMFILE])
def test_autopilot_keeps_intact_data_that_compiled_code_cannot_open(number):
    def fail(path):
        try:
            raise OSError(number, "failed", path)
        except OSError:
            raise StorageError("failed", path=path)  # noqa: B904 -- mypyc sets no cause

    cluster = running_cluster()
    machine = cluster.machines[0]
    machine.kill()
    machine.disk.append_to = fail
    with pytest.raises(StorageError, match="failed"):
        cluster.run(10)
    assert not machine.disk.copies()


def test_autopilot_keeps_intact_data_on_a_full_volume_and_waits_for_space():
    def fail(path):
        raise OSError(errno.ENOSPC, "failed", path)

    cluster = running_cluster()
    machine = cluster.machines[0]
    machine.kill()
    machine.disk.append_to = fail
    cluster.run(20)
    assert machine.parts is None
    del machine.disk.append_to
    assert cluster.settle()
    assert not machine.disk.copies()


def test_web_ui_shows_that_a_member_moved_its_corrupt_data_aside():
    cluster = running_cluster()
    machine = cluster.machines[0]
    machine.options = {"ui": Config().ui}
    machine.corrupt_wal()
    assert cluster.settle()
    _, incidents = machine.parts.web_ui.timeline.read()
    assert incidents[0].incident is Incident.DATA_SET_ASIDE
    assert incidents[0].member_id == machine.parts.identity.member_id


def test_autopilot_keeps_corrupt_data_in_place_while_the_cluster_has_no_quorum():
    cluster = running_cluster()
    corrupt, cut_off = (m for m in cluster.machines[:3] if m is not cluster.leader())
    cluster.partition([cut_off])
    corrupt.corrupt_wal()
    corrupt.start()
    cluster.run(8)
    assert not corrupt.disk.copies()


def test_corrupt_data_is_not_moved_aside_to_join_a_different_cluster(waiting):
    earlier = running_cluster(seed=1).machines[0]
    earlier.corrupt_wal()
    cluster = running_cluster(seed=2)
    cluster.machines[0].attach(earlier.disk)
    cluster.run(10)
    assert not earlier.disk.copies()
    assert "leads a different cluster" in waiting()


def test_replica_of_an_earlier_cluster_does_not_block_joins(waiting):
    earlier = running_cluster(seed=1)
    earlier.replica.start()
    assert earlier.settle()
    switch_off(earlier.replica)
    cluster = running_cluster(seed=2)
    cluster.on_member_started = lambda *_: None  # It would report the second cluster.
    cluster.replica.attach(earlier.replica.disk)
    cluster.replica.start()
    cluster.run(4)
    assert "move this member's data directory away" in waiting()
    wiped = cluster.machines[2]
    lose_disk(wiped)
    assert cluster.run_while(lambda: not wiped.is_serving, 20)
    assert wiped.parts.identity.cluster_id == cluster.cluster_id


def test_new_process_joins_neither_of_two_working_clusters(waiting):
    cluster = AutopilotCluster(size=1, uses_dns=True)
    cluster.on_member_started = lambda *_: None  # It would report the second cluster.
    for machine in cluster.start(2):
        machine.dns = [machine]
    cluster.run(4)
    cluster.start(3)
    cluster.run(4)
    assert cluster.machines[2].parts is None
    assert f"m1 at {cluster.machines[0].peer_url} leads" in waiting()


def test_other_host_at_an_initial_members_address_does_not_bootstrap_in_its_place(
    waiting,
):
    cluster = AutopilotCluster()
    absent, second, third, spare, _ = cluster.machines
    # The spare machine now has the address at which the others expect the first one.
    spare.address = absent.address
    own_url = f"http://{spare.address}:2390"
    spare.options = {
        "listen_peer_urls": (absent.peer_url, own_url),
        "initial_advertise_peer_urls": (own_url,),
    }
    for machine in (second, third, spare):
        machine.start()
    cluster.run(5)
    assert not cluster.cluster_id
    assert "initial-cluster does not list m4" in waiting()


def test_autopilot_moves_aside_the_old_data_of_a_replaced_member_that_returns():
    cluster = running_cluster(uses_dns=True)
    machine = cluster.machines[1]
    old_volume = lose_disk(machine)
    assert cluster.settle()
    machine.attach(old_volume)
    assert cluster.settle()
    assert old_volume.copies() == ["/data/set-aside/1"]
    cluster.check_writes()


def test_autopilot_keeps_a_quorum_when_scaling_in_during_a_rolling_restart():
    cluster = running_cluster(dead_member_timeout=5000)
    cluster.size = 5
    cluster.start(5)
    assert cluster.settle()
    cluster.size = 3
    cluster.machines[2].is_enabled = False
    cluster.machines[2].stop()
    for machine in cluster.machines[3:]:
        machine.leave()
    assert cluster.run_while(lambda: any(m.service for m in cluster.machines[2:]), 5)
    cluster.check_writes()
    for machine in reversed(cluster.machines[:3]):
        machine.stop()
        assert cluster.run_while(lambda m=machine: m.service is not None, 5)
        machine.start()
        assert cluster.run_while(lambda m=machine: not m.is_serving, 5)
    cluster.run(8)
    assert cluster.voters() == ["m1", "m2", "m3"]
    assert len(cluster.newest.members()) == 3


@pytest.mark.parametrize("pause_seconds", [0, 15])
@pytest.mark.parametrize("how", ["stop", "kill"])
def test_any_majority_has_a_quorum_after_all_members_were_down(how, pause_seconds):
    cluster = running_cluster(5)
    for machine in reversed(cluster.machines):
        machine.is_enabled = False
        getattr(machine, how)()
        cluster.run(pause_seconds)
    assert cluster.run_while(lambda: any(m.service for m in cluster.machines), 30)
    for machine in cluster.machines[2:]:
        machine.start()
    cluster.check_writes()
    assert len(cluster.voters()) == 5


def test_member_that_left_and_returned_keeps_its_vote_at_the_next_stop():
    cluster = running_cluster(5)
    machine = cluster.machines[4]
    machine.leave()
    cluster.run(5)
    assert len(cluster.voters()) == 4
    machine.start()
    assert cluster.settle()
    machine.is_enabled = False
    machine.stop()
    cluster.run(15)
    assert len(cluster.voters()) == 5


def test_cluster_shrinks_even_if_the_surplus_members_just_vanish():
    cluster = running_cluster(5)
    cluster.size = 3
    for machine in cluster.machines[3:]:
        switch_off(machine)
    for machine in cluster.machines[:3]:
        machine.stop()
        cluster.run(5)
    assert cluster.settle()


def test_single_voter_survives_the_rollback_of_a_growth_that_got_stuck():
    cluster = running_cluster(1)
    cluster.size = 3
    _, second = cluster.start(2)
    cluster.run(10)
    assert second.is_serving
    switch_off(second)
    cluster.run(3)
    cluster.check_writes()
    cluster.start(3)
    assert cluster.settle()


def test_running_members_admit_a_new_one_after_the_secret_has_changed():
    cluster = running_cluster()
    lose_disk(cluster.machines[2])
    for machine in cluster.machines:
        machine.disk.append_to("/secret").append(b" and more")
    assert cluster.settle()


def test_running_members_keep_the_secret_if_its_file_disappears():
    cluster = running_cluster()
    lose_disk(cluster.machines[2])
    for machine in cluster.machines[:2]:
        machine.disk.remove("/secret")
    assert cluster.settle()


def test_autopilot_does_not_make_surplus_initial_members_voters():
    cluster = AutopilotCluster(size=5, cluster_size=3)
    cluster.start(5)
    cluster.run(8)
    assert cluster.voters() == ["m1", "m2", "m3"]


def test_autopilot_promotes_a_standby_to_replace_a_dead_voter():
    cluster = running_cluster()
    cluster.start(4)
    assert cluster.settle()
    cluster.run(2)
    assert cluster.voters() == ["m1", "m2", "m3"]
    switch_off(cluster.machines[0])
    assert cluster.settle()
    assert cluster.voters() == ["m2", "m3", "m4"]


def test_read_replica_does_not_count_as_an_initial_member(waiting):
    cluster = AutopilotCluster(uses_dns=True)
    cluster.replica.options = {"read_replica": True}
    cluster.replica.start()
    cluster.start(2)
    cluster.run(4)
    assert "needs exactly 3 members with distinct names and peer URLs" in waiting()
    assert not cluster.cluster_id
    cluster.start(3)
    assert cluster.settle()
    assert cluster.voters() == ["m1", "m2", "m3"]


def test_wiped_lone_voter_does_not_bootstrap_while_its_replica_is_unreachable(waiting):
    cluster = AutopilotCluster(size=1)
    voter = cluster.machines[0]
    voter.options = {"autopilot_peers": (cluster.replica.peer_url,)}
    voter.start()
    cluster.replica.start()
    assert cluster.settle()
    cluster.partition([cluster.replica])
    lose_disk(voter)
    cluster.run(20)
    assert cluster.replica.peer_url in waiting()
    cluster.partition(())
    cluster.run(10)
    assert voter.parts is None


@pytest.mark.parametrize("survivor", ["none", "intact", "corrupt", "unreachable"])
def test_restore_starts_only_if_no_voter_can_have_data(survivor, monkeypatch):
    restoring = set()

    async def stage(archives):
        restoring.add(archives._config.name)
        return "downloading"

    monkeypatch.setattr(StartupArchives, "stage", stage)
    cluster = running_cluster()
    cluster.replica.start()
    assert cluster.settle()
    first, *others = cluster.machines[:3]
    for machine in (first, *others):
        machine.options = {"restore_from": "file:///archive"}
    for machine in others:
        lose_disk(machine)
    cluster.run(3)
    {
        "none": lambda: lose_disk(first),
        "intact": first.kill,
        "corrupt": first.corrupt_wal,
        "unreachable": lambda: switch_off(first),
    }[survivor]()
    cluster.run(8)
    assert restoring == ({"m3"} if survivor == "none" else set())


def test_unresolvable_additional_peer_does_not_block_joins():
    cluster = running_cluster()
    wiped = cluster.machines[2]
    wiped.options, wiped.dns = {"autopilot_peers": ("http://replica:2380",)}, []
    lose_disk(wiped)
    assert cluster.settle()


def test_read_replica_never_replaces_a_voter_of_the_same_name(waiting):
    cluster = running_cluster()
    switch_off(cluster.machines[2])
    cluster.replica.options["name"] = "m3"
    cluster.replica.start()
    cluster.run(8)
    assert "cannot replace the voter m3" in waiting()
    assert not cluster.newest.removed


def test_autopilot_replaces_a_wiped_read_replica_and_removes_a_dead_one():
    cluster = running_cluster(dead_member_timeout=8000)
    cluster.replica.start()
    assert cluster.settle()
    lose_disk(cluster.replica)
    assert cluster.settle()
    assert len(cluster.newest.removed) == 1
    switch_off(cluster.replica)
    cluster.run(12)
    assert len(cluster.newest.members()) == 3


def test_process_that_is_removed_before_it_has_joined_joins_under_a_new_id():
    cluster = running_cluster(dead_member_timeout=4000)
    joining = cluster.machines[3]
    # Cut the process off at the moment when the leader adds it.
    cluster.on_change = lambda _: cluster.partition([joining])
    joining.start()
    assert cluster.run_while(lambda: not cluster.newest.removed, 20)
    assert joining.parts is None
    cluster.on_change = lambda _: None
    cluster.partition(())
    assert cluster.settle()
    cluster.check_writes()


def test_members_rejoin_through_autopilot_after_force_new_cluster():
    cluster = running_cluster()
    survivor, wiped, outdated = cluster.machines[:3]
    cluster.check_writes()
    for machine in (survivor, wiped, outdated):
        switch_off(machine)
    lose_disk(wiped)
    # A forced member gets a new directory ID.
    del cluster.directory_ids[survivor.disk.member_id()]
    survivor.options = {"force_new_cluster": True}
    cluster.start(3)
    assert cluster.settle()
    assert outdated.disk.copies() == ["/data/set-aside/1"]


def test_autopilot_takes_over_a_cluster_that_was_bootstrapped_without_it():
    cluster = AutopilotCluster()
    for machine in cluster.machines[:3]:
        machine.options = {"autopilot": False}
    cluster.start(3)
    assert cluster.settle()
    for machine in cluster.machines[:3]:
        machine.options = {}
        machine.kill()
        assert cluster.settle()
    lose_disk(cluster.machines[0])
    assert cluster.settle()
    cluster.check_writes()


def test_autopilot_does_not_bootstrap_alone_if_dns_has_only_its_own_record(waiting):
    cluster = AutopilotCluster(uses_dns=True)
    cluster.start(1)
    cluster.run(5)
    assert "needs exactly 3 members" in waiting()
    assert not cluster.cluster_id


def test_autopilot_does_not_bootstrap_if_initial_cluster_state_is_set_to_existing(
    waiting,
):
    cluster = AutopilotCluster(initial_cluster_state="existing")
    cluster.start(3)
    cluster.run(5)
    assert "no voter has any data" in waiting()
    assert not cluster.cluster_id


@pytest.mark.parametrize("seed", range(3))
def test_autopilot_survives_random_faults(seed):
    AutopilotTrial(seed).run()
