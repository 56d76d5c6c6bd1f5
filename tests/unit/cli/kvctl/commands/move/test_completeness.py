"""``kvctl move`` fails rather than leave hidden keys behind or open protected ones."""

import pytest
from twisted.internet.defer import fail

from kvd.cli.kvctl.commands.move.migration import Migration
from kvd.cli.kvctl.commands.move.migrator import StoreMigrator
from kvd.cli.kvctl.commands.move.protection import (
    Protection,
    read_protection,
    require_equal_protection,
)
from kvd.cli.kvctl.commands.move.selection import select_stores
from kvd.cli.kvctl.errors import CommandError
from kvd.cli.kvctl.transfer.v3_store import LeaseMirror
from kvd.client import RequestRejected
from tests.unit.cli.kvctl.fake_transport import make_context
from tests.unit.cli.kvctl.transfer.files import enable_v3_auth

HIDDEN = ("/_top", "/app/_dir/_deep", "/app/_dir/x", "/app/_key")


def behave_like_etcd(cluster):
    def not_found(*_args, **_options):
        return fail(RequestRejected(404, "404 page not found"))

    cluster.side.v2.export_node = cluster.side.v2.import_node = not_found


def make_move(clusters, flags="--only 2", when_equal=True, target=None):
    sides = clusters.source.side, (target or clusters.target).side
    leases, clock = LeaseMirror(*sides), sides[0].v3.clock
    selecting = select_stores(make_context(f"move {flags}"), *sides, leases)
    pairs = clusters.finish(clusters.start(selecting)).values()
    migrators = [StoreMigrator(*pair, clock) for pair in pairs]
    for migrator in migrators:
        # Padding an event history of the usual length would only slow the test.
        kind = type(migrator.target)
        members = {"history_length": 0, "__slots__": ()}
        migrator.target.__class__ = type("WithShortHistory", (kind,), members)
    return Migration(migrators, leases, clock, clusters.messages.append, when_equal)


def fill(cluster, *keys):
    for key in keys:
        cluster.result_of(cluster.v2.set(key, "1"))


def all_keys(cluster):
    root = cluster.result_of(cluster.v2.export_node("/", recursive=True)).node
    return sorted(node.key for node in root.walk() if not node.dir)


@pytest.mark.parametrize("is_etcd", [False, True])
def test_hidden_keys_of_kvd_are_moved_with_their_later_changes(clusters, is_etcd):
    source, target = clusters.source, clusters.target
    fill(source, "/app/a", *HIDDEN)
    if is_etcd:
        behave_like_etcd(target)
    move = make_move(clusters, when_equal=False)
    clusters.finish(clusters.start(move.prepare_target(delete_others=False)))
    results = clusters.start(move.run())
    clusters.until(lambda: move.migrators[0].lag.is_in_sync)
    source.result_of(source.v2.delete("/app/_key"))
    fill(source, "/app/_new")
    move.request_switchover()
    clusters.finish(results)
    assert move.is_equal
    assert "/app/_new" in all_keys(target)
    assert all_keys(target) == all_keys(source)


def test_target_with_only_hidden_keys_is_not_empty(clusters):
    fill(clusters.target, "/_mine")
    with pytest.raises(CommandError, match="already has keys"):
        clusters.run_migration(make_move(clusters))


def test_conversion_to_v3_includes_hidden_keys(clusters):
    source = clusters.source
    fill(source, *HIDDEN)
    clusters.run_migration(make_move(clusters, "--v2-to-v3 /app", target=source))
    assert sorted(source.values_by_key()) == [*HIDDEN[1:]]


@pytest.mark.parametrize("flags", ["", "--v2-to-v3 /app"])
def test_v2_keys_of_etcd_need_a_decision_about_hidden_ones(clusters, flags):
    fill(clusters.source, "/app/a")
    behave_like_etcd(clusters.source)
    with pytest.raises(CommandError, match="may have hidden v2 keys"):
        make_move(clusters, flags)
    assert make_move(clusters, "--only 3").migrators


@pytest.mark.parametrize(
    ("flags", "moved"),
    [("--no-hidden", []), ("--hidden _top --hidden /app/_dir/_deep", HIDDEN[:3])],
)
def test_named_hidden_keys_of_etcd_are_moved(clusters, flags, moved):
    fill(clusters.source, "/app/a", *HIDDEN)
    behave_like_etcd(clusters.source)
    assert clusters.run_migration(make_move(clusters, f"--only 2 {flags}")).is_equal
    assert all_keys(clusters.target) == [*moved, "/app/a"]


