"""Tests for ``kvctl move`` with concurrent writes, failures and unusual keys."""

from contextlib import closing
from random import Random

import attrs
import pytest
from twisted.internet.defer import CancelledError, Deferred

from kvd.cli.kvctl.commands.move.migration import Migration
from kvd.cli.kvctl.commands.move.migrator import StoreMigrator
from kvd.cli.kvctl.errors import CommandError
from kvd.cli.kvctl.transfer.clients import ClusterClients
from kvd.cli.kvctl.transfer.v2_store import V2AsV3Store
from kvd.cli.kvctl.transfer.v3_store import LeaseMirror, V3Store
from kvd.client import Limits, RequestRejected
from kvd.client.v3 import Delete, Put
from kvd.testing.disk import SimulatedDisk
from tests.support.sizes import sized
from tests.unit.cli.kvctl.commands.move.move_helpers import slow_down_reads
from tests.unit.cli.kvctl.commands.move.two_clusters import Cluster, TwoClusters
from tests.unit.cli.kvctl.transfer.files import store_old_bytes

UNUSUAL_KEYS = {
    b"/a/\xff\x00": b"\x00\xff",
    b"a": b"",
    b"/a": b"1",
    b"/a/": b"2",
    b"/a-b": b"3",
}


def put_all(cluster, keys):
    cluster.result_of(cluster.v3.txn(then=[Put(*item) for item in keys.items()]))


def test_binary_v3_keys_are_migrated_unchanged(clusters):
    put_all(clusters.source, UNUSUAL_KEYS)
    move = clusters.run_migration(clusters.move(3))
    assert move.is_equal
    assert clusters.target.values_by_key() == clusters.source.values_by_key()
    assert len(clusters.target.values_by_key()) == len(UNUSUAL_KEYS)


def test_v2_tree_is_migrated_with_ttls(clusters):
    source = clusters.source
    for key, value in {"/a/b": "1", "/a-b": "2", "/a/ä +%": "", "/a.b/c": "3"}.items():
        source.result_of(source.v2.set(key, value))
    source.result_of(source.v2.mkdir("/empty"))
    source.result_of(source.v2.mkdir("/brief", ttl=500))
    source.result_of(source.v2.create_in_order("/queue", "first"))
    source.result_of(source.v2.set("/brief/session", "ann", ttl=300))
    clusters.run_migration(clusters.move(2))
    assert clusters.target.tree() == source.tree()
    for key, ttl in {"/brief": 500, "/brief/session": 300}.items():
        left = clusters.target.result_of(clusters.target.v2.get(key)).node.ttl
        assert ttl - 10 < left <= ttl


def test_directory_that_already_exists_on_the_target_gets_its_ttl_from_the_source(
    clusters,
):
    source, target = clusters.source, clusters.target
    source.result_of(source.v2.mkdir("/brief", ttl=500))
    source.result_of(source.v2.mkdir("/plain"))
    source.result_of(source.v2.set("/brief/a/b", "1"))
    for key in ("/brief/a/b", "/plain/c"):
        target.result_of(target.v2.set(key, "1"))
    clusters.run_migration(clusters.move(2), delete_others=True)
    assert target.tree() == source.tree()
    assert target.result_of(target.v2.get("/brief")).node.ttl > 400


def test_writes_during_migration_reach_the_target(clusters):
    source, target = clusters.source, clusters.target
    put_all(source, {"/kept": "1", "/removed": "1"})
    source.result_of(source.v2.set("/removed/a", "1"))
    move = clusters.move(2, 3, when_equal=False)
    clusters.finish(clusters.start(move.prepare_target(delete_others=False)))
    results = clusters.start(move.run())
    clusters.until(lambda: all(item.lag.is_in_sync for item in move.migrators))
    source.result_of(source.v3.txn(then=[Put("/new", "2"), Delete("/removed")]))
    source.result_of(source.v2.set("/new", "2"))
    source.result_of(source.v2.delete("/removed", recursive=True))
    clusters.until(
        lambda: "/new" in target.values_by_key() and "/removed" not in target.tree()
    )
    assert target.values_by_key() == {
        "/kept": "1",
        "/new": "2",
        "kvctl-move": target.values_by_key()["kvctl-move"],
    }
    assert not results
    move.request_switchover()
    clusters.finish(results)
    assert "stop all clients that write to the source now" in clusters.messages
    assert target.values_by_key() == source.values_by_key()
    assert target.tree() == source.tree() == {"/new": "2"}


