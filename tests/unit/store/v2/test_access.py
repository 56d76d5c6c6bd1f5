"""The access rule for v2 keys, with the users of either API."""

import pytest

from kvd.errors import ErrorCode
from kvd.store.membership.feature_level import V2_ACCESS_RULE
from kvd.store.mvcc.accounts import Accounts, User
from kvd.store.v2.access import prefix_of
from kvd.store.v2.accounts import PutRole, PutUser
from kvd.store.v2.auth import AuthStore
from kvd.store.v2.auth_codec import AuthRequest, SetAuthEnabled, encode_auth_request
from kvd.store.v2.commands import Command, Op, V2Identity, encode_command
from kvd.store.v2.events import Event
from kvd.store.v2.machine import UNAUTHORIZED, V2
from kvd.store.v2.permissions import Permissions
from tests.unit.store.v2.conftest import NOW, Subject

# The patterns that each user may read, and those that it may write.
USERS = {
    "app": (("/d/*",), ("/d/*",)),
    "wide": (("/d*",), ("/d*",)),
    "exact": (("/d", "/f", "/new"), ("/d", "/f", "/new")),
    "under": (("/f/*", "/new/*"), ("/f/*", "/new/*")),
    "reader": (("/*",), ()),
    "writer": ((), ("/*",)),
}
READ, WRITE = 0, 1


class Secured(Subject):
    """A store with the keys ``/d/k`` and ``/f``, and the same users in both APIs."""

    def __init__(self, api, level=V2_ACCESS_RULE):
        self.api, self.auth, self.accounts = api, AuthStore(), Accounts()
        super().__init__(lambda: V2(auth=self.auth, accounts=lambda: self.accounts))
        self.access = self.v2.access
        self.v2.set_feature_level(level)
        for path in ("/d/k", "/f"):
            self.set(path, b"secret")
        self._add_user("root", (), ())
        for name, (read, write) in USERS.items():
            self._add_user(name, read, write)
        self.accounts.enabled = api == "v3"
        if api == "v2":
            self.change(PutRole("guest", Permissions(*USERS["exact"])))
            self.change(SetAuthEnabled(True))

    def _add_user(self, name, read, write):
        self.change(PutRole(name, Permissions(read, write)))
        self.change(PutUser(name, "hash", roles=(name, "missing")))
        roles = (name, f"{name} writes")
        self.accounts.put_user(User(name, "hash", roles, since=1, created=1))
        for role, kind, patterns in zip(
            roles, (READ, WRITE), (read, write), strict=True
        ):
            self.accounts.put_role(role)
            for pattern in patterns:
                key = pattern.removesuffix("*").encode()
                end = key[:-1] + bytes([key[-1] + 1]) if "*" in pattern else b""
                self.accounts.put_permission(role, (key, end), kind)

    def change(self, change, by=None):
        request = AuthRequest(by or V2Identity("root", self.auth.index), change)
        return self.auth.apply(index=1, time_ns=0, body=encode_auth_request(request))

    def user(self, name):
        if self.api == "v3":
            return V2Identity(name, self.accounts.revision, is_v3=True)
        return V2Identity(name, self.auth.index)


@pytest.fixture(params=["v2", "v3"])
def secured(request):
    return Secured(request.param)


def users_for_whom(secured, is_allowed):
    names = ("root", "unknown", *USERS)
    return {name for name in names if is_allowed(secured.user(name))} - {"root"}


@pytest.mark.parametrize(
    ("path", "allowed"),
    [
        ("/d/k", "app wide reader"),
        ("/d", "app wide reader"),
        ("/f", "exact reader"),
        ("/new", "exact under reader"),
        ("/", "reader"),
    ],
)
def test_read_needs_permission_for_what_is_at_the_path(secured, path, allowed):
    assert secured.access.may_get(secured.user("root"), path)
    found = users_for_whom(secured, lambda by: secured.access.may_get(by, path))
    assert found == set(allowed.split())


@pytest.mark.parametrize(
    ("recursive", "allowed"), [(True, "under reader"), (False, "exact under reader")]
)
def test_recursive_watch_needs_the_prefix(secured, recursive, allowed):
    found = users_for_whom(
        secured, lambda by: secured.access.may_watch(by, "/f", recursive=recursive)
    )
    assert found == set(allowed.split())