@pytest.mark.parametrize("flags", ["", "--v2-to-v3 /app"])
def test_misspelled_hidden_key_is_rejected(clusters, flags):
    fill(clusters.source, *HIDDEN)
    behave_like_etcd(clusters.source)
    with pytest.raises(CommandError, match="/app/_kye does not exist"):
        make_move(clusters, f"{flags} --hidden /app/_dir --hidden /app/_kye")


def test_hidden_key_that_only_the_target_still_has_can_be_named(clusters):
    fill(clusters.target, "/_top")
    behave_like_etcd(clusters.source)
    assert make_move(clusters, "--hidden /_top").migrators


def test_etcd_without_v2_keys_needs_no_flag(clusters):
    behave_like_etcd(clusters.source)
    assert len(make_move(clusters, "").migrators) == 2


def protection(words):
    """Describe a cluster, as in ``kvd 3`` or ``etcd 2 certificate``."""
    given = {*words.split()}
    return Protection(
        frozenset(given & {"2", "3"}), "kvd" in given, "certificate" in given
    )


def check(clusters, source, target, used):
    has_keys = {api: api in used for api in "23"}
    levels = protection(source), protection(target)
    sides = clusters.source.side, clusters.target.side
    clusters.finish(clusters.start(require_equal_protection(*levels, *sides, has_keys)))


@pytest.mark.parametrize(
    ("source", "target", "used"),
    [
        ("etcd 3", "kvd", "3"),
        ("etcd 3", "kvd", ""),
        ("etcd 2", "kvd", "2"),
        ("kvd 3", "etcd 3", "23"),
        ("kvd 2", "etcd 2", "23"),
        ("etcd certificate", "kvd", "3"),
        ("etcd 3 certificate", "kvd certificate", "3"),
        ("etcd certificate", "etcd 3", "2"),
    ],
)
def test_target_that_is_more_open_is_rejected(clusters, source, target, used):
    with pytest.raises(CommandError, match="nothing was written") as raised:
        check(clusters, source, target, used)
    assert "--allow-open-target" in raised.value.hint


@pytest.mark.parametrize(
    ("source", "target", "used"),
    [
        ("etcd", "kvd", "23"),
        ("etcd", "kvd 3", "23"),
        ("etcd 2 3", "kvd 3", "23"),
        ("etcd 3", "etcd 3", "23"),
        ("kvd 3", "etcd 3", "3"),
        ("etcd certificate", "kvd certificate", "3"),
        ("etcd certificate", "kvd 3", "3"),
    ],
)
def test_target_that_is_as_closed_is_accepted(clusters, source, target, used):
    check(clusters, source, target, used)
    assert not clusters.messages


def test_guest_of_the_target_must_not_open_keys_that_v3_users_protected(clusters):
    check(clusters, "kvd 3", "etcd 2 3", "23")
    clusters.target.result_of(clusters.target.v2.auth.create_role("guest", ["/*"]))
    with pytest.raises(CommandError, match="guest"):
        check(clusters, "kvd 3", "etcd 2 3", "23")


@pytest.mark.parametrize(
    ("source", "side"),
    [("etcd certificate", "target"), ("etcd 2 certificate", "source")],
)
def test_guest_must_not_open_keys_that_a_certificate_protected(clusters, source, side):
    check(clusters, source, "etcd 2", "2")
    cluster = getattr(clusters, side)
    cluster.result_of(cluster.v2.auth.create_role("guest", ["/*"]))
    check(clusters, source, "etcd 2 certificate", "2")
    with pytest.raises(CommandError, match=f"{side}'s role guest"):
        check(clusters, source, "etcd 2", "2")


def test_empty_guest_of_the_target_suffices_because_it_never_gains_access(clusters):
    clusters.source.result_of(clusters.source.v2.auth.create_role("guest", ["/*"]))
    clusters.target.result_of(clusters.target.v2.auth.create_role("guest"))
    check(clusters, "etcd 2 certificate", "etcd 2", "2")
    assert not clusters.messages


def test_authentication_is_detected_with_or_without_credentials(clusters):
    source = clusters.source

    def read():
        return source.result_of(read_protection(source.side, uses_certificate=False))

    assert not read().enabled
    enable_v3_auth(source.member)
    assert read().covers("3") and read().covers("2")
    source.side.v2 = source.member.client(auth=("root", "pw"))
    source.side.v3 = source.member.v3_client(auth=("root", "pw"))
    assert read() == protection("kvd 3")


def test_v3_authentication_that_closes_v2_is_detected_without_the_gateway(clusters):
    source = clusters.source

    def read():
        source.side.v3.call = lambda *_args, **_options: fail(
            RequestRejected(404, "404 page not found")
        )
        return source.result_of(read_protection(source.side, uses_certificate=False))

    assert not read().enabled
    enable_v3_auth(source.member)
    source.side.v2 = source.member.client(auth=("root", "pw"))
    assert read() == protection("kvd 3")
