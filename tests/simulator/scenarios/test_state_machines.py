"""Scripted scenarios for TTLs, watches and permissions on complete members."""

from kvd.errors import RequestError, Unavailable
from kvd.store.v2.accounts import AuthRejection, PutRole, PutUser
from kvd.store.v2.auth_codec import RemoveUser, SetAuthEnabled
from kvd.store.v2.commands import Op, V2Identity
from kvd.store.v2.permissions import Permissions

from .world import World


def test_keys_expire_only_through_raft_entries_proposed_by_the_leader():
    world = World(3)
    leader = world.lead()
    world.put(leader, "/t", "v", ttl=2)
    world.settle()
    followers = world.others(leader)
    # By the followers' clocks the key has expired, but only the leader may expire it.
    for run in followers:
        run.machine.clock.step_wall(3600)
    world.run(1.0)
    assert world.actions("/t") == ["set"]
    # Without a quorum, no member can expire the key.
    for run in [leader, *followers]:
        world.isolate(run.member_id)
    world.run(8.0)
    assert world.actions("/t") == ["set"]
    assert all(world.value(run, "/t") == "v" for run in [leader, *followers])
    world.heal()
    world.lead()
    world.until(lambda: world.actions("/t") == ["set", "expire"])
    world.settle()


def test_keys_expire_exactly_once_and_never_early():
    """
    The scenario includes a leader change, a full restart, snapshots and clock jumps.
    """
    world = World(3, snapshot_count=10, catchup_entries=0)
    leader = world.lead()
    for number in range(30):
        world.put(leader, f"/t{number}", "v", ttl=3 + number * 0.2)
    started = world.timeline.now
    world.cluster.kill(leader.machine)
    leader = world.lead()
    leader.machine.clock.step_wall(-2)
    world.run(0.5)
    for machine in world.cluster.machines.values():
        world.cluster.power_cut(machine)
    leader = world.lead()
    assert world.cluster.counts["snapshot_made"] > 0
    slow = world.others(leader)[0]
    world.isolate(slow.member_id)
    world.run(2.0)
    leader.machine.clock.correct(1_700_000_000 * 10**9)
    world.heal()
    world.run(max(0.0, started + 14.0 - world.timeline.now))
    world.settle()
    for number in range(30):
        assert world.actions(f"/t{number}") == ["set", "expire"]
    # The cluster has already checked at each Sync entry that no key expired early.
    assert world.cluster.counts["expired"] == 30


def test_watch_for_an_index_that_a_follower_has_not_reached_fires_once_it_catches_up():
    world = World(3)
    leader = world.lead()
    slow = world.others(leader)[0]
    world.settle()
    world.isolate(slow.member_id)
    index = slow.v2.index
    for number in range(10):
        world.put(leader, "/k", str(number))
    notified = world.watch(slow, since=index + 8)
    once = world.watch(slow, since=index + 8, stream=False)
    world.run(2.0)
    assert notified == once == []
    world.heal()
    world.settle()
    assert [event.node.modified_index for event in notified] == list(
        range(index + 8, index + 11)
    )
    assert [event.node.modified_index for event in once] == [index + 8]


def test_v2_event_history_survives_a_restart_and_a_snapshot_install():
    world = World(3, snapshot_count=10, catchup_entries=0)
    leader = world.lead()
    slow = world.others(leader)[0].member_id
    world.isolate(slow)
    events = [world.put(leader, "/k", str(number)) for number in range(50)]
    world.heal()
    world.settle()
    assert world.cluster.counts["snapshot_restored"] > 0
    for machine in world.cluster.machines.values():
        world.cluster.power_cut(machine)
    world.lead()
    world.settle()
    for run in world.cluster.serving():
        for event in events[::7]:
            since = event.node.modified_index
            assert world.watch(run, since=since) == [event]


def test_watch_on_a_follower_restored_from_a_snapshot_gets_every_event_in_order():
    world = World(3, snapshot_count=10, catchup_entries=0)
    leader = world.lead()
    slow = world.others(leader)[0]
    world.settle()
    since = slow.v2.index + 1
    notified = world.watch(slow, since=since)
    seen_early = []
    world.isolate(slow.member_id)
    expected = [
        world.put(leader, f"/k{number % 3}", str(number)) for number in range(40)
    ]
    restored = world.cluster.counts["snapshot_restored"]

    def early():
        for event in notified:
            if event.node.modified_index > slow.v2.index:
                seen_early.append(event)
        return world.cluster.counts["snapshot_restored"] > restored

    world.heal()
    world.until(early)
    expected += [world.put(leader, "/k", str(number)) for number in range(5)]
    world.settle()
    assert notified == expected
    assert seen_early == []


