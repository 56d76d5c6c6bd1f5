"""Users and roles of the v3 API, and what they allow."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvd.base.sorted_map import SortedMap
from kvd.errors import StorageError
from kvd.store.membership.feature_level import IMPORTS, V3_USERS
from kvd.store.mvcc import accounts, permissions, rpc_errors
from kvd.store.mvcc.accounts import V3Identity, encode_internal_request
from kvd.store.mvcc.intervals import contains
from kvd.store.mvcc.permissions import KeyRanges
from kvd.store.mvcc.rpc_errors import RequestRejected
from kvd.store.protobuf import messages as pb
from kvd.store.state_machine import IncrementalApply, run_to_completion
from tests.unit.store.mvcc.accounts_helpers import READ, READWRITE, WRITE, Guarded

from .conftest import finished


@pytest.fixture
def subject():
    return Guarded()


@pytest.fixture
def guarded(subject):
    """A store where ann can read and write /w/ and read /r/, and bob has no access."""
    subject.add_role("web", (b"/w/", b"/w0", READWRITE), (b"/r/", b"/r0", READ))
    subject.add_user("ann", "web")
    subject.add_user("bob")
    subject.enable()
    return subject


# -- Unions of key ranges --------------------------------------------------------------

keys = st.text("abc", max_size=3).map(str.encode)
ends = st.one_of(st.none(), keys)


def coverage_end(granted, key):
    """Return where the intervals' contiguous coverage from ``key`` ends, or None."""
    for _ in granted:
        stops = [stop for start, stop in granted if contains((start, stop), key)]
        if None in stops:
            return None
        key = max([key, *stops])
    return key


@given(st.lists(st.tuples(keys, ends), max_size=6), keys, ends)
def test_key_range_is_permitted_if_the_union_of_the_granted_ranges_covers_it(
    granted, first, end
):
    end_of_all = coverage_end(granted, first)
    assert KeyRanges(granted).contains_range((first, end)) == (
        end_of_all is None
        or (end is not None and first < end_of_all and end <= end_of_all)
    )


def key_set(members):
    result = SortedMap()
    for key in members:
        result.put(key, None)
    return result


@given(st.lists(st.tuples(keys, ends), max_size=6), st.lists(keys, max_size=20))
def test_bulk_key_permission_check_matches_checking_each_key(granted, requested):
    found = KeyRanges(granted).contains_all_keys(key_set(requested))
    assert found == all(
        any(contains(item, key) for item in granted) for key in requested
    )


@given(st.lists(st.tuples(keys, ends), max_size=6), st.lists(keys))
def test_granted_ranges_are_listed_in_order_and_without_overlap(granted, requested):
    parts = KeyRanges(granted).intervals()
    assert parts == sorted(parts, key=lambda part: part[0])
    assert all(stop is None or start < stop for start, stop in parts)
    for key in requested:
        is_in = any(contains(item, key) for item in granted)
        assert sum(contains(part, key) for part in parts) == is_in


@pytest.mark.source_only("patches compiled code")
def test_lease_permission_check_cost_is_independent_of_the_key_count(monkeypatch):
    """Every put that attaches a key checks all the keys of the lease."""
    attached = key_set(b"%06d" % number for number in range(50_000))
    lookups = []
    bisect = permissions.bisect_right

    def count(*arguments):
        lookups.append(1)
        return bisect(*arguments)

    monkeypatch.setattr(permissions, "bisect_right", count)
    assert KeyRanges([(b"0", b"025"), (b"025", b"1")]).contains_all_keys(attached)
    assert not KeyRanges([(b"0", b"025"), (b"026", b"1")]).contains_all_keys(attached)
    assert len(lookups) < 10


# -- Managing users and roles ----------------------------------------------------------


def test_enabling_auth_requires_a_root_user_with_the_root_role(subject):
    enable = {"auth_enable": pb.AuthEnableRequest()}
    assert subject.submit(**enable) is rpc_errors.ROOT_USER_NOT_EXIST
    subject.add_user("root")
    assert subject.submit(**enable) is rpc_errors.ROOT_ROLE_NOT_EXIST
    subject.grant_role("root", "root")
    revision = subject.v3.accounts.revision
    assert subject.submit(**enable).revision
    subject.become("root")
    assert subject.submit(**enable).revision, "auth is already enabled"
    assert subject.v3.accounts.revision == revision


