"""Tests for copying v2 and v3 users and roles during ``kvctl move``."""

from __future__ import annotations

from kvd.cli.kvctl.commands.move.accounts import copy_v2_accounts, copy_v3_accounts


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
