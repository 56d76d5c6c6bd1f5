"""Tests for revisions after a migration, on targets with and without import support."""

from contextlib import suppress
from random import Random

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from kvd.cli.kvctl.commands.move import migration
from kvd.cli.kvctl.commands.move.migration import Migration
from kvd.cli.kvctl.commands.move.migrator import StoreMigrator
from kvd.cli.kvctl.errors import CommandError
from kvd.cli.kvctl.transfer.clients import try_import
from kvd.cli.kvctl.transfer.records import MARKER
from kvd.cli.kvctl.transfer.v2_store import V2AsV3Store, V2Store
from kvd.cli.kvctl.transfer.v3_store import LeaseMirror, V3Store
from kvd.client import RequestRejected
from kvd.client.v2 import EventIndexCleared, KeyNotFound
from kvd.client.v3 import Compacted, Put, prefix
from tests.unit.cli.kvctl.commands.move.move_helpers import slow_down_reads
from tests.unit.cli.kvctl.commands.move.two_clusters import STEP_SECONDS

pytestmark = pytest.mark.slow

KEYS = [f"/{directory}/{name}" for directory in "ab" for name in "uvwxyz"]
RESTORED = 10**15  # a revision that only a restore reaches

apis = pytest.mark.parametrize("api", [2, 3])
targets = pytest.mark.parametrize("imports", [True, False], ids=["import", "replay"])


class WithoutImport:
    """A target without import support, like etcd or kvd 1.0."""

    __slots__ = ()
    history_length = 0  # saves 1,000 writes

    async def import_migration_marker(self, cluster_id, position):
        return False


class OldV2Store(WithoutImport, V2Store):
    __slots__ = ()


class OldV3Store(WithoutImport, V3Store):
    __slots__ = ()


@pytest.fixture(autouse=True)
def _small_margin(monkeypatch):
    monkeypatch.setattr(migration, "REVISION_MARGIN", 0)


def make_migration(clusters, api, imports, **options):
    move = clusters.move(api, **options)
    if not imports:
        move.migrators[0].target.__class__ = {2: OldV2Store, 3: OldV3Store}[api]
    return move


def start(clusters, move):
    clusters.finish(clusters.start(move.prepare_target(delete_others=True)))
    return clusters.start(move.run())


def write_randomly(cluster, api, random, count):
    """Create, overwrite, update and delete keys, so that no two orders agree."""
    for _ in range(count):
        (key, other), action = random.sample(KEYS, 2), random.randrange(4)
        if api == 3:
            puts = [Put(key, "1"), Put(other, "2")][:action]
            cluster.result_of(
                cluster.v3.txn(then=puts) if puts else cluster.v3.delete(key)
            )
            continue
        with suppress(KeyNotFound):
            write = cluster.v2.update if action == 1 else cluster.v2.set
            cluster.result_of(
                write(key, f"{action}") if action else cluster.v2.delete(key)
            )


def revisions(cluster, api):
    """Return the create revision, mod revision and version of each key."""
    if api == 2:
        nodes = cluster.result_of(cluster.v2.ls(recursive=True))
        return {node.key: (node.created_index, node.modified_index) for node in nodes}
    kvs = cluster.result_of(cluster.v3.range(prefix("/"))).kvs
    return {kv.name: (kv.create_revision, kv.mod_revision, kv.version) for kv in kvs}


def position(cluster, api):
    if api == 2:
        return cluster.member.etcd_index
    return cluster.result_of(cluster.v3.range("/")).revision


def jump_to_revision(cluster, api, revision):
    side = cluster.side
    store = V2Store(side) if api == 2 else V3Store(side, LeaseMirror(side, side))
    assert cluster.result_of(store.import_migration_marker("jump", revision))
    cluster.result_of(store.write_migration_marker(""))


def assert_preserved(clusters, api, imports, is_ahead=True):
    source, target = revisions(clusters.source, api), revisions(clusters.target, api)
    assert source.keys() == target.keys()
    if imports:
        assert target == source
    keys = source.keys() & KEYS
    for field in (0, 1):
        for one in keys:
            assert source[one][field] <= target[one][field] or not is_ahead, one
            for other in keys:
                if source[one][field] < source[other][field]:
                    assert target[one][field] < target[other][field], (one, other)


def assert_history_is_gone(cluster, api, after):
    if api == 2:
        watch = cluster.v2.watch("/", recursive=True, after_index=after, relist=False)
    else:
        watch = cluster.v3.watch(prefix(""), after=after, relist=False)
    with pytest.raises((Compacted, EventIndexCleared)):
        cluster.result_of(watch.next())
    watch.close()


