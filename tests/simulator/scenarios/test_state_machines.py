"""Scripted scenarios for TTLs, watches and permissions on complete members."""

from kvd.errors import RequestError, Unavailable
from kvd.store.v2.accounts import AuthRejection, PutRole, PutUser
from kvd.store.v2.auth_codec import RemoveUser, SetAuthEnabled
from kvd.store.v2.commands import Op, V2Identity
from kvd.store.v2.permissions import Permissions

from .scenario import Scenario


def test_keys_expire_only_through_raft_entries_proposed_by_the_leader():
    scenario = Scenario(3)
    leader = scenario.lead()
    scenario.put(leader, "/t", "v", ttl=2)
    scenario.settle()
    followers = scenario.others(leader)
    # By the followers' clocks the key has expired, but only the leader may expire it.
    for run in followers:
        run.machine.clock.step_wall(3600)
    scenario.run(1.0)
    assert scenario.actions("/t") == ["set"]
    # Without a quorum, no member can expire the key.
    for run in [leader, *followers]:
        scenario.isolate(run.member_id)
    scenario.run(8.0)
    assert scenario.actions("/t") == ["set"]
    assert all(scenario.value(run, "/t") == "v" for run in [leader, *followers])
    scenario.heal()
    scenario.lead()
    scenario.until(lambda: scenario.actions("/t") == ["set", "expire"])
    scenario.settle()


def test_keys_expire_exactly_once_and_never_early():
    """
    The scenario includes a leader change, a full restart, snapshots and clock jumps.
    """
    scenario = Scenario(3, snapshot_count=10, catchup_entries=0)
    leader = scenario.lead()
    for number in range(30):
        scenario.put(leader, f"/t{number}", "v", ttl=3 + number * 0.2)
    started = scenario.virtual_time.now
    scenario.cluster.kill(leader.machine)
    leader = scenario.lead()
    leader.machine.clock.step_wall(-2)
    scenario.run(0.5)
    for machine in scenario.cluster.machines.values():
        scenario.cluster.power_cut(machine)
    leader = scenario.lead()
    assert scenario.cluster.counts["snapshot_saved"] > 0
    slow = scenario.others(leader)[0]
    scenario.isolate(slow.member_id)
    scenario.run(2.0)
    leader.machine.clock.correct(1_700_000_000 * 10**9)
    scenario.heal()
    scenario.run(max(0.0, started + 14.0 - scenario.virtual_time.now))
    scenario.settle()
    for number in range(30):
        assert scenario.actions(f"/t{number}") == ["set", "expire"]
    # The cluster has already checked at each Sync entry that no key expired early.
    assert scenario.cluster.counts["expired"] == 30


def test_watch_for_an_index_that_a_follower_has_not_reached_fires_once_it_catches_up():
    scenario = Scenario(3)
    leader = scenario.lead()
    slow = scenario.others(leader)[0]
    scenario.settle()
    scenario.isolate(slow.member_id)
    index = slow.v2.index
    for number in range(10):
        scenario.put(leader, "/k", str(number))
    notified = scenario.watch(slow, since=index + 8)
    once = scenario.watch(slow, since=index + 8, stream=False)
    scenario.run(2.0)
    assert notified == once == []
    scenario.heal()
    scenario.settle()
    assert [event.node.modified_index for event in notified] == list(
        range(index + 8, index + 11)
    )
    assert [event.node.modified_index for event in once] == [index + 8]


def test_v2_event_history_survives_a_restart_and_a_snapshot_install():
    scenario = Scenario(3, snapshot_count=10, catchup_entries=0)
    leader = scenario.lead()
    slow = scenario.others(leader)[0].member_id
    scenario.isolate(slow)
    events = [scenario.put(leader, "/k", str(number)) for number in range(50)]
    scenario.heal()
    scenario.settle()
    assert scenario.cluster.counts["snapshot_restored"] > 0
    for machine in scenario.cluster.machines.values():
        scenario.cluster.power_cut(machine)
    scenario.lead()
    scenario.settle()
    for run in scenario.cluster.serving():
        for event in events[::7]:
            since = event.node.modified_index
            assert scenario.watch(run, since=since) == [event]


def test_watch_on_a_follower_restored_from_a_snapshot_gets_every_event_in_order():
    scenario = Scenario(3, snapshot_count=10, catchup_entries=0)
    leader = scenario.lead()
    slow = scenario.others(leader)[0]
    scenario.settle()
    since = slow.v2.index + 1
    notified = scenario.watch(slow, since=since)
    seen_early = []
    scenario.isolate(slow.member_id)
    expected = [
        scenario.put(leader, f"/k{number % 3}", str(number)) for number in range(40)
    ]
    restored = scenario.cluster.counts["snapshot_restored"]

    def early():
        for event in notified:
            if event.node.modified_index > slow.v2.index:
                seen_early.append(event)
        return scenario.cluster.counts["snapshot_restored"] > restored

    scenario.heal()
    scenario.until(early)
    expected += [scenario.put(leader, "/k", str(number)) for number in range(5)]
    scenario.settle()
    assert notified == expected
    assert seen_early == []