def test_lease_copied_to_the_target_keeps_its_id_and_lives_as_long_as_on_the_source(
    clusters,
):
    source, target = clusters.source, clusters.target
    lease = source.result_of(source.v3.lease(3))
    source.result_of(source.v3.put("/session", "ann", lease=lease))
    move = clusters.move(3, when_equal=False)
    clusters.finish(clusters.start(move.prepare_target(delete_others=False)))
    results = clusters.start(move.run())
    before = source.member.seconds
    clusters.until(lambda: source.member.seconds > before + 9)
    (found,) = target.result_of(target.v3.range("/session")).kvs
    assert found.lease == lease.id
    source.result_of(lease.release())
    clusters.until(lambda: "/session" not in target.values_by_key())
    move.request_switchover()
    clusters.finish(results)


def test_key_whose_lease_is_renewed_in_its_last_second_is_copied(clusters):
    source, move = clusters.source, clusters.move(3, quiet=2)
    source.result_of(source.side.call("lease/grant", ID=7, TTL=5))
    source.result_of(source.side.call("kv/put", key=b"/session", lease=7))
    clusters.finish(clusters.start(move.prepare_target(delete_others=False)))
    source.result_of(source.side.call("lease/keepalive", ID=7))
    source.member.advance(4.05)
    source.v3.clock.callLater(
        0.85, lambda: clusters.start(source.side.call("lease/keepalive", ID=7))
    )
    clusters.finish(clusters.start(move.run()))
    assert move.is_equal
    assert "/session" in clusters.target.values_by_key()


@pytest.mark.parametrize("lease", [7, -7])
def test_lease_that_is_always_renewed_late_stays_alive_on_the_target(clusters, lease):
    """The source reports a TTL of 0 in a lease's last second."""
    source, target = clusters.source, clusters.target
    source.result_of(source.side.call("lease/grant", ID=lease, TTL=5))
    mirror = LeaseMirror(source.side, target.side)
    clusters.finish(clusters.start(mirror.grant(lease)))
    target.result_of(target.side.call("kv/put", key=b"/session", lease=lease))
    for _ in range(3):
        source.result_of(source.side.call("lease/keepalive", ID=lease))
        source.member.advance(4.2)
        target.member.advance(3)
        clusters.finish(clusters.start(mirror.renew_due_leases()))
    assert (mirror.count, target.values_by_key()) == (1, {"/session": ""})


def start_and_sync(clusters, *apis):
    """Start a migration and wait until it is in sync. Return it and its result list."""
    move = clusters.move(*apis, when_equal=False)
    clusters.finish(clusters.start(move.prepare_target(delete_others=False)))
    results = clusters.start(move.run())
    clusters.until(lambda: all(item.lag.is_in_sync for item in move.migrators))
    return move, results


def switch_over(clusters, move, results):
    move.request_switchover()
    clusters.finish(results)
    assert move.is_equal
    assert clusters.target.values_by_key() == clusters.source.values_by_key()
    assert clusters.target.tree() == clusters.source.tree()


@pytest.mark.slow
def test_compaction_on_the_source_makes_the_migration_compare_the_clusters_again(
    clusters,
):
    source, target = clusters.source, clusters.target
    put_all(source, {"/a": "1", "/b": "1"})
    source.result_of(source.v2.set("/a/b", "1"))
    move, results = start_and_sync(clusters, 2, 3)
    target.member.stop()  # blocks the migration's writes
    for number in range(5):
        put_all(source, {"/a": f"{number}", f"/new/{number}": "2"})
        source.result_of(source.v2.set("/a/b", f"{number}"))
        source.result_of(source.v2.set(f"/a/{number}", "2"))
    clusters.until(lambda: any("for the target" in line for line in clusters.messages))
    source.result_of(source.v3.delete("/b"))
    source.result_of(
        source.v3.compact(source.result_of(source.v3.range("/a")).revision)
    )
    source.member.clear_history()
    source.member.restart()
    target.member.advance(5)  # the migration retries and gets connection refused
    target.member.start()
    switch_over(clusters, move, results)


