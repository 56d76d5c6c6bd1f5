import pytest

from kvd.store.mvcc.results import ApplyResult
from kvd.store.protobuf.messages import (
    AuthEnableRequest,
    AuthRoleAddRequest,
    AuthRoleGrantPermissionRequest,
    AuthUserAddRequest,
    AuthUserGrantRoleRequest,
    DeleteRangeRequest,
    Permission,
    Request,
)
from kvd.store.v2.accounts import PutRole, PutUser
from kvd.store.v2.auth_codec import SetAuthEnabled
from kvd.store.v2.permissions import Permissions
from tests.support.client_port import NOW_NS
from tests.unit.features.ui.page import UiPort
from tests.unit.frontend.v2.accounts import (
    HASH,
    apply_auth_change,
)

PATTERNS = ("/web/*", "/one", "/deep/er/key", "/begin*", "/sl/")


@pytest.fixture
def page():
    return UiPort()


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
    page.put_now("/v2", "1")
    do(auth_enable=AuthEnableRequest())
    return page
