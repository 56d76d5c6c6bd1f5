"""Tests the comparison of users and roles during ``kvctl move``."""

import pytest

from kvd.cli.kvctl.commands.move.command import _run_migration
from kvd.cli.kvctl.commands.move.extra_access import warn_of_extra_access
from kvd.cli.kvctl.errors import CommandError
from tests.unit.cli.kvctl.fake_transport import make_context


def compare(clusters, api):
    """Return the accounts that the comparison warns of."""
    sides = clusters.source.side, clusters.target.side
    clusters.finish(clusters.start(warn_of_extra_access(*sides, [api])))
    return [" ".join(line.split()[2:4]) for line in clusters.messages]


def call(cluster, method, **message):
    cluster.result_of(cluster.v3.call(f"auth/{method}", message))


@pytest.mark.parametrize(
    ("on_source", "on_target", "is_extra"),
    [
        (("READ", b"a", b"c"), ("READ", b"a", b"c"), False),
        (("READWRITE", b"a", b"\xff"), ("WRITE", b"b", b""), False),
        (("READ", b"a", b"c"), ("READWRITE", b"a", b"c"), True),
        (("WRITE", b"a", b"c"), ("READ", b"a", b"c"), True),
        (("READ", b"a", b"c"), ("READ", b"a", b"\0"), True),
    ],
)
def test_wider_v3_role_is_reported_with_its_users(
    clusters, on_source, on_target, is_extra
):
    for cluster, values in ((clusters.source, on_source), (clusters.target, on_target)):
        permission = dict(zip(("permType", "key", "range_end"), values, strict=True))
        call(cluster, "role/add", name="web")
        call(cluster, "role/grant", name="web", perm=permission)
        call(cluster, "user/add", name="ann", password="sesame")
        call(cluster, "user/grant", user="ann", role="web")
    assert compare(clusters, "3") == ["role web", "user ann"] * is_extra


def test_deleted_and_demoted_v3_users_are_reported_but_promoted_ones_are_not(clusters):
    for cluster, root in ((clusters.source, "promoted"), (clusters.target, "demoted")):
        for name in ("promoted", "demoted"):
            call(cluster, "user/add", name=name, password="sesame")
        call(cluster, "user/grant", user=root, role="root")
    call(clusters.target, "user/add", name="deleted", password="sesame")
    assert compare(clusters, "3") == ["user deleted", "user demoted"]


@pytest.mark.parametrize("kind", ["read", "write"])
@pytest.mark.parametrize(
    ("on_source", "on_target", "is_extra"),
    [("/a/*", "/*", True), ("/a", "/a*", True), ("/*", "/a/*", False)],
)
def test_wider_v2_guest_role_is_reported(
    clusters, kind, on_source, on_target, is_extra
):
    for cluster, path in ((clusters.source, on_source), (clusters.target, on_target)):
        cluster.result_of(cluster.v2.auth.create_role("guest", **{kind: [path]}))
    assert compare(clusters, "2") == ["role guest"] * is_extra


@pytest.mark.parametrize("api", ["2", "3"])
def test_account_comparison_gives_up_with_a_warning_if_the_source_is_down(
    clusters, api
):
    clusters.source.member.stop()
    compare(clusters, api)
    assert f"cannot compare the v{api} users" in clusters.messages[-1]


def start_move(clusters, flags="", *, on_source, on_target):
    """Create the given v3 users and one key, and start the command."""
    source, target = clusters.source, clusters.target
    for cluster, names in ((source, on_source), (target, on_target)):
        for name in names.split():
            call(cluster, "user/add", name=name, password="sesame")
    source.result_of(source.v3.put("/secret", "1"))
    context = make_context(f"move --only 3 --when-equal {flags}")
    clock = source.side.v3.clock
    return clusters.start(
        _run_migration(context, clock, source.side, target.side, None)
    )


def test_no_keys_move_to_a_target_with_a_user_that_the_source_lacks(clusters):
    results = start_move(clusters, on_source="root", on_target="root eve")
    with pytest.raises(CommandError, match="no keys were copied"):
        clusters.finish(results)
    assert "/secret" not in clusters.target.values_by_key()


def test_move_fails_if_a_user_is_removed_from_the_source_meanwhile(clusters):
    results = start_move(clusters, on_source="root eve", on_target="root")
    clusters.until(lambda: "/secret" in clusters.target.values_by_key())
    call(clusters.source, "user/delete", name="eve")
    with pytest.raises(CommandError, match="the keys match"):
        clusters.finish(results)


@pytest.mark.parametrize(
    ("flags", "on_source"),
    [("", "root eve"), ("", ""), ("--allow-extra-access", "root")],
    ids=["same users", "open source", "accepted"],
)
def test_users_of_the_target_can_be_legitimate(clusters, flags, on_source):
    results = start_move(clusters, flags, on_source=on_source, on_target="root eve")
    assert clusters.finish(results).is_equal