def test_disabling_auth_invalidates_existing_credentials(guarded):
    before = guarded.by
    disable = {"auth_disable": pb.AuthDisableRequest()}
    assert guarded.submit(**disable).revision
    revision = guarded.v3.accounts.revision
    assert guarded.submit(**disable).revision, "auth is already disabled"
    assert guarded.v3.accounts.revision == revision == before.revision + 1
    assert guarded.submit(auth_enable=pb.AuthEnableRequest()).revision
    assert guarded.put(b"a") is rpc_errors.AUTH_OLD_REVISION
    guarded.become("root")
    assert guarded.put(b"a").revision


def test_users_are_added_changed_and_deleted(guarded):
    users = guarded.v3.accounts.users
    add, delete = pb.AuthUserAddRequest, pb.AuthUserDeleteRequest
    change = pb.AuthUserChangePasswordRequest
    assert guarded.submit(user_add=add()) is rpc_errors.USER_EMPTY
    assert guarded.submit(user_add=add(name="ann")) is rpc_errors.USER_ALREADY_EXIST
    assert guarded.submit(user_delete=delete(name="x")) is rpc_errors.USER_NOT_FOUND
    assert (
        guarded.submit(user_delete=delete(name="root")) is rpc_errors.INVALID_AUTH_MGMT
    )
    assert (
        guarded.submit(user_change_password=change(name="x"))
        is rpc_errors.USER_NOT_FOUND
    )
    request = change(name="ann", hashedPassword="new")
    assert guarded.submit(user_change_password=request).revision
    assert users["ann"].password_hash == "new"
    assert users["ann"].roles == ("web",)
    assert "new" not in repr(users["ann"])
    assert guarded.submit(user_delete=delete(name="ann")).revision
    assert "ann" not in users


def test_user_created_without_a_password_cannot_be_given_a_password_later(guarded):
    guarded.add_user("nop", password_hash="")
    request = pb.AuthUserChangePasswordRequest(name="nop", hashedPassword="new")
    assert guarded.submit(user_change_password=request).revision
    assert not guarded.v3.accounts.users["nop"].password_hash


def test_roles_are_granted_and_revoked(guarded):
    accounts_ = guarded.v3.accounts
    revoke = pb.AuthUserRevokeRoleRequest
    assert guarded.grant_role("x", "web") is rpc_errors.USER_NOT_FOUND
    assert guarded.grant_role("ann", "x") is rpc_errors.ROLE_NOT_FOUND
    revision = accounts_.revision
    assert guarded.grant_role("ann", "web").revision
    assert accounts_.revision == revision, "the user already has the role"
    assert guarded.grant_role("ann", "root").revision
    assert accounts_.users["ann"].roles == ("root", "web")
    for name, role, rejection in (
        ("root", "root", rpc_errors.INVALID_AUTH_MGMT),
        ("x", "web", rpc_errors.USER_NOT_FOUND),
        ("bob", "web", rpc_errors.ROLE_NOT_GRANTED),
    ):
        assert (
            guarded.submit(user_revoke_role=revoke(name=name, role=role)) is rejection
        )
    assert guarded.submit(user_revoke_role=revoke(name="ann", role="root")).revision
    assert accounts_.users["ann"].roles == ("web",)


@pytest.mark.source_only("patches compiled code")
def test_deleting_a_role_removes_it_from_its_users(guarded, monkeypatch):
    monkeypatch.setattr(accounts, "_STEP_ITEMS", 1)
    delete = pb.AuthRoleDeleteRequest
    assert guarded.submit(role_delete=delete(role="x")) is rpc_errors.ROLE_NOT_FOUND
    assert (
        guarded.submit(role_delete=delete(role="root")) is rpc_errors.INVALID_AUTH_MGMT
    )
    steps = guarded.v3.accounts.delete_role(delete(role="web"))
    next(steps)
    assert guarded.v3.accounts.users["ann"].roles == ("web",), "all at once"
    finished(steps)
    assert guarded.v3.accounts.users["ann"].roles == ()
    assert "web" not in guarded.v3.accounts.roles