@pytest.mark.parametrize("api", ["v2", "v3"])
@pytest.mark.parametrize(
    ("op", "path", "fields", "allowed"),
    [
        (Op.SET, "/d/k", {}, "app wide writer"),
        (Op.SET, "/f", {}, "exact writer"),
        (Op.SET, "/f", {"dir": True}, "writer"),
        (Op.CREATE, "/new", {}, "exact writer"),
        (Op.CREATE, "/new", {"dir": True, "slash": True}, "under writer"),
        (Op.CREATE_IN_ORDER, "/d", {"slash": True}, "app wide writer"),
        (Op.UPDATE, "/d", {"expiration_ns": NOW, "slash": True}, "app wide writer"),
        (Op.DELETE, "/d", {"recursive": True, "slash": True}, "app wide writer"),
        (Op.DELETE, "/f", {}, "exact writer"),
        (Op.COMPARE_AND_SWAP, "/d/k", {"prev_value": b"guess"}, "app wide"),
        (Op.COMPARE_AND_DELETE, "/d/k", {"prev_index": 9}, "app wide writer"),
        (Op.IMPORT, "/d/i", {"prev_value": bytes(8), "prev_index": 1}, ""),
    ],
)
def test_applied_write_needs_permission_for_what_it_changes(
    api, op, path, fields, allowed
):
    def is_allowed(by):
        result = Secured(api).do(op, path, by=by, **fields)
        return isinstance(result, Event) or result.code != UNAUTHORIZED

    secured = Secured(api)
    assert is_allowed(secured.user("root"))
    assert users_for_whom(secured, is_allowed) == set(allowed.split())


def test_guest_must_pass_the_rule_too():
    access, guest = Secured("v2").access, V2Identity()
    assert access.may_get(guest, "/f")
    assert not access.may_get(guest, "/d")


def test_user_who_may_only_write_sees_only_the_value_that_it_has_sent(secured):
    def values(name, *, is_own, **fields):
        by = secured.user("root")
        secured.set("/f", b"old", expiration_ns=2 * NOW, by=by)
        event = secured.set("/f", by=by, **fields)
        seen = secured.access.visible_part(secured.user(name), event, is_own=is_own)
        return seen.node.value, seen.prev.value

    assert values("reader", is_own=False, value=b"new") == ("new", "old")
    assert values("writer", is_own=True, value=b"new") == ("new", None)
    assert values("writer", is_own=False, value=b"new") == (None, None)
    refresh = {"refresh": True, "expiration_ns": 3 * NOW}
    assert values("writer", is_own=True, **refresh) == (None, None)


def test_login_from_before_a_password_change_has_no_access(secured):
    for name in ("app", "root"):
        outdated = secured.user(name)._replace(index=0)
        assert not secured.access.may_get(outdated, "/d/k")
        assert not secured.access.is_root(outdated)


@pytest.mark.parametrize("is_named", [True, False])
def test_write_from_before_a_change_of_accounts_can_be_retried(secured, is_named):
    other = V2Identity("root", 99, is_v3=secured.api == "v2") if is_named else None
    assert secured.set("/d/k", by=other).code == ErrorCode.RAFT_INTERNAL_ERROR


def test_v3_user_cannot_manage_accounts_as_the_v2_user_of_its_name():
    secured, v3_root = Secured("v2"), V2Identity("root", 99, is_v3=True)
    assert secured.change(SetAuthEnabled(False), v3_root).status == 401
    assert not secured.access.is_root(v3_root)


def test_keys_expire_without_a_user(secured):
    secured.set("/f", expiration_ns=NOW, by=secured.user("root"))
    assert len(secured.sync(NOW + 1)) == 1


def test_everyone_has_access_while_authentication_is_disabled():
    access = Secured("neither").access
    assert access.is_root(V2Identity())
    assert access.may_get(V2Identity(), "/d")


def test_entries_below_the_feature_level_keep_their_results():
    in_v3 = Secured("v3", V2_ACCESS_RULE - 1)
    assert isinstance(in_v3.set("/f"), Event), "root wrote without a name"
    in_v2 = Secured("v2", V2_ACCESS_RULE - 1)
    deletion = in_v2.delete("/d", recursive=True, by=in_v2.user(""))
    assert isinstance(deletion, Event)


def test_command_of_a_v3_user_needs_the_feature_level():
    levels = [
        V2().required_feature_level(encode_command(Command(Op.SET, "/k", by=by)))
        for by in (V2Identity("ann", 1), V2Identity("ann", 1, is_v3=True))
    ]
    assert levels == [1, V2_ACCESS_RULE]


def test_prefix_of_the_root_directory_is_one_slash():
    assert (prefix_of("/"), prefix_of("/d")) == ("/", "/d/")
