"""Tests for the client's listing of changes, against members in memory."""

from datetime import UTC, datetime, timedelta

import pytest

from kvd.client import RequestRejected
from kvd.client.v3 import Compacted, PermissionDenied, Put, Txn, prefix
from kvd.testing import InMemoryMember
from kvd.testing.memory.host import EPOCH_NS
from tests.support.secured_cluster import SecuredCluster
from tests.unit.cli.kvctl.commands.v3.changes import shift_clock


@pytest.fixture
def member():
    with InMemoryMember() as served:
        yield served


def pass_time(member):
    member.advance(1)
    moment = datetime.fromtimestamp(EPOCH_NS / 1e9 + member.seconds, UTC)
    member.advance(1)
    return moment


def test_changes_have_their_values_and_times_within_the_namespace(member):
    client = member.v3_client(namespace="/shop")
    start = pass_time(member)
    member.result_of(client.put("/a", "1"))
    member.result_of(member.v3_client().put("/other", "1"))
    member.result_of(client.delete("/a"))
    deletion, put = member.result_of(client.history(prefix(""), previous=True))
    assert (put.kv.name, put.kv.text, put.previous) == ("/a", "1", None)
    assert (deletion.removed, deletion.revision, deletion.previous) == (True, 4, put.kv)
    assert (put.user, put.cause) == ("", "write")
    assert start < put.time < start + timedelta(seconds=2)


def test_wrong_clock_widens_the_start_and_rejects_the_end(member):
    client = member.v3_client()
    shift_clock(member, 600)
    member.result_of(client.put("/a", "early"))
    shift_clock(member, -600)
    moment = pass_time(member)
    history = member.result_of(client.history("/a", since=moment))
    assert (len(history), history.widened) == (1, True)
    assert not member.result_of(client.history("/a")).widened
    with pytest.raises(RequestRejected, match="between 1 and 2"):
        member.result_of(client.history("/a", until=moment))


def test_bounds_select_changes(member):
    client, times = member.v3_client(), []
    for value in "123":
        member.result_of(client.put("/a", value))
        times.append(pass_time(member))

    def values(**bounds):
        history = member.result_of(client.history("/a", **bounds))
        return "".join(change.kv.text for change in history), history.more

    assert values(since=times[0], until=times[1]) == ("2", False)
    assert values(revision=3) == ("21", False)
    assert values(limit=2) == ("32", True)


def test_listing_reads_all_pages(member):
    client = member.v3_client()
    puts = [Put(f"/{number}", "") for number in range(1200)]
    groups = [Txn(then=puts[start : start + 60]) for start in range(0, 1200, 60)]
    member.result_of(client.txn(then=groups))
    history = member.result_of(client.history(prefix("/")))
    assert len(history) == len({change.kv.key for change in history}) == 1200


def test_compaction_is_reported_and_rejects_earlier_bounds(member):
    client = member.v3_client()
    member.result_of(client.put("/a", "1"))
    before = pass_time(member)
    assert member.result_of(client.history("/a")).compacted == 0
    member.result_of(client.compact(member.result_of(client.put("/a", "2"))))
    assert member.result_of(client.history("/a")).compacted == 3
    for bound in ({"until": before}, {"revision": 2}):
        with pytest.raises(Compacted):
            member.result_of(client.history("/a", **bound))


def test_time_without_a_zone_is_rejected(member):
    with pytest.raises(ValueError, match="since needs a time zone"):
        member.v3_client().history("/a", since=datetime.fromisoformat("2026-12-26"))


def test_user_sees_who_changed_only_the_keys_that_it_may_read():
    with SecuredCluster(1) as cluster:
        cluster.add_user("ann", "READWRITE /ann/*")
        cluster.enable()
        ann = cluster.v3("ann")
        cluster.result_of(ann.put("/ann/a", "1"))
        cluster.result_of(cluster.v3("root").put("/ann/a", "2"))
        history = cluster.result_of(ann.history(prefix("/ann/")))
        assert [change.user for change in history] == ["root", "ann"]
        with pytest.raises(PermissionDenied):
            cluster.result_of(ann.history(prefix("/")))