def test_role_held_by_many_users_is_deleted_incrementally(guarded):
    for number in range(300):
        guarded.add_user(f"u{number}")
    body = pb.Request(role_delete=pb.AuthRoleDeleteRequest(role="web"))
    data = body.SerializeToString() + guarded.by.encode_requester_field()
    value = guarded.v3.apply(index=9, time_ns=0, body=data)
    assert isinstance(value, IncrementalApply)
    assert finished(value.steps).revision


def test_permissions_are_granted_and_revoked(guarded):
    grant, roles = guarded.grant_permission, guarded.v3.accounts.roles
    without = pb.AuthRoleGrantPermissionRequest(name="web")
    assert (
        guarded.submit(role_grant_permission=without) is rpc_errors.PERMISSION_NOT_GIVEN
    )
    assert grant("x", b"a") is rpc_errors.ROLE_NOT_FOUND
    for useless in ((b"",), (b"b", b"a"), (b"b", b"b"), (b"b", b"", 3)):
        assert grant("web", *useless) is rpc_errors.INVALID_AUTH_MGMT
    assert grant("web", b"a", b"\0", READ).revision
    assert grant("web", b"a", b"\0", WRITE).revision, "replaces the earlier permission"
    assert roles["web"][b"a", b"\0"] == WRITE
    revoke = pb.AuthRoleRevokePermissionRequest
    for role, end, rejection in (
        ("x", b"\0", rpc_errors.ROLE_NOT_FOUND),
        ("web", b"", rpc_errors.PERMISSION_NOT_GRANTED),
    ):
        request = revoke(role=role, key=b"a", range_end=end)
        assert guarded.submit(role_revoke_permission=request) is rejection
    request = revoke(role="web", key=b"a", range_end=b"\0")
    assert guarded.submit(role_revoke_permission=request).revision
    assert (b"a", b"\0") not in roles["web"]


def test_duplicate_or_empty_role_name_is_rejected(subject):
    subject.add_role("web")
    add = pb.AuthRoleAddRequest
    assert subject.submit(role_add=add(name="web")) is rpc_errors.ROLE_ALREADY_EXIST
    assert subject.submit(role_add=add()) is rpc_errors.ROLE_EMPTY


@pytest.mark.source_only("patches compiled code")
def test_total_size_of_users_and_roles_is_limited(guarded, monkeypatch):
    guarded.add_role("other")
    monkeypatch.setattr(accounts, "BYTES_MAX", guarded.v3.accounts.size + 1)
    guarded.add_role("last")
    full = rpc_errors.ACCOUNTS_FULL
    assert guarded.submit(role_add=pb.AuthRoleAddRequest(name="x")) is full
    assert guarded.submit(user_add=pb.AuthUserAddRequest(name="x")) is full
    assert guarded.grant_permission("last", b"a") is full
    assert guarded.grant_role("bob", "web") is full
    for role in ("last", "other"):
        request = pb.AuthRoleDeleteRequest(role=role)
        assert guarded.submit(role_delete=request).revision
    assert guarded.grant_role("bob", "web").revision


# -- Permission checks -----------------------------------------------------------------


def test_unauthenticated_requests_are_rejected(guarded):
    guarded.become(None)
    assert guarded.put(b"/w/1") is rpc_errors.USER_EMPTY
    assert guarded.compact(1) is rpc_errors.USER_EMPTY


def test_all_requests_are_allowed_while_auth_is_disabled(guarded):
    guarded.submit(auth_disable=pb.AuthDisableRequest())
    assert guarded.v3.check_permission(None, pb.DefragmentRequest()) is None
    guarded.become(None)
    assert guarded.put(b"/x").revision


def test_internal_requests_from_a_member_need_no_user(guarded):
    guarded.put(b"a")
    request = pb.Request(compaction=pb.CompactionRequest(revision=1))
    value = guarded.v3.apply(index=99, time_ns=0, body=encode_internal_request(request))
    assert value.revision == 2


def operation(request):
    kinds = {
        pb.PutRequest: "request_put",
        pb.RangeRequest: "request_range",
        pb.DeleteRangeRequest: "request_delete_range",
        pb.TxnRequest: "request_txn",
    }
    return pb.RequestOp(**{kinds[type(request)]: request})


put, get, delete = pb.PutRequest, pb.RangeRequest, pb.DeleteRangeRequest
INNER = pb.TxnRequest(failure=[operation(put(key=b"/x"))])


