"""Tests each fault of the in-memory cluster from a client's point of view."""

import pytest
from twisted.web.client import Agent

from kvd.client import Limits, NoResponse, OutcomeUnknown
from kvd.client.v2 import Client, Event, KeyNotFound, Relisted, Unauthorized
from kvd.testing import InMemoryCluster, InMemoryMember, WaitTimeout
from tests.support.sizes import sized


def value(where, client, key, **options):
    return where.result_of(client.get(key, **options)).node.value


# -- members ----------------------------------------------------------------------


def test_new_leader_is_elected_after_the_leader_is_dropped(cluster):
    client = cluster.client()
    cluster.result_of(client.set("/a", "1"))

    dropped = cluster.drop_leader()
    assert not dropped.is_running
    assert cluster.leader is None
    leader = cluster.wait_for_leader()

    assert leader is not dropped
    assert value(cluster, client, "/a", quorum=True) == "1"


def test_no_leader_is_elected_without_a_quorum(cluster):
    cluster.drop_leader()
    cluster.drop_leader()

    with pytest.raises(WaitTimeout, match="for a leader"):
        cluster.wait_for_leader(seconds=20)


@pytest.mark.slow
def test_isolated_member_serves_only_stale_reads(cluster):
    cut, *others = cluster.members
    majority, alone = cluster.client(*others), cluster.client(cut)
    before = cluster.result_of(majority.set("/a", "old"))
    cluster.settle()

    cut.isolate()
    cluster.wait_for_leader(other_than=cut)
    now = cluster.result_of(majority.set("/a", "new"))

    stale = cluster.result_of(alone.get("/a", quorum=False))
    assert stale.node.value == "old"
    assert before.etcd_index <= stale.etcd_index < now.etcd_index
    assert cut.etcd_index < others[0].etcd_index
    with pytest.raises(NoResponse, match="timed out"):
        cluster.result_of(alone.get("/a"))
    with pytest.raises(NoResponse, match="no leader"):
        cluster.result_of(alone.set("/a", "nobody hears it"))


def test_isolated_member_catches_up_after_the_partition_heals(cluster):
    leader = cluster.leader
    leader.isolate()
    other = cluster.wait_for_leader(other_than=leader)
    cluster.result_of(cluster.client(other).set("/a", "new"))

    cluster.heal()
    cluster.advance(2)

    assert value(cluster, cluster.client(leader), "/a", quorum=True) == "new"
    assert not leader.is_leader


@pytest.mark.slow
def test_healing_one_isolated_member_leaves_the_other_isolated(cluster):
    first, second, _ = cluster.members
    first.isolate()
    second.isolate()

    first.heal()
    cluster.advance(5)
    with pytest.raises(NoResponse, match="no leader"):
        cluster.result_of(cluster.client(second).set("/a", "1"))
    second.heal()

    cluster.result_of(cluster.client(second).set("/a", "1"))


@pytest.mark.slow
def test_split_cluster_stays_available_on_the_majority_side():
    with InMemoryCluster(5) as cluster:
        leader = cluster.leader
        others = [member for member in cluster.members if member is not leader]
        fewer, more = [leader, others[0]], others[1:]

        cluster.split(*fewer)
        assert cluster.wait_for_leader(other_than=leader) in more
        cluster.result_of(cluster.client(*more).set("/a", "1"))
        with pytest.raises(OutcomeUnknown):
            cluster.result_of(cluster.client(*fewer).set("/a", "2"))

        cluster.heal()
        cluster.advance(2)
        assert value(cluster, cluster.client(*fewer), "/a", quorum=True) == "1"


def test_client_fails_over_from_an_unreachable_member(cluster):
    out, other, _ = cluster.members
    client = cluster.client(out, other)
    assert cluster.result_of(client.get("/")).endpoint == out.url
    out.isolate(members=False, clients=True)
    before = cluster.seconds

    assert cluster.result_of(client.get("/")).endpoint == other.url
    assert 0.3 < cluster.seconds - before < 1  # The open connection was silent.

    with pytest.raises(NoResponse, match="timeout"):
        cluster.result_of(cluster.client(out).get("/"))


def test_request_to_an_unreachable_member_arrives_after_the_partition_heals(member):
    client = member.client()
    member.result_of(client.get("/"))
    member.isolate(clients=True)
    written = client.set("/a", "1")
    member.advance(3)
    assert not written.called

    member.heal()

    assert member.result_of(written, seconds=0.1).node.value == "1"


@pytest.mark.parametrize("how", ["kill", "power_cut", "stop"])
def test_member_keeps_its_data_across_a_restart(member, how):
    client = member.client()
    member.result_of(client.set("/a", "1"))

    getattr(member, how)()
    assert not member.is_running
    with pytest.raises(NoResponse, match="refused"):
        member.result_of(client.get("/a"))
    member.start()
    member.wait_until_serving()

    assert value(member, client, "/a") == "1"


