"""Tests that the web UI reveals no more than the v2 and v3 APIs would."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvd.frontend.ui.events import ChangeFilter
from kvd.frontend.ui.viewer import WHOLE_TREE, ReadableTree, is_visible
from kvd.frontend.v2.audit import Audit
from kvd.store.mvcc.accounts import V3Identity
from kvd.store.mvcc.messages import (
    AuthDisableRequest,
    AuthEnableRequest,
    AuthRoleAddRequest,
    AuthRoleGrantPermissionRequest,
    AuthUserAddRequest,
    AuthUserGrantRoleRequest,
    DeleteRangeRequest,
    Permission,
    PutRequest,
    Request,
)
from kvd.store.mvcc.results import ApplyResult
from kvd.store.v2.accounts import PutRole, PutUser
from kvd.store.v2.auth_codec import SetAuthEnabled
from kvd.store.v2.permissions import Permissions
from tests.audit_lines import AuditLines
from tests.client_port import NOW_NS
from tests.frontend.ui.page import UiPort, parse_events
from tests.frontend.ui.test_site import with_endpoint
from tests.frontend.v2.accounts import (
    HASH,
    apply_auth_change,
    basic_auth_header,
    enable_auth,
)
from tests.reactor_timing import ITERATION_MAX_MS, iteration_ms

PATTERNS = ("/web/*", "/one", "/deep/er/key", "/begin*", "/sl/")


@pytest.fixture
def guarded(page):
    for path in ("/web/a", "/web/b/c", "/one", "/deep/er/key", "/deep/er/no", "/no"):
        page.put(path, "v")
    for path in ("/beginning", "/beg", "/sl/x", "/web/_h"):
        page.put(path, "v")
    page.put_v3("k", "v")
    apply_auth_change(page, PutUser("root", HASH))
    apply_auth_change(page, PutRole("reader", Permissions(PATTERNS, ("/web/*",))))
    apply_auth_change(page, PutRole("guest", Permissions(("/one",), None)))
    apply_auth_change(page, PutUser("ann", HASH, roles=("reader", "none")))
    apply_auth_change(page, SetAuthEnabled(True))
    return page


def as_user(user):
    return {"headers": f"{basic_auth_header(user)}\r\n"}


def names(listing):
    return [child["name"] for child in listing["children"]]


def test_listing_shows_readable_keys_and_their_ancestors(guarded):
    ann = as_user("ann")
    top = guarded.api("children", **ann)
    assert names(top) == ["beginning", "deep", "one", "sl", "web"]
    assert top["count"] == 5
    assert guarded.api("key", **ann)["count"] == 5
    assert top["children"][1] == {"name": "deep", "dir": True}
    assert top["children"][4] == {"name": "web", "dir": True, "count": 3}
    assert names(guarded.api("children", of="/deep/er", **ann)) == ["key"]
    assert names(guarded.api("children", of="/web", **ann)) == ["a", "b"]
    assert names(guarded.api("children", **as_user("root")))[:2] == ["beg", "beginning"]


def test_read_permission_for_a_nested_key_does_not_reveal_its_parents_value(
    guarded,
):
    apply_auth_change(
        guarded, PutRole("reader", grant=Permissions(("/no/below",), None))
    )
    ann = as_user("ann")
    top = guarded.api("children", **ann)
    assert {"name": "no"} in top["children"]
    for name in ("key", "value"):
        assert guarded.request_api(name, path="/no", **ann).status == 403


def test_history_of_a_deleted_key_stays_hidden_when_a_directory_replaces_it(
    guarded,
):
    apply_auth_change(guarded, SetAuthEnabled(False))
    guarded.put_now("/was", "secret")
    guarded.delete_now("/was")
    guarded.put_now("/was/not", "v")
    apply_auth_change(guarded, SetAuthEnabled(True))
    apply_auth_change(
        guarded, PutRole("reader", grant=Permissions(("/was/not",), None))
    )
    assert guarded.api("key", path="/was", **as_user("ann"))["changes"] == []
    assert guarded.api("key", path="/was", **as_user("root"))["changes"] != []


def test_busiest_directories_list_has_only_those_the_user_may_fully_read(guarded):
    def busiest(user):
        reported = guarded.api("events", **as_user(user))["busiest"]
        return {item["path"] for item in reported}

    assert busiest("root") == {"/", "/web", "/web/b", "/deep/er", "/sl"}
    assert busiest("ann") == {"/web", "/web/b"}


def test_forbidden_path_error_lists_the_readable_patterns(guarded):
    for name, parameter in (("children", "of"), ("key", "path"), ("value", "path")):
        response = guarded.request_api(name, **{parameter: "/beg"}, **as_user("ann"))
        assert response.status == 403
        assert json.loads(response.body) == {
            "code": "forbidden",
            "error": "ann does not have permission to read /beg.",
            "user": "ann",
            "read": sorted(PATTERNS),
        }


def test_unauthenticated_user_is_prompted_to_sign_in(guarded):
    assert names(guarded.api("children")) == ["one"]
    response = guarded.request_api("key", path="/web/a")
    assert response.status == 401
    assert json.loads(response.body)["code"] == "sign-in"
    assert response["WWW-Authenticate"] is None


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
    assert (who["user"], who["root"], who["authentication"]) == ("", True, False)


def test_current_user_endpoint_reports_the_user_and_permissions(guarded):
    ann = guarded.api("me", **as_user("ann"))
    assert (ann["user"], ann["by"], ann["root"]) == ("ann", "password", False)
    assert ann["authentication"] is True
    assert ann["read"] == sorted(PATTERNS)
    assert ann["writes"] is True
    assert ann["roots"] == ["v2"]
    root = guarded.api("me", **as_user("root"))
    assert (root["root"], root["read"], root["roots"]) == (True, ["/*"], ["v2", "v3"])


def test_only_v2_root_sees_v3_keys_while_v3_auth_is_disabled(guarded):
    assert guarded.api("key", root="v3", path="k", **as_user("root"))["value"] == "v"
    for name in ("children", "key", "value", "search"):
        response = guarded.request_api(name, root="v3", for_="k", **as_user("ann"))
        assert response.status == 403


def test_search_returns_only_readable_keys(guarded):
    response = guarded.request_api("search", for_="e", **as_user("ann"))
    paths = [
        value["path"] for event, value in parse_events(response.body) if event == "hit"
    ]
    assert sorted(paths) == [
        "/beginning",
        "/deep",
        "/deep/er",
        "/deep/er/key",
        "/one",
        "/web",
    ]


def test_search_count_excludes_unreadable_keys(guarded):
    response = guarded.request_api("search", for_="x", below="/deep", **as_user("ann"))
    assert parse_events(response.body) == [
        ("end", {"searched": 2, "found": 0, "more": False})
    ]
    response = guarded.request_api("search", for_="x", below="/no", **as_user("ann"))
    assert response.status == 403


@pytest.fixture
def users(page):
    """Create v3 users: bob reads some keys, cat is root, and dan has no access."""

    def do(**request):
        body = Request(**request).SerializeToString()
        assert isinstance(
            page.v3.apply(index=1, time_ns=NOW_NS, body=body), ApplyResult
        )

    for key in ("a", "b/1", "b/2", "b/x/1", "b/x/2", "c/1", "gone"):
        page.put_v3(key, f"of {key}")
    do(delete_range=DeleteRangeRequest(key=b"gone"))
    roles = {"root": (), "some": ((b"a", b""), (b"b/2", b"b/x/2")), "none": ()}
    for role, ranges in roles.items():
        do(role_add=AuthRoleAddRequest(name=role))
        for key, end in ranges:
            grant = Permission(key=key, range_end=end, permType=Permission.READ)
            request = AuthRoleGrantPermissionRequest(name=role, perm=grant)
            do(role_grant_permission=request)
    for user, role in {
        "bob": "some",
        "cat": "root",
        "dan": "none",
        "root": "root",
    }.items():
        do(user_add=AuthUserAddRequest(name=user, hashedPassword=HASH))
        do(user_grant_role=AuthUserGrantRoleRequest(user=user, role=role))
    do(auth_enable=AuthEnableRequest())
    page.put_now("/v2", "1")
    return page


def test_v3_user_sees_only_keys_that_its_roles_may_read(users):
    bob = as_user("bob") | {"root": "v3"}
    top = users.api("children", **bob)
    assert top["children"][1:] == [{"name": "b", "dir": True, "count": 2}]
    assert (names(top), top["count"]) == (["a", "b"], 2)
    assert names(users.api("children", of="b/", **bob)) == ["2", "x"]
    assert users.api("key", path="b/x/1", **bob)["value"] == "of b/x/1"
    for path in ("b/1", "b/x/2", "c/", "gone"):
        for name in ("key", "value"):
            response = users.request_api(name, path=path, **bob)
            assert response.status == 403
            assert b"bob does not have permission to read" in response.body
            assert b"of gone" not in response.body
    paths = [item["path"] for item in users.api("events", **bob)["changes"]]
    assert paths == ["b/x/1", "b/2", "a"]
    found = parse_events(users.request_api("search", for_="1", **bob).body)
    assert found == [
        ("hit", {"path": "b/x/1", "dir": False}),
        ("end", {"searched": 3, "found": 1, "more": False}),
    ]
    assert names(users.api("children", root="v3", **as_user("cat"))) == ["a", "b", "c"]
    assert (
        users.api("key", root="v3", path="c/1", **as_user("cat"))["value"] == "of c/1"
    )


def test_only_root_sees_which_client_made_a_change(users):
    users.clients[2] = "ann from ::1"

    def reported(**more):
        return users.api("key", root="v3", path="a", **more)["changes"][0].get("by")

    assert reported(**as_user("cat")) == "ann from ::1"
    assert reported(**as_user("bob")) is None
    root = V3Identity("root", users.v3.accounts.revision).encode_requester_field()
    off = Request(auth_disable=AuthDisableRequest()).SerializeToString() + root
    users.v3.apply(index=1, time_ns=NOW_NS, body=off)
    assert reported() == "ann from ::1"


def test_anonymous_event_stream_closes_when_v3_authentication_is_enabled(users):
    def do(**request):
        root = V3Identity("root", users.v3.accounts.revision).encode_requester_field()
        body = Request(**request).SerializeToString() + root
        assert isinstance(
            users.v3.apply(index=1, time_ns=NOW_NS, body=body), ApplyResult
        )
        users.clock.pump([0.1] * 3)

    do(auth_disable=AuthDisableRequest())
    users.changes.start()
    guest = users.connect()
    guest.send("GET /ui/api/stream?root=v3&below=&key=a HTTP/1.1\r\nHost: k\r\n\r\n")
    users.settle()
    do(put=PutRequest(key=b"a", value=b"open"))
    assert b'"open"' in guest.output
    do(auth_enable=AuthEnableRequest())
    do(put=PutRequest(key=b"a", value=b"secret"))
    assert guest.output == b"0\r\n\r\n"


def test_current_user_endpoint_explains_why_v3_keys_are_hidden(users):
    def reported(**more):
        me = users.api("me", **more)
        return me["user"], me["roots"], me["writes"], me["hidden"].partition(": ")[2]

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
    assert users.request_api("key", root="v3", path="a").status == 401
    assert users.api("key", path="/v2")["value"] == "1"  # v2 auth is disabled


def test_one_login_authenticates_against_both_v2_and_v3_users(users):
    apply_auth_change(users, PutUser("root", HASH))
    apply_auth_change(users, PutRole("reader", Permissions(("/v2",), None)))
    apply_auth_change(users, PutRole("guest", Permissions(("/one",), None)))
    apply_auth_change(users, PutUser("ann", HASH, roles=("reader",)))
    apply_auth_change(users, SetAuthEnabled(True))
    reported = {
        name: users.api("me", **as_user(name)) for name in ("ann", "bob", "root")
    }
    assert [item["roots"] for item in reported.values()] == [
        ["v2"],
        *[["v2", "v3"]] * 2,
    ]
    assert [item["read"] for item in reported.values()] == [["/v2"], ["/one"], ["/*"]]
    assert users.api("key", root="v3", path="a", **as_user("bob"))["value"] == "of a"
    assert users.request_api("key", path="/v2", **as_user("bob")).status == 403


def test_hidden_v3_keys_notice_says_only_v2_root_can_see_them_without_v3_auth(
    guarded,
):
    hidden = guarded.api("me", **as_user("ann"))["hidden"]
    assert hidden.endswith(
        "only the v2 root user can see them until v3 authentication is enabled."
    )


def test_quorum_read_checks_permissions_after_the_read_index(guarded):
    client = guarded.connect()
    client.send(
        "GET /ui/api/key?path=/web/a&quorum=1 HTTP/1.1\r\nHost: k\r\n"
        f"{basic_auth_header('ann')}\r\n\r\n"
    )
    guarded.threads.iterate()
    apply_auth_change(guarded, PutUser("ann", revoke=("reader",)))
    guarded.settle()
    (response,) = guarded.read(client.output)
    assert response.status == 403


def test_web_ui_requests_do_not_change_v2_store_stats(guarded):
    before = guarded.v2.stats.values()
    guarded.api("children", **as_user("ann"))
    guarded.api("key", path="/one", **as_user("ann"))
    assert guarded.v2.stats.values() == before


def test_listing_filter_agrees_with_the_permission_check_on_each_path():
    readable = ReadableTree(
        Permissions((*PATTERNS, "/web/b*", "/web/b", "/web*x", "/x/*/y"), None)
    )
    names = ["a", "b", "ba", "begin", "beg", "deep", "er", "one", "sl", "web", "*"]
    for path in ("/", "/deep", "/deep/er", "/web", "/begin", "/x", "/sl", "/none"):
        seen = readable.visible_names_in(path)
        for name in names:
            whole = f"{path.rstrip('/')}/{name}"
            assert is_visible(name, seen) == readable.can_list(whole), whole
    assert WHOLE_TREE.visible_names_in("/") is None


paths = st.text("/a*", max_size=6)


@given(st.lists(paths, max_size=4), paths)
def test_web_ui_can_read_exactly_the_paths_that_a_v2_get_may_read(patterns, path):
    permissions = Permissions(tuple(patterns), None)
    requested = {path, f"{path}/"} if path != "/" else {"", "/", "//"}
    allowed = any(
        permissions.allow(item, write=False, recursive=False) for item in requested
    )
    assert ReadableTree(permissions).can_read(path) == allowed


def test_filtering_by_many_permission_patterns_is_fast():
    readable = ReadableTree(
        Permissions(tuple(f"/team/{n}/*" for n in range(300)), None)
    )
    changes = [(1, 0, "set", f"/queue/{n}", None, None, 0, 0) for n in range(4096)]
    scope = ChangeFilter("v2", "/", readable)
    assert iteration_ms(lambda: scope.filter_readable(changes)) < ITERATION_MAX_MS


def test_client_certificate_authenticates_the_viewer(guarded):
    guarded.site._certificate_names_of = lambda _transport: ("nobody", "ann")
    reported = guarded.api("me")
    assert (reported["user"], reported["by"]) == ("ann", "certificate")


def test_password_change_invalidates_the_login_of_a_web_ui_user(guarded):
    seen = []

    def response(query):
        seen.append(query.viewer)

    with_endpoint(guarded, response)
    guarded.api("events", **as_user("ann"))
    (viewer,) = seen
    assert viewer.readable_tree.can_read("/one")
    apply_auth_change(guarded, PutUser("ann", HASH))
    assert not viewer.readable_tree.can_read("/one")