@pytest.mark.parametrize(
    ("request_", "allowed"),
    [
        (put(key=b"/w/1"), True),
        (put(key=b"/w/1", prev_kv=True), True),
        (put(key=b"/r/1"), False),
        (put(key=b"/v/1", prev_kv=True), False),
        (put(key=b"/v/1"), True),
        (put(key=b"/w/1", lease=7), True),
        (put(key=b"/w/1", lease=8), False),
        (put(key=b"/w/1", lease=9), True),
        (get(key=b"/r/", range_end=b"/r0"), True),
        (get(key=b"/r/", range_end=b"\0"), False),
        (get(key=b"/v/1"), False),
        (delete(key=b"/w/", range_end=b"/w0", prev_kv=True), True),
        (delete(key=b"/v/1", prev_kv=True), False),
        (delete(key=b"/r/1"), False),
        (pb.TxnRequest(compare=[pb.Compare(key=b"/x")]), False),
        (pb.TxnRequest(compare=[pb.Compare(key=b"/r/1")]), True),
        (pb.TxnRequest(failure=[operation(put(key=b"/x"))]), False),
        (pb.TxnRequest(success=[operation(put(key=b"/v/", prev_kv=True))]), False),
        (pb.TxnRequest(success=[operation(put(key=b"/w/", lease=8))]), False),
        (pb.TxnRequest(success=[operation(INNER)]), False),
        (pb.TxnRequest(success=[operation(get(key=b"/r/1")), pb.RequestOp()]), True),
        (pb.WatchCreateRequest(key=b"/r/1"), True),
        (pb.WatchCreateRequest(key=b"/r/1", range_end=b"\0"), False),
        (pb.WatchCreateRequest(range_end=b"\0"), False),
        (pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"/x")), False),
        (pb.WatchRequest(cancel_request=pb.WatchCancelRequest()), True),
        (pb.LeaseGrantRequest(), True),
        (pb.LeaseLeasesRequest(), True),
        (pb.LeaseRevokeRequest(ID=7), True),
        (pb.LeaseRevokeRequest(ID=8), False),
        (pb.LeaseRevokeRequest(ID=9), True),
        (pb.LeaseKeepAliveRequest(ID=8), False),
        (pb.LeaseTimeToLiveRequest(ID=8), True),
        (pb.LeaseTimeToLiveRequest(ID=8, keys=True), False),
        (pb.LeaseTimeToLiveRequest(ID=7, keys=True), True),
        (pb.AlarmRequest(action="ACTIVATE"), False),
        (pb.IssueTokenRequest(user="ann"), True),
        (pb.IssueTokenRequest(user="bob"), False),
        (pb.AuthUserGetRequest(name="ann"), True),
        (pb.AuthUserGetRequest(name="bob"), False),
        (pb.AuthRoleGetRequest(role="web"), True),
        (pb.AuthRoleGetRequest(role="root"), False),
        (pb.AuthUserListRequest(), False),
        (pb.CompactionRequest(), False),
        (pb.MemberAddRequest(), False),
        (pb.DefragmentRequest(), False),
    ],
    ids=lambda value: " ".join(f"{type(value).__name__} {value}".split()),
)
def test_requests_are_checked_against_a_users_permissions_and_root_may_do_anything(
    guarded, request_, allowed
):
    """
    The cases include the permission bypasses in etcd's advisories CVE-2026-33343 and
    GHSA-xg4h-6gfc-h4m8.
    """
    guarded.grant_permission("web", b"/v/", b"/v0", WRITE)
    for lease, key in ((7, b"/w/1"), (8, b"/w/1"), (8, b"/x")):
        if lease not in guarded.v3.lessor.leases:
            guarded.grant(lease)
        guarded.put(key + b"%d" % lease, lease=lease)
    guarded.become("ann")
    rejection = guarded.v3.check_permission(guarded.by, request_)
    assert rejection == (None if allowed else rpc_errors.PERMISSION_DENIED)
    guarded.become("root")
    assert guarded.v3.check_permission(guarded.by, request_) is None