def test_resumed_migration_applies_deletes_made_while_interrupted(
    clusters,
):
    source, target = clusters.source, clusters.target
    put_all(source, {"/kept": "1", "/removed": "1"})
    source.result_of(source.v2.set("/removed", "1"))
    source.result_of(source.v2.set("/kept", "1"))
    first = clusters.move(2, 3, when_equal=False)
    clusters.finish(clusters.start(first.prepare_target(delete_others=False)))
    running = Deferred.fromCoroutine(first.run())
    results = []
    running.addBoth(results.append)
    clusters.until(
        lambda: "/removed" in target.values_by_key() and "/removed" in target.tree()
    )
    running.cancel()
    clusters.until(lambda: results)
    source.result_of(source.v3.delete("/removed"))
    source.result_of(source.v2.delete("/removed"))
    clusters.run_migration(clusters.move(2, 3), delete_others=True)
    assert target.values_by_key() == source.values_by_key() == {"/kept": "1"}
    assert target.tree() == {"/kept": "1"}


@pytest.mark.parametrize("api", [2, 3])
def test_resuming_does_not_erase_what_clients_wrote_to_the_target(clusters, api):
    source, target = clusters.source, clusters.target
    put_all(source, {"/a": "1"})
    source.result_of(source.v2.set("/a", "1"))
    first = clusters.move(api)
    clusters.finish(clusters.start(first.prepare_target(delete_others=False)))
    target.result_of((target.v2.set if api == 2 else target.v3.put)("/new", "mine"))
    with pytest.raises(CommandError, match="unfinished move") as caught:
        clusters.run_migration(clusters.move(api))
    assert "--delete-others" in caught.value.hint
    assert (target.tree() if api == 2 else target.values_by_key())["/new"] == "mine"


@pytest.mark.slow
def test_resumed_migration_renews_leases_of_already_copied_keys(clusters):
    source, target = clusters.source, clusters.target
    lease = source.result_of(source.v3.lease(6))
    source.result_of(source.v3.put("/session", "ann", lease=lease))
    clusters.run_migration(clusters.move(3))
    move = clusters.move(3, when_equal=False)
    clusters.finish(clusters.start(move.prepare_target(delete_others=True)))
    results = clusters.start(move.run())
    before = source.member.seconds
    clusters.until(lambda: source.member.seconds > before + 12)
    assert "/session" in target.values_by_key()
    switch_over(clusters, move, results)
    source.result_of(lease.release())


def test_leases_without_keys_are_migrated(clusters):
    """A client waiting for a lock has such a lease and keeps renewing it."""
    source, target = clusters.source, clusters.target
    source.result_of(source.side.call("lease/grant", ID=1, TTL=60))
    move, results = start_and_sync(clusters, 3)
    source.result_of(source.side.call("lease/grant", ID=2, TTL=60))
    switch_over(clusters, move, results)
    found = target.result_of(target.side.call("lease/leases"))
    assert {int(item["ID"]) for item in found["leases"]} == {1, 2}


def lose_data(cluster):
    """Restart a member with an empty disk, keeping the same cluster ID."""
    cluster.member.kill()
    cluster.member._host.disk = SimulatedDisk(Random(0))
    cluster.member.start()
    cluster.member.wait_until_serving()


@pytest.mark.parametrize("api", [2, 3])
def test_migration_does_not_delete_target_keys_if_the_source_has_lost_its_data(
    clusters, api
):
    source, target = clusters.source, clusters.target
    for number in range(9):
        put_all(source, {f"/{number}": "1"})
        source.result_of(source.v2.set(f"/{number}", "1"))
    _, results = start_and_sync(clusters, api)
    lose_data(source)
    with pytest.raises(CommandError, match="has lost writes"):
        clusters.finish(results)
    with pytest.raises(CommandError, match="--delete-others"):
        clusters.run_migration(clusters.move(api))
    held = target.tree() if api == 2 else target.values_by_key()
    assert {f"/{number}" for number in range(9)} <= held.keys()


@pytest.mark.parametrize("api", [2, 3])
def test_migration_fails_if_source_urls_start_pointing_to_the_target(clusters, api):
    """Otherwise the target would be compared with itself and always match."""
    _, results = start_and_sync(clusters, api)
    there, here = clusters.source.side, clusters.target.side
    there.v2, there.v3 = here.v2, here.v3
    with pytest.raises(CommandError, match="point to the target"):
        clusters.finish(results)