@apis
@targets
@pytest.mark.parametrize("other_writes", [0, 10, 90])
def test_migration_to_a_previously_used_target_preserves_revisions_or_their_order(
    clusters, api, imports, other_writes
):
    random = Random(other_writes)
    write_randomly(clusters.source, api, random, 50)
    write_randomly(clusters.target, api, random, other_writes)
    highest = max(position(clusters.source, api), position(clusters.target, api))
    move = clusters.run_migration(
        make_migration(clusters, api, imports), delete_others=True
    )
    assert move.is_equal
    assert_preserved(clusters, api, imports)
    assert position(clusters.target, api) > highest
    assert len(move.warnings) == (0 if imports else 1)


@apis
@targets
@pytest.mark.parametrize("seed", range(3))
def test_source_writes_made_during_the_migration_keep_their_order_on_the_target(
    clusters, api, imports, seed
):
    random = Random(seed)
    write_randomly(clusters.source, api, random, 30)
    move = make_migration(clusters, api, imports, when_equal=False)
    (migrator,) = move.migrators
    migrator.small_store_keys = 99 if seed else 8
    slow_down_reads(migrator.source, clusters.source.side.v3.clock, 0.02)
    results = start(clusters, move)
    for _ in range(25):
        write_randomly(clusters.source, api, random, 2)
        clusters.pass_time()
    clusters.until(lambda: migrator.lag.is_in_sync)
    if api == 3:  # the watch alone keeps the order, without a repair at the end
        assert_preserved(clusters, api, imports)
    move.request_switchover()
    clusters.finish(results)
    assert move.is_equal
    assert_preserved(clusters, api, imports)


def delay_writes(store, clock, seconds):
    """Add latency to each request that writes keys or the marker."""

    def delayed(method):
        async def call(self, argument):
            await deferLater(clock, seconds)
            await method(self, argument)

        return call

    kind = type(store)
    names = "write", "import_records", "write_migration_marker"
    methods = {name: delayed(getattr(kind, name)) for name in names}
    store.__class__ = type("Delayed", (kind,), {"__slots__": (), **methods})


@pytest.mark.exhaustive
@apis
@targets
def test_migration_catches_up_even_if_the_source_is_faster_than_the_target(
    clusters, api, imports
):
    source, random = clusters.source, Random(0)
    move = make_migration(clusters, api, imports, when_equal=False)
    (migrator,) = move.migrators
    migrator.small_store_keys = len(KEYS) + 1
    for cluster in (source, clusters.target):
        put = cluster.v2.set if api == 2 else cluster.v3.put
        for number in range(
            migrator.small_store_keys
        ):  # too many for a full final comparison
            cluster.result_of(put(f"/old{number}", ""))
    write_randomly(source, api, random, 50)
    clock = source.side.v3.clock
    delay_writes(migrator.target, clock, STEP_SECONDS)
    results = start(clusters, move)
    clusters.until(lambda: migrator.lag.is_in_sync)
    complete, lags = migrator.full_comparison, []
    for step in range(120):
        write_randomly(source, api, random, 4)
        clusters.pass_time()
        lags.append(migrator.lag.behind)
        if step == 10:
            move.request_switchover()
    assert migrator.is_switching, (
        "the switchover starts although the writer never pauses"
    )
    assert max(lags) < 200
    stopped_seconds = clock.seconds()
    clusters.finish(results)
    assert clock.seconds() - stopped_seconds < 5
    assert api == 2 or migrator.full_comparison is complete, "no key had to be repaired"
    assert move.is_equal
    assert_preserved(clusters, api, imports)
    assert position(clusters.target, api) > position(source, api)


@targets
def test_batched_changes_keep_their_order_around_the_deletion_of_a_v2_directory(
    clusters, imports
):
    source = clusters.source
    move = make_migration(clusters, 2, imports, when_equal=False)
    (migrator,) = move.migrators
    delay_writes(migrator.target, source.side.v3.clock, 1)
    results = start(clusters, move)
    clusters.until(lambda: migrator.lag.is_in_sync)
    for key in ("/first", "/a/old"):
        source.result_of(source.v2.set(key, "1"))
    source.result_of(source.v2.delete("/a", recursive=True))
    source.result_of(source.v2.set("/a/new", "1"))
    clusters.until(lambda: "/a/new" in clusters.target.tree())
    assert clusters.target.tree() == source.tree()
    move.request_switchover()
    clusters.finish(results)