@pytest.mark.source_only("patches compiled code")
def test_permissions_for_a_lease_used_by_many_puts_in_a_txn_are_checked_once(
    guarded, monkeypatch
):
    """A transaction may attach thousands of keys to one lease."""
    guarded.grant(7)
    for number in range(50):
        guarded.grant_permission("web", b"/s/%d" % number, b"", WRITE)
        guarded.put(b"/s/%d" % number, lease=7)
    lookups = []
    contain_all = permissions.KeyRanges.contains_all_keys

    def count(*arguments):
        lookups.append(1)
        return contain_all(*arguments)

    monkeypatch.setattr(permissions.KeyRanges, "contains_all_keys", count)
    guarded.become("ann")
    puts = [operation(put(key=b"/w/%d" % number, lease=7)) for number in range(99)]
    assert guarded.txn(success=puts).revision
    assert len(lookups) == 1


@pytest.mark.source_only("patches compiled code")
def test_txn_is_rejected_if_checking_its_lease_permissions_takes_too_much_work(
    guarded, monkeypatch
):
    monkeypatch.setattr(permissions, "RANGE_LOOKUPS_MAX", 5)
    for lease in (7, 8):
        guarded.grant(lease)
        for key in (b"/w/1", b"/w/2", b"/w/3"):
            guarded.put(key + b"%d" % lease, lease=lease)
    guarded.grant_permission("web", b"/s/", b"", WRITE)
    guarded.become("ann")
    puts = [operation(put(key=b"/w/%d" % lease, lease=lease)) for lease in (7, 8)]
    assert guarded.txn(success=puts[:1]).revision
    guarded.become("root")
    assert guarded.txn(success=puts).revision
    guarded.grant_permission("web", b"/t/", b"", WRITE)
    guarded.become("ann")
    assert guarded.txn(success=puts) is rpc_errors.TOO_MANY_OPS


def test_permissions_are_checked_when_the_raft_entry_is_applied(guarded):
    """The permissions at the time of the request's arrival do not matter."""
    guarded.become("ann")
    assert guarded.put(b"/w/1").revision
    ann = guarded.by
    guarded.become("root")
    revoke = pb.AuthUserRevokeRoleRequest(name="ann", role="web")
    guarded.submit(user_revoke_role=revoke)
    guarded.by = ann
    assert guarded.put(b"/w/1") == rpc_errors.PERMISSION_DENIED


def test_password_change_or_user_recreation_invalidates_credentials(guarded):
    guarded.become("ann")
    ann = guarded.by
    guarded.become("root")
    change = pb.AuthUserChangePasswordRequest(name="ann", hashedPassword="new")
    guarded.submit(user_change_password=change)
    root, guarded.by = guarded.by, ann
    assert guarded.put(b"/w/1") is rpc_errors.AUTH_OLD_REVISION
    guarded.by = root
    guarded.submit(user_delete=pb.AuthUserDeleteRequest(name="ann"))
    guarded.by = ann
    assert guarded.put(b"/w/1") == rpc_errors.PERMISSION_DENIED
    assert guarded.compact(1) is rpc_errors.USER_NOT_FOUND
    guarded.by = root
    guarded.add_user("ann", "web")
    guarded.by = ann
    assert guarded.put(b"/w/1") is rpc_errors.AUTH_OLD_REVISION


def test_permission_check_for_listing_all_leases_runs_in_small_steps(guarded):
    guarded.grant_permission("web", b"/x")
    for lease in range(1, 600):
        guarded.grant(lease)
    guarded.put(b"/x", lease=599)
    guarded.become("ann")
    steps = guarded.v3.check_lease_list_permission(guarded.by)
    next(steps)
    finished(steps)
    guarded.become("bob")
    with pytest.raises(RequestRejected):
        finished(guarded.v3.check_lease_list_permission(guarded.by))


def test_issued_auth_tokens_are_passed_to_the_registered_callback(guarded):
    kept = []
    issue = {"issue_token": pb.IssueTokenRequest(user="ann", secret="abc")}
    guarded.become("ann")
    token = guarded.submit(**issue).value
    assert token == f"abc.{len(guarded.bodies)}"
    guarded.v3.token_issued = lambda *arguments: kept.append(arguments)
    token = guarded.submit(**issue).value
    assert kept == [(token, guarded.by, 0)]
    guarded.become("root")
    guarded.submit(auth_disable=pb.AuthDisableRequest())
    assert guarded.submit(**issue) is rpc_errors.AUTH_NOT_ENABLED


