"""Tests the comparison of users and roles during ``kvctl move``."""

from __future__ import annotations

import pytest

from kvd.cli.kvctl.commands.move.extra_access import warn_of_extra_access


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