@pytest.mark.parametrize("api", [2, 3])
def test_migration_from_a_cluster_to_itself_is_rejected(clusters, api):
    """Two reads of one cluster would differ by concurrent writes, and revert them."""
    source = clusters.source
    put_all(source, {"/a": "1"})
    source.result_of(source.v2.set("/a", "1"))
    clusters.target.side = source.side
    with pytest.raises(CommandError, match="are the same cluster"):
        clusters.run_migration(clusters.move(api), delete_others=True)
    assert source.values_by_key() == source.tree() == {"/a": "1"}
    clusters.target.side = ClusterClients(
        "target", clusters.target.v2, clusters.target.v3, print
    )
    clusters.run_migration(clusters.move(api))  # no marker was left behind


@pytest.mark.parametrize("api", [2, 3])
def test_target_with_existing_keys_requires_the_delete_others_flag(clusters, api):
    source, target = clusters.source, clusters.target
    put_all(source, {"/a": "new"})
    source.result_of(source.v2.set("/a", "new"))
    put_all(target, {"/a": "old", "/b": "1"})
    target.result_of(target.v2.set("/a", "old"))
    with pytest.raises(CommandError, match="--delete-others"):
        clusters.run_migration(clusters.move(api))
    assert target.values_by_key() == {"/a": "old", "/b": "1"}
    assert target.tree() == {"/a": "old"}
    clusters.run_migration(clusters.move(2, 3), delete_others=True)
    assert target.values_by_key() == target.tree() == {"/a": "new"}
    # The former source is now protected like any other live cluster.
    with pytest.raises(CommandError, match="--delete-others"):
        clusters.run_migration(clusters.move(api, back=True))


def test_source_cluster_that_is_itself_an_unfinished_migration_target_is_rejected(
    clusters,
):
    put_all(clusters.source, {"/a": "1"})
    start_and_sync(clusters, 3)
    with pytest.raises(CommandError, match="are not swapped"):
        clusters.run_migration(clusters.move(3, back=True), delete_others=True)


def test_migration_waits_while_target_has_nospace_alarm(clusters):
    source, target = clusters.source, clusters.target
    put_all(source, {"/a": "1"})
    move, results = start_and_sync(clusters, 2, 3)
    alarm = {"action": "ACTIVATE", "alarm": "NOSPACE"}
    target.result_of(target.v3.call("maintenance/alarm", alarm))
    put_all(source, {"/b": "1"})
    clusters.until(lambda: any("space exceeded" in line for line in clusters.messages))
    target.result_of(
        target.v3.call("maintenance/alarm", alarm | {"action": "DEACTIVATE"})
    )
    switch_over(clusters, move, results)


def test_oversized_value_is_rejected_instead_of_retried():
    """ "Request too large" has the same status as a full target, which is retried."""
    with closing(TwoClusters()) as both:
        put_all(both.source, {"/a": "1"})
        move = both.move(3)
        source = both.source.side
        move.migrators[0].source = OversizedSource(
            source, LeaseMirror(source, both.target.side)
        )
        both.run_migration(move)
        assert move.migrators[0].comparison.rejected.count == 1


class OversizedSource(V3Store):
    """A source with a higher ``max-request-bytes`` than the target."""

    async def records(self, only=None):
        async for item in super().records(only):
            yield attrs.evolve(item, value=b"x" * (sized(12, small=3) << 20))


@pytest.mark.slow
def test_switchover_waits_until_the_source_has_had_no_writes_for_the_quiet_period(
    clusters,
):
    source = clusters.source
    put_all(source, {"/a": "1"})
    move = clusters.move(2, 3, quiet=4)
    clusters.finish(clusters.start(move.prepare_target(delete_others=False)))
    results = clusters.start(move.run())
    for number in range(4):
        before = source.member.seconds
        clusters.until(lambda before=before: source.member.seconds > before + 3)
        assert not results
        put_all(source, {"/a": f"{number}"})
    switch_over(clusters, move, results)


@pytest.mark.slow
def test_explicit_delete_of_a_leased_key_on_the_source_delays_the_switchover(clusters):
    source = clusters.source
    source.result_of(source.side.call("lease/grant", ID=1, TTL=600))
    for number in range(5):
        source.result_of(source.side.call("kv/put", key=b"/%d" % number, lease=1))
    move = clusters.move(3, quiet=4)
    clusters.finish(clusters.start(move.prepare_target(delete_others=False)))
    results = clusters.start(move.run())
    for number in range(4):
        before = source.member.seconds
        clusters.until(lambda before=before: source.member.seconds > before + 3)
        assert not results
        source.result_of(source.v3.delete(f"/{number}"))
    switch_over(clusters, move, results)