# -- snapshots, other releases ---------------------------------------------------------


def test_snapshot_preserves_users_roles_and_auth_state(guarded):
    """A member restored from the snapshot enforces the same permissions."""
    guarded.add_role("empty")
    change = pb.AuthUserChangePasswordRequest(name="ann", hashedPassword="new")
    guarded.submit(user_change_password=change)
    other, own = guarded.restored().v3, guarded.v3
    assert finished(other.compute_checksum()) == finished(own.compute_checksum())
    for name in ("enabled", "revision", "since", "users", "roles", "size", "checksum"):
        assert getattr(other.accounts, name) == getattr(own.accounts, name), name


def test_snapshot_in_progress_keeps_a_permission_that_is_revoked_later(guarded):
    expected = b"".join(guarded.v3.snapshot().chunks)
    section = guarded.v3.snapshot()
    revoke = pb.AuthRoleRevokePermissionRequest(
        role="web", key=b"/r/", range_end=b"/r0"
    )
    assert guarded.submit(role_revoke_permission=revoke).revision
    assert b"".join(section.chunks) == expected


def test_role_that_is_created_again_belongs_to_none_of_its_former_users(guarded):
    guarded.grant_role("bob", "web")
    guarded.submit(role_delete=pb.AuthRoleDeleteRequest(role="web"))
    guarded.add_role("web", (b"/w/", b"/w0", READWRITE))
    for name in ("ann", "bob"):
        guarded.become(name)
        assert guarded.put(b"/w/1") == rpc_errors.PERMISSION_DENIED


def test_checksum_covers_users_and_roles(guarded):
    before = finished(guarded.v3.compute_checksum())
    guarded.grant_permission("web", b"a")
    assert finished(guarded.v3.compute_checksum()) != before


def test_snapshot_of_a_store_without_users_contains_no_auth_records(subject):
    subject.put(b"a")
    kinds = []
    data = b"".join(subject.v3.snapshot().chunks)
    while data:
        kinds.append(data[0])
        data = data[5 + int.from_bytes(data[1:5], "big") :]
    assert max(kinds) <= 7


@pytest.mark.parametrize("kind", [8, 9, 10])
def test_corrupt_accounts_in_a_snapshot_are_rejected(subject, kind):
    head = subject.v3.snapshot()
    data = b"".join(head.chunks)
    end = data[-5:]
    corrupt = data[:-5] + bytes([kind]) + (3).to_bytes(4, "big") + b"\xff\xff\xff" + end
    with pytest.raises(StorageError):
        run_to_completion(subject.v3.prepare_restore(version=1, chunks=[corrupt]))()


def test_only_auth_and_import_requests_need_a_higher_feature_level(subject):
    for kind in pb.Request.DESCRIPTOR.fields:
        if kind.name == "requester":
            continue
        request = pb.Request()
        getattr(request, kind.name).SetInParent()
        level = subject.v3.required_feature_level(encode_internal_request(request))
        expected = V3_USERS if kind.number > 8 else 2
        assert level == (IMPORTS if kind.number > 20 else expected), kind.name


def test_raising_the_feature_level_leaves_the_snapshot_unchanged(subject):
    before = b"".join(subject.v3.snapshot().chunks)
    subject.v3.set_feature_level(4)
    assert b"".join(subject.v3.snapshot().chunks) == before


def test_deleting_and_recreating_a_user_invalidates_the_old_users_credentials(
    guarded,
):
    ann = V3Identity("ann", guarded.v3.accounts.revision)
    assert guarded.v3.accounts.is_credential_valid(ann)
    guarded.submit(user_delete=pb.AuthUserDeleteRequest(name="ann"))
    assert not guarded.v3.accounts.is_user_recreated(ann)
    guarded.add_user("ann")
    assert guarded.v3.accounts.is_user_recreated(ann)
    assert not guarded.v3.accounts.is_credential_valid(ann)


def test_permissions_are_listed_in_key_order(guarded):
    guarded.add_role("list", (b"b", b"c", WRITE), (b"a", b"", READ))
    assert accounts.permission_messages(guarded.v3.accounts.roles["list"]) == [
        pb.Permission(key=b"a", permType=READ),
        pb.Permission(key=b"b", range_end=b"c", permType=WRITE),
    ]
