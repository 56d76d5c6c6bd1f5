"""Tests for copying v2 and v3 users and roles during ``kvctl move``."""

from itertools import product

import pytest

from kvd.cli.kvctl.commands.move.accounts import copy_v2_accounts, copy_v3_accounts
from kvd.cli.kvctl.commands.move.extra_access import warn_of_extra_access
from kvd.client.v2 import Unauthorized
from tests.support.sizes import sized


def test_v2_accounts_are_copied_with_a_password_reset_notice(clusters):
    source, target = clusters.source, clusters.target
    auth = source.v2.auth
    source.result_of(auth.create_role("reader", read=["/a/*"], write=["/b"]))
    source.result_of(auth.create_user("ann", "sesame", ["reader"]))
    source.result_of(auth.create_user("bob", "sesame"))
    target.result_of(target.v2.auth.create_user("bob", "his own"))
    for _ in range(2):
        clusters.finish(clusters.start(copy_v2_accounts(source.side, target.side)))
        assert clusters.messages == ["v2 user ann needs a new password on the target"]
    assert target.result_of(target.v2.auth.users()) == source.result_of(auth.users())
    assert target.result_of(target.v2.auth.role("reader")) == source.result_of(
        auth.role("reader")
    )


def test_v3_users_and_roles_are_copied(clusters):
    source, target = clusters.source, clusters.target

    def call(cluster, method, **message):
        found = cluster.result_of(cluster.v3.call(f"auth/{method}", message))
        found.pop("header")
        return found

    permission = {"permType": "READWRITE", "key": b"/a/\xff", "range_end": b"/b"}
    call(source, "role/add", name="writer")
    call(source, "role/grant", name="writer", perm=permission)
    call(
        source, "role/add", name="root"
    )  # root lists a permission that cannot be granted
    call(source, "user/add", name="ann", password="sesame")
    call(source, "user/grant", user="ann", role="writer")
    for _ in range(2):
        clusters.finish(clusters.start(copy_v3_accounts(source.side, target.side)))
        assert clusters.messages == ["v3 user ann needs a new password on the target"]
    for method, message in {
        "role/get": {"role": "writer"},
        "user/get": {"name": "ann"},
        "user/list": {},
        "role/list": {},
    }.items():
        assert call(target, method, **message) == call(source, method, **message)


def enable_v2_auth(cluster):
    """Enable authentication, and return the accounts API as root."""
    cluster.result_of(cluster.v2.auth.enable())
    cluster.side.v2 = cluster.member.client(auth=("root", "sesame"))
    return cluster.side.v2.auth


@pytest.mark.parametrize(
    ("public", "is_enabled_first", "changes_during_move"),
    [*product([(), ("/public/*",)], [False, True], [False, True])][
        :: sized(1, small=3)
    ],
)
def test_move_gives_guests_no_more_access_than_the_source_did(
    clusters, public, is_enabled_first, changes_during_move
):
    source, target = clusters.source, clusters.target
    anonymous = target.member.client()
    for cluster in (source, target):
        cluster.result_of(cluster.v2.auth.create_user("root", "sesame"))
    auth = enable_v2_auth(source)
    if is_enabled_first:
        enable_v2_auth(target)
    if changes_during_move:
        clusters.finish(clusters.start(copy_v2_accounts(source.side, target.side)))
    source.result_of(auth.remove_role("guest"))
    if public:
        source.result_of(auth.create_role("guest", write=public))
    if changes_during_move:
        step = warn_of_extra_access(source.side, target.side, ["2"])
    else:
        step = copy_v2_accounts(source.side, target.side)
    clusters.finish(clusters.start(step))
    if not is_enabled_first:
        enable_v2_auth(target)
    for request in (anonymous.get("/secret"), anonymous.set("/secret", "1")):
        with pytest.raises(Unauthorized):
            target.result_of(request)
    if public and (is_enabled_first or changes_during_move):
        assert any("guest lacks access" in message for message in clusters.messages)
    elif public:
        target.result_of(anonymous.set("/public/key", "1"))
    assert not any("delete it" in message for message in clusters.messages)


def test_move_gives_guests_no_more_access_than_the_target_did(clusters):
    source, target = clusters.source, clusters.target
    source.result_of(source.v2.auth.create_user("root", "sesame"))
    source.result_of(source.v2.auth.create_role("guest", ["/*"], ["/a/b", "/c*"]))
    target.result_of(target.v2.auth.create_role("guest", ["/open/*"], ["/a/*", "/d"]))
    enable_v2_auth(source)
    clusters.finish(clusters.start(copy_v2_accounts(source.side, target.side)))
    guest = target.result_of(target.v2.auth.role("guest"))
    assert (guest.read, guest.write) == (("/open/*",), ("/a/b",))