def test_leased_keys_are_copied_again_if_their_lease_is_lost_only_on_the_target(
    clusters,
):
    source, target = clusters.source, clusters.target
    lease = source.result_of(source.v3.lease(6))
    source.result_of(source.v3.put("/session", "ann", lease=lease))
    move = clusters.move(3, quiet=9)
    clusters.finish(clusters.start(move.prepare_target(delete_others=False)))
    results = clusters.start(move.run())
    before = source.member.seconds
    clusters.until(lambda: source.member.seconds > before + 4)
    target.result_of(target.side.call("lease/revoke", ID=lease.id))
    switch_over(clusters, move, results)
    source.result_of(lease.release())


def test_writes_outside_the_migrated_prefix_do_not_delay_the_switchover(clusters):
    source = clusters.source
    source.result_of(source.v2.set("/app/a", "1"))
    move = clusters.move(2, quiet=2)
    (only,), target = move.migrators, clusters.target.side
    only.source = V2AsV3Store(source.side, "/app")
    only.target = V3Store(target, LeaseMirror(target, target), b"/app/")
    clusters.finish(clusters.start(move.prepare_target(delete_others=False)))
    results = clusters.start(move.run())
    clusters.until(lambda: source.result_of(source.v2.set("/other", "1")) and results)
    assert move.is_equal
    assert clusters.target.values_by_key() == {"/app/a": "1"}


def test_migration_of_a_large_store_is_reported_as_unequal_if_a_write_is_rejected(
    clusters,
):
    source, target = clusters.source, clusters.target
    for item in (source, target):
        put_all(item, {"/a": item.side.name} | dict.fromkeys("bcdefgh", "1"))
    move = clusters.move(3)
    (only,) = move.migrators
    only.small_store_keys = 3
    only.target = RejectingTarget(target.side, LeaseMirror(source.side, target.side))
    clusters.run_migration(move, delete_others=True)
    assert not move.is_equal


@pytest.mark.slow
@pytest.mark.parametrize(
    ("apis", "few_keys"), [((2,), 99), ((2, "/_x"), 99), ((3,), 99), ((3,), 50)]
)
def test_expiring_leases_do_not_delay_the_switchover(clusters, apis, few_keys):
    source, target = clusters.source, clusters.target
    for ttl in range(10, 70):
        source.result_of(source.v2.set(f"/{ttl}", "1", ttl=ttl))
        source.result_of(source.side.call("lease/grant", ID=ttl, TTL=ttl))
        source.result_of(source.side.call("kv/put", key=b"/%d" % ttl, lease=ttl))
    move = clusters.move(*apis, when_equal=False, quiet=2)
    move.migrators[0].small_store_keys = few_keys
    clusters.finish(clusters.start(move.prepare_target(delete_others=False)))
    results = clusters.start(move.run())
    clusters.until(lambda: "/12" not in source.tree())
    slow_down_reads(move.migrators[0].source, source.side.v3.clock, 0.04)
    move.request_switchover()
    clusters.finish(results)
    assert move.is_equal
    assert move.read_only_seconds < 5  # simulated seconds
    keys = Cluster.tree if apis[0] == 2 else Cluster.values_by_key
    assert "/40" in keys(source)
    assert keys(source).keys() <= keys(target).keys()
    assert "/13" not in keys(target)


@pytest.mark.slow
def test_copied_ttl_is_reduced_by_the_time_spent_reading_the_source(clusters):
    source, target = clusters.source, clusters.target
    for number in range(300):
        source.result_of(source.v2.set(f"/{number:03}", "1", ttl=600))
    move = clusters.move(2, when_equal=False)
    slow_down_reads(move.migrators[0].source, source.side.v3.clock, 0.03)
    clusters.finish(clusters.start(move.prepare_target(delete_others=False)))
    results = clusters.start(move.run())
    clusters.until(lambda: move.migrators[0].lag.is_in_sync)
    left = [item.result_of(item.v2.get("/299")).node.ttl for item in (source, target)]
    assert abs(left[0] - left[1]) <= 4
    switch_over(clusters, move, results)


def test_hidden_v2_key_is_copied_again_after_its_parent_directory_is_recreated(
    clusters,
):
    source, target = clusters.source, clusters.target
    source.result_of(source.v2.set_dir("/app", ttl=100))
    source.result_of(source.v2.set("/app/_x", "1"))
    source.result_of(source.v2.set("/a", "1"))
    move, results = start_and_sync(clusters, 2, "/app/_x")
    slow_down_reads(move.migrators[0].source, source.side.v3.clock, 1)
    source.result_of(
        source.v2.refresh("/app", ttl=900)
    )  # watches do not report a refresh
    switch_over(clusters, move, results)
    assert target.result_of(target.v2.get("/app/_x")).node.value == "1"