@pytest.mark.parametrize("how", ["kill", "stop"])
def test_watch_survives_a_member_restart(member, how):
    client = member.client()
    watch = client.watch("/a")
    member.result_of(watch.start())
    changed = watch.next()
    member.settle()

    getattr(member, how)()
    member.restart()
    member.result_of(client.set("/a", "1"))

    assert member.result_of(changed).node.value == "1"


def test_stopping_leader_transfers_leadership_and_finishes_requests(cluster):
    leader = cluster.leader
    written = cluster.client(leader).set("/a", "1")
    leader.stop()

    assert not leader.is_running
    assert cluster.leader not in {None, leader}
    assert cluster.result_of(written).node.value == "1"


def test_using_a_killed_member_raises_the_not_running_error(member):
    member.kill()

    down = (lambda: member.etcd_index, lambda: member.member_id)
    for action in (member.pause, member.resume, *down):
        with pytest.raises(RuntimeError, match="m1 is not running"):
            action()
    assert not member.is_leader
    assert not member.is_serving
    member.stop()
    assert "m1" in repr(member)


def test_paused_member_handles_requests_only_after_resume(member):
    client = member.client()
    member.pause()
    written = client.set("/a", "1")
    member.advance(1)
    assert not written.called

    member.resume()

    assert member.result_of(written).node.value == "1"


def test_a_paused_leader_is_replaced(cluster):
    leader = cluster.leader
    leader.pause()

    assert cluster.wait_for_leader(other_than=leader) is not leader
    cluster.heal()
    cluster.advance(2)
    assert not leader.is_leader


def test_slow_disk_delays_writes_but_not_reads(member):
    client = member.client()
    member.slow_disk(3.0)
    before = member.seconds

    member.result_of(client.set("/a", "1"))
    after = member.seconds
    member.result_of(client.get("/a"))

    assert after - before > 1
    assert member.seconds - after < 0.1
    with pytest.raises(ValueError, match="negative"):
        member.slow_disk(-1)


@pytest.mark.parametrize("count", [1, 3][:: sized(1, small=2)])
def test_graceful_stop_saves_the_writes_that_a_slow_disk_was_missing(cluster, count):
    leader = cluster.wait_for_leader()
    slow = next(member for member in cluster.members if member is not leader)
    node, client = slow._host.parts.node, cluster.client()
    cluster.advance(1)
    slow.slow_disk(3.0)
    for number in range(count):
        cluster.result_of(client.set("/a", str(number)))
    cluster.advance(0.1)
    served = node.applied_index
    assert node.saved_index < served

    slow.stop()

    assert node.saved_index >= served


def test_watch_relists_after_the_event_history_is_cleared(cluster):
    client = cluster.client()
    first = cluster.result_of(client.set("/a", "1"))
    cluster.result_of(client.set("/a", "2"))
    watch = client.watch("/a", after_index=first.etcd_index)

    cluster.clear_history()

    change = cluster.result_of(watch.next())
    assert isinstance(change, Relisted)
    assert change.node.value == "2"
    following = watch.next()
    cluster.settle()
    cluster.result_of(client.set("/a", "3"))
    event = cluster.result_of(following)
    assert isinstance(event, Event)
    assert event.node.value == "3"


def test_clear_history_works_while_a_member_is_down(cluster):
    cluster.drop_leader()
    cluster.clear_history()


# -- requests ---------------------------------------------------------------------


def test_injected_failure_reports_unknown_outcome_without_applying_the_write(member):
    client = member.client()
    member.fail_next()

    with pytest.raises(
        OutcomeUnknown, match=r"status 500: .*fault injected by the test"
    ):
        member.result_of(client.set("/a", "1"))
    with pytest.raises(KeyNotFound):
        member.result_of(client.get("/a"))


def test_failed_read_is_retried_on_another_member(cluster):
    client = cluster.client()
    cluster.fail_next(2, status=503)
    assert cluster.result_of(client.get("/")).node.dir

    cluster.fail_next(3)
    with pytest.raises(NoResponse):
        cluster.result_of(client.get("/"))


def test_injected_lost_response_applies_the_write_and_reports_unknown_outcome(member):
    client = member.client()
    member.lose_next_response()

    with pytest.raises(OutcomeUnknown):
        member.result_of(client.set("/a", "1"))
    assert value(member, client, "/a") == "1"


def test_injected_lost_request_skips_the_write_and_reports_unknown_outcome(member):
    client = member.client()
    member.lose_next_request()

    with pytest.raises(OutcomeUnknown):
        member.result_of(client.set("/a", "1"))
    with pytest.raises(KeyNotFound):
        member.result_of(client.get("/a"))


def test_read_raises_no_response_error_after_three_lost_responses(member):
    client = member.client()
    for _ in range(2):
        member.lose_next_response(method="GET")
    member.result_of(client.get("/"))
    for _ in range(3):
        member.lose_next_response(method="GET")
    with pytest.raises(NoResponse):
        member.result_of(client.get("/", quorum=True))


