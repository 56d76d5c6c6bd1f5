"""What the web UI learns about its user, and which API it opens on."""

import json

import pytest

from kvd.features.audit.v2 import Audit
from kvd.store.protobuf.messages import Permission
from kvd.store.v2.accounts import PutUser
from kvd.store.v2.auth_codec import SetAuthEnabled
from tests.support.audit_lines import AuditLines
from tests.unit.features.ui.page import UiPort, as_user
from tests.unit.frontend.v2.accounts import (
    HASH,
    apply_auth_change,
    basic_auth_header,
    enable_auth,
)


@pytest.mark.parametrize(
    ("apis_with_keys", "default_api"),
    [("", "v3"), ("v2", "v2"), ("v3", "v3"), ("v2 v3", "v3")],
)
def test_web_ui_opens_on_v2_or_v3_depending_on_which_store_has_keys(
    page, apis_with_keys, default_api
):
    if "v2" in apis_with_keys:
        page.put("/a", "1")
    if "v3" in apis_with_keys:
        page.put_v3("a", "1")
    assert page.api("me")["default_api"] == default_api


def test_web_ui_opens_on_v3_for_a_v3_user(users):
    assert users.api("me", **as_user("bob"))["default_api"] == "v3"
    assert users.api("me")["default_api"] == "v3"  # which asks the guest to sign in


@pytest.mark.parametrize("user", ["ann", "root"])
def test_web_ui_opens_on_v2_for_a_v2_user(guarded, user):
    assert guarded.api("me", **as_user(user))["default_api"] == "v2"


@pytest.mark.slow
def test_web_ui_serves_no_v2_keys_while_v2_is_disabled():
    page = UiPort(enable_v2=False)
    page.put_now("/left", "over")
    me = page.api("me")
    assert (me["roots"], me["default_api"]) == (["v3"], "v3")
    assert me["read"]["v2"] == []


def test_wrong_password_returns_401(guarded):
    response = guarded.request_api(
        "me", headers=f"{basic_auth_header('ann', 'wrong')}\r\n"
    )
    assert response.status == 401
    assert json.loads(response.body)["code"] == "sign-in"


def test_wrong_password_in_the_web_ui_is_audited(tmp_path):
    lines = AuditLines(tmp_path)
    page = UiPort(audit=Audit(lines.log))
    enable_auth(page)
    assert page.request_api("me", **as_user("ann")).status == 200
    assert page.request_api("me", **as_user("ann:wrong")).status == 401
    (rejected,) = lines.take()
    reported = [rejected[name] for name in ("what", "name", "user", "result")]
    assert reported == ["GET /ui/api/me", "ann", "", "refused"]


def test_password_is_ignored_when_authentication_is_disabled(guarded):
    apply_auth_change(guarded, SetAuthEnabled(False))
    who = guarded.api("me", headers=f"{basic_auth_header('a-proxy-knows-me')}\r\n")
    assert (who["user"], who["authentication"]) == ("", False)


def test_current_user_endpoint_explains_why_v3_keys_are_hidden(users):
    def reported(**more):
        me = users.api("me", **more)
        return (
            me["user"],
            me["roots"],
            me["may_write"],
            me["hidden_keys_notice"].partition(": ")[2],
        )

    assert reported() == ("", ["v2"], False, "sign in as a v3 user to see them.")
    assert reported(**as_user("dan")) == (
        "dan",
        ["v2"],
        False,
        "dan does not have permission to read them.",
    )
    assert reported(**as_user("bob")) == ("bob", ["v2", "v3"], False, "")
    assert reported(**as_user("cat")) == ("cat", ["v2", "v3"], True, "")
    assert users.request_api("me", **as_user("bob:wrong")).status == 401


def test_client_certificate_authenticates_the_viewer(guarded):
    guarded.site._certificate_names_of = lambda _transport: ("ann",)
    reported = guarded.api("me")
    assert (reported["user"], reported["auth_method"]) == ("ann", "certificate")


def test_v2_user_is_told_the_patterns_of_all_its_roles(guarded):
    ann = guarded.api("me", **as_user("ann"))
    assert (ann["user"], ann["auth_method"], ann["may_write"]) == (
        "ann",
        "password",
        True,
    )
    assert ann["read"]["v2"] == ["/begin*", "/deep/er/key", "/one", "/sl/", "/web/*"]
    assert guarded.api("me")["read"]["v2"] == ["/one"]
    assert guarded.api("me", **as_user("root"))["read"]["v2"] == ["/*"]


def test_v3_user_is_told_its_readable_ranges(users):
    def ranges(name):
        return users.api("me", **as_user(name))["read"]["v3"]

    assert ranges("bob") == [["a", "a\0"], ["b/2", "b/x/2"]]
    assert (ranges("cat"), ranges("dan")) == ([["", None]], [])


def test_v3_user_is_told_the_v2_patterns_of_its_grants(users):
    accounts = users.v3.accounts
    for keys in ((b"/a", b"/b"), (b"/b", b"/c"), (b"/one", b""), (b"/web/", b"/web0")):
        accounts.put_permission("some", keys, Permission.READ)
    bob, cat = (users.api("me", **as_user(name)) for name in ("bob", "cat"))
    assert bob["read"]["v2"] == ["/a*", "/b*", "/one", "/web/*"]
    assert bob["v2_login"]
    assert (cat["read"]["v2"], users.api("me")["read"]["v2"]) == (["/*"], [])


def test_v3_keys_are_hidden_from_all_but_root_while_only_v2_has_users(guarded):
    found = [guarded.api("me", **as_user(name)) for name in ("ann", "root")]
    assert [me["read"]["v3"] for me in found] == [[], [["", None]]]


def test_password_is_sent_only_to_the_apis_that_know_the_user(users):
    apply_auth_change(users, PutUser("root", HASH))
    apply_auth_change(users, PutUser("ann", HASH))
    apply_auth_change(users, SetAuthEnabled(True))
    found = [users.api("me", **as_user(name)) for name in ("ann", "bob", "root")]
    logins = [(me["v2_login"], me["v3_login"]) for me in found]
    assert logins == [(True, False), (False, True), (True, True)]


def test_status_tells_open_tabs_when_permissions_change(guarded):
    before = guarded.api("me")["access"]
    assert guarded.api("status")["access"] == before
    apply_auth_change(guarded, PutUser("bob", HASH))
    assert guarded.api("status")["access"] != before


@pytest.mark.parametrize("name", ["me", "status"])
def test_login_is_reported_even_without_authentication(page, name):
    assert page.api(name, **as_user("ann"))["login"] == "ann"
    assert page.api(name)["login"] == ""
    assert page.api(name, headers="Authorization: Bearer secret\r\n")["login"] == ""


def test_v3_keys_are_not_offered_without_the_gateway():
    page = UiPort(enable_grpc_gateway=False)
    page.put_v3("a", "1")
    me = page.api("me")
    assert me["roots"] == ["v2"]
    assert "enable-grpc-gateway" in me["hidden_keys_notice"]