def test_watcher_that_switches_members_during_failovers_gets_events_in_order():
    """One client watches with waitIndex, and switches members after each event."""
    scenario = Scenario(3, snapshot_count=20, catchup_entries=0)
    leader = scenario.lead()
    since = leader.v2.index + 1
    written = 0
    got = []
    for step in range(60):
        runs = scenario.cluster.serving()
        run = runs[step % len(runs)]
        notified = scenario.watch(run, since=since, stream=False)
        if step % 10 == 5:
            scenario.cluster.kill(scenario.lead().machine)
        responses = []
        while not notified:
            leader = scenario.lead()
            if not responses or isinstance(responses[0], (Unavailable, RequestError)):
                responses = scenario.begin(leader, Op.SET, "/k", str(written))
                written += 1
            scenario.run(0.05)
            if not run.process.alive:
                runs = scenario.cluster.serving()
                run = runs[0]
                notified = scenario.watch(run, since=since, stream=False)
        (event,) = notified
        got.append(event)
        since = event.node.modified_index + 1
    scenario.settle()
    events = scenario.cluster.event_log.events
    start = events.index(got[0])
    assert got == events[start : start + 60]


def test_enabling_auth_leaves_all_members_with_identical_state():
    """With writes in flight, an isolated member, snapshots and a full crash."""
    scenario = Scenario(3, snapshot_count=10, catchup_entries=0)
    leader = scenario.lead()
    slow = scenario.others(leader)[0]
    assert scenario.change_auth(leader, PutUser("root", "hash")).created
    scenario.change_auth(leader, PutRole("r", Permissions(None, ("/mine/*",))))
    scenario.change_auth(leader, PutUser("ann", "hash", roles=("r",)))
    scenario.settle()
    scenario.isolate(slow.member_id)
    early = [scenario.begin(leader, Op.SET, f"/k{n}", "v") for n in range(5)]
    # this also creates the guest role
    assert scenario.change_auth(leader, SetAuthEnabled(True)).created
    late = [scenario.begin(leader, Op.SET, f"/l{n}", "v") for n in range(5)]
    scenario.until(lambda: all(early) and all(late))
    root = V2Identity("root", leader.auth.index)
    scenario.change_auth(
        leader, PutRole("guest", revoke=Permissions(("/*",), ("/*",))), root
    )
    rejected = scenario.begin(leader, Op.SET, "/k", "v", by=V2Identity())
    ann = V2Identity("ann", leader.auth.index)
    written = scenario.begin(leader, Op.SET, "/mine/k", "v", by=ann)
    scenario.until(lambda: rejected and written)
    assert rejected[0].value.code == 110
    assert written[0].value.action == "set"
    assert not slow.auth.enabled
    lacks = slow.raft.status().last_index + 1
    scenario.until(lambda: leader.raft.status().first_index > lacks)
    scenario.heal()
    scenario.settle()
    assert scenario.cluster.counts["snapshot_restored"] > 0
    for machine in scenario.cluster.machines.values():
        scenario.cluster.power_cut(machine)
    leader = scenario.lead()
    scenario.settle()
    assert all(run.auth.enabled for run in scenario.cluster.serving())
    rejection = AuthRejection(401, "Insufficient credentials")
    assert scenario.change_auth(leader, SetAuthEnabled(False)) == rejection


def test_revoked_permission_is_denied_on_every_member():
    """
    A lagging member accepts a write, which is then denied when it is applied.
    """
    scenario = Scenario(3)
    leader = scenario.lead()
    scenario.change_auth(leader, PutUser("root", "hash"))
    scenario.change_auth(leader, PutRole("r", Permissions(None, ("/mine/*",))))
    scenario.change_auth(leader, PutUser("ann", "hash", roles=("r",)))
    scenario.change_auth(leader, SetAuthEnabled(True))
    scenario.settle()
    slow = scenario.others(leader)[0]
    ann, root = V2Identity("ann", slow.auth.index), V2Identity("root", slow.auth.index)
    scenario.isolate(slow.member_id)
    scenario.change_auth(leader, PutUser("ann", revoke=("r",)), root)
    # The isolated member has not seen the revocation, so it still allows ann to write.
    response = scenario.begin(slow, Op.SET, "/mine/k", "v", by=ann)
    scenario.run(0.5)
    scenario.heal()
    scenario.until(lambda: response)
    if not isinstance(response[0], Unavailable):
        assert response[0].value.code == 110
    scenario.settle()
    for run in scenario.cluster.serving():
        denied = scenario.begin(run, Op.SET, "/mine/k", "v", by=ann)
        scenario.until(lambda denied=denied: denied)
        assert denied[0].value.code == 110
        assert scenario.value(run, "/mine/k") is None
    assert scenario.change_auth(leader, RemoveUser("ann"), root).account is None