@pytest.mark.slow
def test_migration_reads_smaller_pages_if_a_response_is_too_large():
    with closing(TwoClusters(Limits(body_bytes_max=3000, request_seconds=30))) as both:
        source = both.source
        for number in range(12):
            source.result_of(
                source.v2.set(f"/{number % 3}/{number % 2}/{number}", "x" * 300)
            )
            source.result_of(source.v3.put(f"/{number}", "x" * 300))
        both.run_migration(both.move(2, 3))
        assert len(source.tree()) == 21
        assert both.target.tree() == source.tree()
        assert both.target.values_by_key() == source.values_by_key()


def test_non_utf8_v2_value_makes_the_migration_report_a_difference_on_every_run(
    clusters,
):
    """The v2 API returns invalid UTF-8 as U+FFFD."""
    source = clusters.source
    store_old_bytes(source.member, b"/raw", b"\xff")
    source.result_of(source.v2.set("/a", "1"))
    for is_rerun in (False, True):
        move = clusters.run_migration(clusters.move(2), delete_others=is_rerun)
        assert not move.is_equal
        assert len(move.migrators[0].full_comparison.lossy.lines) == 1


class SourceLosingData(V3Store):
    """A source that loses its data while it is read."""

    async def records(self, only=None):
        async for item in super().records(only):
            if item.key == b"/5":
                self.read_migration_marker = self._read_reset_marker
                return
            yield item

    async def _read_reset_marker(self):
        return 1, ""


def test_no_target_key_is_deleted_if_the_source_loses_its_data_during_a_comparison(
    clusters,
):
    source, target = clusters.source, clusters.target
    for item in (source, target):
        put_all(item, {f"/{number}": "1" for number in range(9)})
    move = clusters.move(3)
    sides = source.side, target.side
    move.migrators[0].source = SourceLosingData(source.side, LeaseMirror(*sides))
    with pytest.raises(CommandError, match="has lost writes"):
        clusters.run_migration(move, delete_others=True)
    assert len(target.values_by_key().keys() - {"kvctl-move"}) == 9


class SourceWithSilentWatch(V3Store):
    """A source whose watch never delivers an event."""

    def watch(self, after):
        return SilentWatch()


class SilentWatch:
    def next(self):
        return Deferred()

    def close(self):
        """Do nothing."""


def test_target_that_lags_behind_the_source_is_not_reported_as_in_sync(clusters):
    source = clusters.source
    put_all(source, {"/a": "1"})
    move = clusters.move(3, when_equal=False)
    (only,) = move.migrators
    only.source = SourceWithSilentWatch(
        source.side, LeaseMirror(source.side, clusters.target.side)
    )
    clusters.finish(clusters.start(move.prepare_target(delete_others=False)))
    running = Deferred.fromCoroutine(move.run())
    clusters.until(lambda: only.comparison.count)
    put_all(source, {"/a": "2"})
    clusters.until(lambda: only.lag.behind)
    assert not only.lag.is_in_sync
    running.addErrback(lambda failure: failure.trap(CancelledError))
    running.cancel()


def test_memory_for_tracking_keys_written_during_migration_is_limited(clusters):
    source, target = clusters.source, clusters.target
    for item in (source, target):
        put_all(item, {f"/{number}": "1" for number in range(9)})
    move = clusters.move(3, when_equal=False)
    (only,) = move.migrators
    only.small_store_keys, only.tracked_bytes_max = 3, 1000
    clusters.finish(clusters.start(move.prepare_target(delete_others=True)))
    results = clusters.start(move.run())
    clusters.until(lambda: only.switchover.is_ready)
    for key, is_ready in (("/x" * 300, True), ("/x" * 300, True), ("/y" * 300, False)):
        put_all(source, {key: "1"})
        clusters.until(lambda key=key: key in target.values_by_key())
        assert only.switchover.is_ready == is_ready
    switch_over(clusters, move, results)


class RejectingTarget(V3Store):
    """
    A target that rejects one key, as if its size limit were lower than the source's.
    """

    async def import_records(self, records):
        if any(item.key == b"/a" for item in records):
            raise RequestRejected(400, "etcdserver: request is too large")
        await super().import_records(records)


