"""What gRPC health checking and ``Status.errors`` report about faulty members."""

import pytest

from kvd.frontend.v3.calls import Caller, join_chunks
from kvd.store.protobuf import messages as pb
from kvd.testing import InMemoryCluster
from tests.unit.frontend.v3.outlet import Outlet

SERVING, NOT_SERVING = 1, 2


@pytest.fixture
def cluster():
    with InMemoryCluster(3) as cluster:
        cluster.wait_for_leader()
        yield cluster


def followers(cluster):
    return [member for member in cluster.members if not member.is_leader]


def rpc(member, path):
    return member._host.parts.v3_api.rpcs[path]


def watch_health(member):
    """Return a function that lists the statuses that a health stream has sent."""
    outlet = Outlet(pb.HealthCheckResponse)
    stream = rpc(member, "/grpc.health.v1.Health/Watch").open(Caller(), outlet)
    stream.on_request(pb.HealthCheckRequest())
    return lambda: [response.status for response in outlet.responses]


def status_errors(cluster, member):
    status = rpc(member, "/etcdserverpb.Maintenance/Status")
    response = cluster.result_of(status.invoke(Caller(), pb.StatusRequest()))
    return list(pb.StatusResponse.FromString(join_chunks(response)).errors)


def test_cut_off_member_is_not_serving_until_it_has_a_leader_again(cluster):
    member, other = followers(cluster)
    statuses, other_statuses = watch_health(member), watch_health(other)
    member.isolate()
    cluster.advance(4)
    assert statuses() == [SERVING, NOT_SERVING]
    member.heal()
    cluster.advance(5)
    assert statuses() == [SERVING, NOT_SERVING, SERVING]
    assert other_statuses() == [SERVING]


@pytest.mark.parametrize("fault", ["kill", "pause", "stop"])
def test_election_leaves_the_other_members_serving(cluster, fault):
    watches = [watch_health(member) for member in followers(cluster)]
    getattr(cluster.wait_for_leader(), fault)()
    cluster.advance(5)
    assert [statuses() for statuses in watches] == [[SERVING], [SERVING]]


@pytest.mark.slow
@pytest.mark.parametrize("role", ["leader", "follower"])
def test_member_with_the_only_stuck_disk_reports_it_until_it_recovers(cluster, role):
    member = cluster.wait_for_leader() if role == "leader" else followers(cluster)[0]
    statuses = watch_health(member)
    member.slow_disk(15)
    cluster.result_of(cluster.v3_client().put("key", "value"))
    cluster.advance(7)
    assert statuses() == [SERVING, NOT_SERVING]
    assert "disk has not responded" in status_errors(cluster, member)[0]
    member.slow_disk(0)
    cluster.advance(30)
    assert (statuses()[-1], status_errors(cluster, member)) == (SERVING, [])


@pytest.mark.slow
def test_stall_of_all_disks_leaves_all_members_serving(cluster):
    watches = [watch_health(member) for member in cluster.members]
    for member in cluster.members:
        member.slow_disk(60)
    cluster.advance(20)
    assert all(
        it._host.parts.node.driver.wal_write_seconds > 5 for it in cluster.members
    )
    assert [statuses() for statuses in watches] == [[SERVING]] * 3


@pytest.mark.slow
def test_stall_of_all_disks_does_not_remove_the_member_that_stalled_first(cluster):
    first = followers(cluster)[0]
    statuses, client = watch_health(first), cluster.v3_client()
    first.slow_disk(60)
    cluster.result_of(client.put("a", "committed without the first member"))
    for member in cluster.members:
        member.slow_disk(60)
    client.put("a", "not committed").addErrback(lambda _: None)
    cluster.advance(20)
    node = first._host.parts.node
    assert node.saved_index < node.commit_index < node.last_index
    assert statuses() == [SERVING]


def test_status_names_a_nearly_full_disk(cluster, monkeypatch):
    member = followers(cluster)[0]
    monkeypatch.setattr(
        member._host.parts.storage._disk, "free_bytes", lambda _: 1 << 20
    )
    cluster.advance(2)
    (error,) = status_errors(cluster, member)
    assert "disk is nearly full" in error