@apis
@targets
def test_resumed_migration_updates_the_revisions_of_keys_whose_value_is_unchanged(
    clusters, api, imports
):
    source = clusters.source
    put, delete = (
        (source.v2.set, source.v2.delete)
        if api == 2
        else (source.v3.put, source.v3.delete)
    )
    for key in KEYS:
        source.result_of(put(key, "1"))
    first = make_migration(clusters, api, imports, when_equal=False)
    clusters.finish(clusters.start(first.prepare_target(delete_others=False)))
    running = Deferred.fromCoroutine(first.run())
    clusters.until(lambda: first.migrators[0].lag.is_in_sync)
    running.addErrback(lambda _: None).cancel()
    clusters.until(lambda: running.called)
    untouched = revisions(clusters.target, api)[KEYS[-1]]
    source.result_of(delete(KEYS[1]))
    for key in KEYS[:2]:
        source.result_of(put(key, "1"))
    second = make_migration(clusters, api, imports)
    assert clusters.run_migration(second, delete_others=True).is_equal
    assert_preserved(clusters, api, imports)
    assert revisions(clusters.target, api)[KEYS[-1]] == untouched


@apis
@targets
def test_watcher_that_resumes_on_the_target_gets_a_compacted_error(
    clusters, api, imports
):
    """Also if it has seen keys expire on the source after the move."""
    source = clusters.source
    write_randomly(source, api, Random(0), 20)
    for number in range(1, 31):
        if api == 2:
            source.result_of(source.v2.set(f"/session/{number}", "", ttl=60))
        else:
            source.result_of(source.side.call("lease/grant", ID=number, TTL=60))
            source.result_of(
                source.side.call("kv/put", key=b"/%d" % number, lease=number)
            )
    move = clusters.move(api)
    if not imports:
        (migrator,) = move.migrators
        kind = type(migrator.target)
        members = {
            "__slots__": (),
            "import_migration_marker": WithoutImport.import_migration_marker,
        }
        migrator.target.__class__ = type("WithFullHistory", (kind,), members)
    clusters.run_migration(move)
    at_the_switch = position(source, api)
    source.member.advance(70)
    assert position(source, api) == at_the_switch + 30
    for after in (5, at_the_switch, at_the_switch + 30):
        assert_history_is_gone(clusters.target, api, after)


@apis
@targets
def test_migration_warns_if_the_target_revision_cannot_be_raised_above_the_source(
    clusters, api, imports
):
    jump_to_revision(clusters.source, api, RESTORED)
    write_randomly(clusters.source, api, Random(0), 20)
    move = make_migration(clusters, api, imports)
    move.migrators[0].allows_lower_revision = True
    clusters.run_migration(move)
    assert_preserved(clusters, api, imports, is_ahead=imports)
    assert (position(clusters.target, api) > RESTORED) == imports
    assert any("LOWER" in line for line in move.warnings) != imports
    assert any("LOWER" in line for line in clusters.messages[:-1]) != imports
    assert ("LOWER" in move.summary) != imports


@apis
def test_migration_changes_no_key_if_the_target_revision_cannot_be_raised(
    clusters, api
):
    jump_to_revision(clusters.source, api, RESTORED)
    write_randomly(clusters.source, api, Random(0), 20)
    write_randomly(clusters.target, api, Random(1), 20)
    before = revisions(clusters.target, api)
    move = make_migration(clusters, api, imports=False)
    with pytest.raises(CommandError, match="cannot be raised") as raised:
        clusters.run_migration(move, delete_others=True)
    assert "--allow-lower-revision" in raised.value.hint
    assert revisions(clusters.target, api) == before
    target = move.migrators[0].target
    assert clusters.target.result_of(target.read_migration_marker())[1] == ""


@apis
def test_migration_aborts_if_the_source_is_restored_from_a_backup_meanwhile(
    clusters, api
):
    move = clusters.move(api, when_equal=False)
    results = start(clusters, move)
    clusters.until(lambda: move.migrators[0].lag.is_in_sync)
    if api == 2:
        indexes = {"created_index": RESTORED, "modified_index": RESTORED}
        clusters.source.result_of(clusters.source.v2.import_node("/a", "", **indexes))
    else:
        kv = {"key": b"a", "create_revision": 1, "mod_revision": RESTORED, "version": 1}
        clusters.source.result_of(clusters.source.side.call("kvd/import", kvs=[kv]))
    with pytest.raises(CommandError, match="lost writes"):
        clusters.finish(results)


@apis
def test_target_keys_are_rewritten_if_their_revisions_are_lower_than_on_the_source(
    clusters, api
):
    jump_to_revision(clusters.source, api, 50)
    for cluster in (clusters.source, clusters.target):
        write_randomly(cluster, api, Random(0), 20)
    assert clusters.run_migration(
        make_migration(clusters, api, False), delete_others=True
    ).is_equal
    assert_preserved(clusters, api, False)