def test_key_that_the_target_rejects_is_reported_while_other_keys_are_migrated(
    clusters,
):
    put_all(clusters.source, {"/a": "1", "/b": "1"})
    move = clusters.move(3)
    sides = clusters.source.side, clusters.target.side
    move.migrators[0].target = RejectingTarget(sides[1], LeaseMirror(*sides))
    clusters.run_migration(move)
    assert not move.is_equal
    found = move.migrators[0].comparison
    assert [*found.different.lines] == ["/a: only in the source"]
    assert [*found.rejected.lines] == ["/a: 400: etcdserver: request is too large"]
    assert clusters.target.values_by_key().keys() == {"/b", "kvctl-move"}


def test_v2_to_v3_migration_copies_tree_and_follows_changes(clusters):
    source = clusters.source
    for key in ("/app/a", "/app/dir/b", "/app/dir-c", "/other"):
        source.result_of(source.v2.set(key, "1"))
    source.result_of(source.v2.set("/app/brief", "1", ttl=10))
    put_all(source, {"/apple": "v3"})
    leases = LeaseMirror(source.side, source.side)
    store = V3Store(source.side, leases, b"/app/")
    clock = source.side.v3.clock
    one = StoreMigrator(V2AsV3Store(source.side, "/app"), store, clock)
    move = Migration([one], leases, clock, clusters.messages.append)
    results = clusters.start(move.prepare_target(delete_others=False))
    clusters.finish(results)
    results = clusters.start(move.run())
    clusters.until(lambda: one.lag.is_in_sync)
    assert [key for key in source.values_by_key() if key.startswith("/")] == [
        *("/app/a", "/app/brief", "/app/dir-c", "/app/dir/b", "/apple")
    ]
    source.result_of(source.v2.set("/app/a", "2"))
    source.result_of(source.v2.mkdir("/app/empty"))
    source.result_of(source.v2.delete("/app/dir", recursive=True))
    clusters.until(lambda: "/app/dir/b" not in source.values_by_key())
    source.member.advance(10)
    clusters.until(lambda: "/app/brief" not in source.values_by_key())
    move.request_switchover()
    clusters.finish(results)
    assert source.values_by_key() == {"/app/a": "2", "/app/dir-c": "1", "/apple": "v3"}


def test_final_comparison_of_large_store_reads_only_changed_keys(
    clusters,
):
    source, target = clusters.source, clusters.target
    put_all(source, {f"/{number}": "1" for number in range(9)})
    move = clusters.move(3, when_equal=False)
    (only,) = move.migrators
    only.small_store_keys = 3
    clusters.finish(clusters.start(move.prepare_target(delete_others=False)))
    results = clusters.start(move.run())
    clusters.until(lambda: only.lag.is_in_sync)
    assert not only.switchover.is_ready  # the initial copy wrote too many keys to track
    move.request_switchover()
    clusters.until(lambda: only.is_switching)
    source.result_of(source.v3.txn(then=[Put("/1", "2"), Delete("/2")]))
    clusters.finish(results)
    assert only.full_comparison.count == 9
    assert only.comparison.count == 1  # the deleted key is in neither cluster
    assert move.read_only_seconds < 5  # simulated seconds
    assert move.is_equal
    assert target.values_by_key() == source.values_by_key()


class LateExpiryTarget(V3Store):
    """A target on which a lease expires slightly later than on the source."""

    counts = 0

    async def count(self):
        self.counts += 1
        return await super().count() + (self.counts == 1)


def test_key_expiry_during_the_switchover_does_not_force_comparing_all_keys(clusters):
    source, target = clusters.source, clusters.target
    for item in (source, target):
        put_all(item, {f"/{number}": "1" for number in range(9)})
    move = clusters.move(3, when_equal=False)
    (only,) = move.migrators
    only.small_store_keys = 3
    clusters.finish(clusters.start(move.prepare_target(delete_others=True)))
    results = clusters.start(move.run())
    clusters.until(lambda: only.switchover.is_ready)
    only.target = LateExpiryTarget(target.side, LeaseMirror(source.side, target.side))
    switch_over(clusters, move, results)
    assert only.target.counts > 1
    assert only.comparison.count == 0


class LateWriteSource(V3Store):
    """A source that is written to between closing the watch and the next comparison."""

    late_write = None

    def watch(self, after):
        return WriteOnCloseWatch(super().watch(after), self)

    async def read_migration_marker(self):
        if self.late_write is not None:
            write, self.late_write = self.late_write, None
            await write()
        return await super().read_migration_marker()