def test_watch_misses_no_event_after_a_lost_response(member):
    client = member.client()
    watch = client.watch("/a")
    member.result_of(watch.start())
    member.lose_next_response(key="/a")
    changed = watch.next()
    member.settle()

    member.result_of(client.set("/b", "1"))
    member.result_of(client.set("/a", "1"))

    assert member.result_of(changed).node.value == "1"


def test_injected_fault_applies_only_to_the_matching_member_method_and_key(cluster):
    first, second, _ = cluster.members
    first.fail_next(method="PUT", key="/a/")

    cluster.result_of(cluster.client(second).set("/a", "1"))
    client = cluster.client(first)
    cluster.result_of(client.set("/b", "1"))
    cluster.result_of(client.get("/a"))
    with pytest.raises(OutcomeUnknown):
        cluster.result_of(client.set("/a", "2"))
    cluster.result_of(client.set("/a", "3"))


def test_delayed_request_is_handled_after_the_delay(member):
    client = member.client()
    member.delay_next(4.0)
    before = member.seconds

    member.result_of(client.set("/a", "1"))
    assert 4 < member.seconds - before < 4.5
    member.delay_next(4.0)
    assert value(member, client, "/a") == "1"


def test_delayed_watch_still_receives_its_event(member):
    client = member.client()
    watch = client.watch("/a")
    member.result_of(watch.start())
    member.delay_next(1.0, method="GET", key="/a")
    changed = watch.next()
    member.advance(2)

    member.result_of(client.set("/a", "1"))
    assert member.result_of(changed).node.value == "1"


def test_delayed_request_is_dropped_when_its_client_disconnects(member):
    client = member.client(limits=Limits(request_seconds=1.0))
    member.delay_next(4.0)

    with pytest.raises(OutcomeUnknown, match="no response within 1 s"):
        member.result_of(client.set("/a", "1"))
    member.advance(10)
    with pytest.raises(KeyNotFound):
        member.result_of(client.get("/a"))


def test_invalid_fault_arguments_are_rejected(member):
    with pytest.raises(ValueError, match="must be a server error"):
        member.fail_next(status=404)
    with pytest.raises(ValueError, match="count must be at least 1"):
        member.fail_next(0)
    with pytest.raises(ValueError, match="negative"):
        member.delay_next(-1.0)


def test_number_of_pending_injected_faults_is_limited(member, monkeypatch):
    monkeypatch.setattr("kvd.testing.memory.fault_plan.PLANNED_MAX", 3)
    for _ in range(3):
        member.fail_next()

    with pytest.raises(ValueError, match="3 injected faults"):
        member.fail_next()
    with pytest.raises(NoResponse):
        member.result_of(member.client().get("/"))


# -- Other features of a member --------------------------------------------------------


def test_v2_authentication_works_in_memory(member):
    client = member.client()
    member.result_of(client.auth.create_user("root", "secret"))
    member.result_of(client.auth.enable())
    root = member.client(auth=("root", "secret"))
    assert member.result_of(root.auth.enabled())
    wrong = member.client(auth=("root", "wrong"))
    with pytest.raises(Unauthorized):
        member.result_of(wrong.set("/a", "1"))


def test_client_discovers_the_in_memory_members(cluster):
    client = cluster.client(cluster.members[0], sync_seconds=60)
    cluster.result_of(client.get("/"))

    assert sorted(client.endpoints) == sorted(cluster.endpoints)
    version = cluster.result_of(client.version())
    assert version.cluster.endswith(".0")
    assert version.cluster[:3] == version.server[:3]
    assert cluster.result_of(client.health())
    assert cluster.result_of(client.stats())["name"] == "m1"


@pytest.mark.parametrize("page", ["metrics", "debug/vars", "v2/stats/store", "health"])
def test_metrics_health_and_stats_endpoints_are_served(member, page):
    agent = Agent(member.reactor)
    url = f"{member.url}/{page}".encode()

    assert member.result_of(agent.request(b"GET", url)).code == 200
    member.settle()


def test_client_created_by_application_code_reaches_the_in_memory_cluster(member):
    client = Client(member.reactor, [member.url])
    member.result_of(client.set("/a", "1"))
    member.result_of(client.close())


def test_number_of_clients_is_limited(member, monkeypatch):
    monkeypatch.setattr("kvd.testing.memory.cluster.CLIENTS_MAX", 2)
    member.client()
    member.client()

    with pytest.raises(RuntimeError, match="2 clients"):
        member.client()


def test_two_in_memory_clusters_are_independent():
    with InMemoryMember() as one, InMemoryCluster() as other:
        one.result_of(one.client().set("/a", "1"))
        with pytest.raises(KeyNotFound):
            other.result_of(other.client().get("/a"))