def test_watcher_that_switches_members_during_failovers_gets_events_in_order():
    """One client watches with waitIndex, and switches members after each event."""
    world = World(3, snapshot_count=20, catchup_entries=0)
    leader = world.lead()
    since = leader.v2.index + 1
    written = 0
    got = []
    for step in range(60):
        runs = world.cluster.serving()
        run = runs[step % len(runs)]
        notified = world.watch(run, since=since, stream=False)
        if step % 10 == 5:
            world.cluster.kill(world.lead().machine)
        responses = []
        while not notified:
            leader = world.lead()
            if not responses or isinstance(responses[0], (Unavailable, RequestError)):
                responses = world.begin(leader, Op.SET, "/k", str(written))
                written += 1
            world.run(0.05)
            if not run.process.alive:
                runs = world.cluster.serving()
                run = runs[0]
                notified = world.watch(run, since=since, stream=False)
        (event,) = notified
        got.append(event)
        since = event.node.modified_index + 1
    world.settle()
    events = world.cluster.event_log.events
    start = events.index(got[0])
    assert got == events[start : start + 60]


def test_enabling_auth_leaves_all_members_with_identical_state():
    """A05: with writes in flight, an isolated member, snapshots and a full crash."""
    world = World(3, snapshot_count=10, catchup_entries=0)
    leader = world.lead()
    slow = world.others(leader)[0]
    assert world.change_auth(leader, PutUser("root", "hash")).created
    world.change_auth(leader, PutRole("r", Permissions(None, ("/mine/*",))))
    world.change_auth(leader, PutUser("ann", "hash", roles=("r",)))
    world.settle()
    world.isolate(slow.member_id)
    early = [world.begin(leader, Op.SET, f"/k{n}", "v") for n in range(5)]
    # this also creates the guest role
    assert world.change_auth(leader, SetAuthEnabled(True)).created
    late = [world.begin(leader, Op.SET, f"/l{n}", "v") for n in range(5)]
    world.until(lambda: all(early) and all(late))
    root = V2Identity("root", leader.auth.index)
    world.change_auth(
        leader, PutRole("guest", revoke=Permissions(("/*",), ("/*",))), root
    )
    rejected = world.begin(leader, Op.SET, "/k", "v")
    ann = V2Identity("ann", leader.auth.index)
    written = world.begin(leader, Op.SET, "/mine/k", "v", by=ann)
    world.until(lambda: rejected and written)
    assert rejected[0].value.code == 110
    assert written[0].value.action == "set"
    assert not slow.auth.enabled
    lacks = slow.raft.status().last_index + 1
    world.until(lambda: leader.raft.status().first_index > lacks)
    world.heal()
    world.settle()
    assert world.cluster.counts["snapshot_restored"] > 0
    for machine in world.cluster.machines.values():
        world.cluster.power_cut(machine)
    leader = world.lead()
    world.settle()
    assert all(run.auth.enabled for run in world.cluster.serving())
    rejection = AuthRejection(401, "Insufficient credentials")
    assert world.change_auth(leader, SetAuthEnabled(False)) == rejection


def test_revoked_permission_is_denied_on_every_member():
    """
    A03: a lagging member accepts a write, which is then denied when it is applied.
    """
    world = World(3)
    leader = world.lead()
    world.change_auth(leader, PutUser("root", "hash"))
    world.change_auth(leader, PutRole("r", Permissions(None, ("/mine/*",))))
    world.change_auth(leader, PutUser("ann", "hash", roles=("r",)))
    world.change_auth(leader, SetAuthEnabled(True))
    world.settle()
    slow = world.others(leader)[0]
    ann, root = V2Identity("ann", slow.auth.index), V2Identity("root", slow.auth.index)
    world.isolate(slow.member_id)
    world.change_auth(leader, PutUser("ann", revoke=("r",)), root)
    # The isolated member has not seen the revocation, so it still allows ann to write.
    response = world.begin(slow, Op.SET, "/mine/k", "v", by=ann)
    world.run(0.5)
    world.heal()
    world.until(lambda: response)
    if not isinstance(response[0], Unavailable):
        assert response[0].value.code == 110
    world.settle()
    for run in world.cluster.serving():
        denied = world.begin(run, Op.SET, "/mine/k", "v", by=ann)
        world.until(lambda denied=denied: denied)
        assert denied[0].value.code == 110
        assert world.value(run, "/mine/k") is None
    assert world.change_auth(leader, RemoveUser("ann"), root).account is None