class WriteOnCloseWatch:
    def __init__(self, watch, store):
        self.next = watch.next
        self._watch = watch
        self._store = store

    def close(self):
        self._watch.close()
        if self._store is not None:
            client = self._store._clients.v3
            self._store.late_write = lambda: client.delete("/5")
            self._store = None


def test_source_write_just_before_the_final_comparison_still_reaches_the_target(
    clusters,
):
    source, target = clusters.source, clusters.target
    for item in (source, target):
        put_all(item, {f"/{number}": "1" for number in range(9)})
    move = clusters.move(3, when_equal=False)
    (only,) = move.migrators
    only.small_store_keys = 3
    only.source = LateWriteSource(source.side, LeaseMirror(source.side, target.side))
    clusters.finish(clusters.start(move.prepare_target(delete_others=True)))
    results = clusters.start(move.run())
    clusters.until(lambda: only.switchover.is_ready)
    complete = only.full_comparison
    switch_over(clusters, move, results)
    assert "/5" not in target.values_by_key()
    assert only.full_comparison is complete


class ExpiredLeases(LeaseMirror):
    """Reports every source lease as expired, before its keys have been deleted."""

    async def source_ttl(self, lease_id):
        return 0


def test_key_whose_lease_just_expired_does_not_count_as_a_cluster_difference(clusters):
    source, target = clusters.source, clusters.target
    lease = source.result_of(source.v3.lease(60))
    put_all(source, {"/a": "1"})
    source.result_of(source.v3.put("/session", "ann", lease=lease))
    move = clusters.move(3)
    (only,) = move.migrators
    only.target = V3Store(target.side, ExpiredLeases(source.side, target.side))
    clusters.finish(clusters.start(move.prepare_target(delete_others=False)))
    results = clusters.start(move.run())
    clusters.until(lambda: only.is_switching)
    before = source.member.seconds
    clusters.until(lambda: source.member.seconds > before + 1.5)
    source.result_of(lease.release())
    clusters.finish(results)
    assert move.is_equal
    assert target.values_by_key() == {"/a": "1"}


def test_key_deleted_on_the_target_during_the_switchover_is_copied_again(
    clusters,
):
    source, target = clusters.source, clusters.target
    put_all(source, {f"/{number}": "1" for number in range(9)})
    move = clusters.move(3)
    (only,) = move.migrators
    only.small_store_keys = 3
    clusters.finish(clusters.start(move.prepare_target(delete_others=False)))
    results = clusters.start(move.run())
    clusters.until(lambda: only.is_switching)
    target.result_of(target.v3.delete("/5"))
    clusters.finish(results)
    assert target.values_by_key() == source.values_by_key()


@pytest.mark.slow
def test_progress_bar_shows_compared_keys_then_replication_lag(clusters):
    source, target, shown = clusters.source, clusters.target, []

    def fill(action):
        alarm = {"action": action, "alarm": "NOSPACE"}
        target.result_of(target.v3.call("maintenance/alarm", alarm))

    for number in range(20):
        source.result_of(source.v2.set(f"/{number % 7}/{number}", "1"))
    for first in (0, 100):
        keys = range(first, first + 100)
        put_all(source, {f"/{number}": "1" for number in keys})
    move = clusters.move(
        2, 3, when_equal=False, advance=lambda *notified: shown.append(notified)
    )
    clusters.finish(clusters.start(move.prepare_target(delete_others=False)))
    fill("ACTIVATE")
    results = clusters.start(move.run())
    clusters.until(lambda: (129, 200) in [notified[:2] for notified in shown])
    assert move.migrators[0].source.size == 27  # 20 keys and 7 directories
    fill("DEACTIVATE")
    clusters.until(lambda: shown[-1] == (1, 1, "v2: 0 changes behind"))
    fill("ACTIVATE")
    put_all(source, {"/0": "2"})
    before = source.member.seconds
    # the write is now in flight
    clusters.until(lambda: source.member.seconds > before + 1)
    for number in range(5):
        put_all(source, {"/0": f"{number}"})
    clusters.until(lambda: shown[-1] == (0, 6, "v3: 6 changes behind"))
    fill("DEACTIVATE")
    clusters.until(lambda: shown[-1][:2] == (1, 1))
    switch_over(clusters, move, results)
    assert not any("behind" in line for line in clusters.messages)