@pytest.mark.parametrize(("key", "is_new"), [(KEYS[0], False), (KEYS[-1], True)])
def test_switchover_compares_all_keys_only_if_it_had_to_rewrite_a_preexisting_key(
    clusters, key, is_new
):
    source, target = clusters.source, clusters.target
    for name in KEYS[:-1]:
        source.result_of(source.v3.put(name, "1"))
    move = make_migration(clusters, 3, False, when_equal=False)
    (migrator,) = move.migrators
    migrator.small_store_keys = 5
    results = start(clusters, move)
    clusters.until(lambda: migrator.lag.is_in_sync)
    move.request_switchover()
    clusters.until(lambda: migrator.is_switching)
    complete = migrator.full_comparison
    source.result_of(source.v3.put(key, "2"))
    clusters.until(lambda: target.values_by_key().get(key) == "2")
    target.result_of(target.v3.delete(key))
    target.result_of(target.v3.put(key, "wrong"))
    clusters.finish(results)
    assert move.is_equal
    assert_preserved(clusters, 3, False)
    assert (migrator.full_comparison is complete) == is_new


class IgnoresRevisions(V3Store):
    """A target that claims to import, but writes keys as usual."""

    import_records = V3Store.write


class IgnoresWrites(OldV3Store):
    async def write(self, records):
        """Keep the keys as they are."""


@pytest.mark.parametrize("kind", [IgnoresRevisions, IgnoresWrites])
def test_clusters_are_unequal_if_their_keys_match_but_were_written_in_another_order(
    clusters, kind
):
    for cluster, keys in ((clusters.source, "ab"), (clusters.target, "ba")):
        for key in keys:
            cluster.result_of(cluster.v3.put(key, "1"))
    move = clusters.move(3)
    sides = clusters.source.side, clusters.target.side
    move.migrators[0].target = kind(sides[1], LeaseMirror(*sides))
    assert not clusters.run_migration(move, delete_others=True).is_equal


def test_migration_preserves_the_v2_indexes_of_hidden_keys_and_directories(clusters):
    source, target = clusters.source, clusters.target
    for key in ("/other", "/app/_x/a", "/app/b", "/app/_x/c"):
        source.result_of(source.v2.set(key, "1"))
    assert clusters.run_migration(clusters.move(2, "/app/_x")).is_equal
    for key in ("/app", "/app/_x"):
        ours, theirs = (
            side.result_of(side.v2.get(key)).node for side in (source, target)
        )
        assert set(ours.nodes) == set(theirs.nodes)
        assert ours.created_index == theirs.created_index


@pytest.mark.parametrize("index", [50, RESTORED])
def test_v2_to_v3_migration_keeps_key_order_and_raises_the_revision_above_the_index(
    clusters, index
):
    cluster, side = clusters.source, clusters.source.side
    jump_to_revision(cluster, 2, index)
    keys = ["/app/c", "/app/a", "/app/b"]
    for key in keys:
        cluster.result_of(cluster.v2.set(key, "1"))
    leases, clock = LeaseMirror(side, side), side.v3.clock
    migrator = StoreMigrator(
        V2AsV3Store(side, "/app"), V3Store(side, leases, b"/app/"), clock
    )
    move = Migration([migrator], leases, clock, clusters.messages.append)
    results = start(clusters, move)
    clusters.until(lambda: migrator.lag.is_in_sync)
    cluster.result_of(cluster.v2.set("/app/c", "2"))  # v2 gives it a new createdIndex
    move.request_switchover()
    clusters.finish(results)
    found = revisions(cluster, 3)
    assert move.is_equal
    assert sorted(found, key=found.get) == keys, "readers never see a key deleted"
    assert min(found.values())[0] > index
    assert position(cluster, 3) > position(cluster, 2)
    assert not any(key.startswith(MARKER) for key in cluster.values_by_key())
    if index < RESTORED:  # the history of the live v3 store is intact
        cluster.result_of(cluster.v3.range("/", revision=1))


@pytest.mark.parametrize(
    ("status", "message"), [(404, "Not Found"), (400, "etcdserver: not capable")]
)
def test_etcd_and_mixed_version_clusters_are_detected_as_lacking_the_import_api(
    clusters, status, message
):
    async def rejected(*error):
        raise RequestRejected(*error)

    assert not clusters.source.result_of(try_import(rejected(status, message)))
    with pytest.raises(RequestRejected):
        clusters.source.result_of(try_import(rejected(400, "something else")))
