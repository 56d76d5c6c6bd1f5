"""The boundaries of permissions, which random examples rarely hit."""

from itertools import combinations, product

import pytest

from kvd.base.sorted_map import SortedMap
from kvd.store.mvcc import rpc_errors
from kvd.store.mvcc.intervals import contains
from kvd.store.mvcc.leases import Lease
from kvd.store.mvcc.permissions import (
    RANGE_LOOKUPS_MAX,
    KeyRanges,
    LeaseAccessChecker,
    UserPermissions,
    find_missing_permission,
)
from kvd.store.protobuf import messages as pb
from tests.unit.store.mvcc.accounts_helpers import READ, WRITE, Guarded
from tests.unit.store.mvcc.stamps_helpers import Stamped

KEYS = [b"a", b"b", b"c", b"d"]
RANGES = list(combinations([*KEYS, None], 2))


def keys_in(*ranges):
    return {key for key, key_range in product(KEYS, ranges) if contains(key_range, key)}


def test_two_granted_ranges_permit_exactly_the_ranges_in_their_union():
    for *granted, requested in product(RANGES, repeat=3):
        expected = keys_in(requested) <= keys_in(*granted)
        assert KeyRanges(granted).contains_range(requested) == expected, granted


def test_two_granted_ranges_permit_exactly_the_keys_in_their_union():
    for *granted, key in product(RANGES, RANGES, KEYS):
        attached = SortedMap()
        attached.put(key, None)
        expected = key in keys_in(*granted)
        assert KeyRanges(granted).contains_range((key, key)) == expected, granted
        assert KeyRanges(granted).contains_all_keys(attached) == expected, granted


def requests_on(key_range):
    """Yield requests, each with the keys that it reads and those that it writes."""
    start, end = key_range
    keys, nothing = keys_in(key_range), set()
    span = {"key": start, "range_end": end or b"\0"}
    watch = pb.WatchCreateRequest(**span)
    yield watch, keys, nothing
    yield pb.WatchRequest(create_request=watch), keys, nothing
    yield pb.LeaseTimeToLiveRequest(ID=7, keys=True), keys, nothing
    yield pb.LeaseKeepAliveRequest(ID=7), nothing, keys
    yield pb.LeaseRevokeRequest(ID=7), nothing, keys
    compares = [pb.Compare(key=start), pb.Compare(**span)]
    operations = [
        ("range", pb.RangeRequest(**span), keys, nothing),
        ("range", pb.RangeRequest(**span, count_only=True), keys, nothing),
        ("put", pb.PutRequest(key=start), nothing, {start}),
        ("put", pb.PutRequest(key=start, prev_kv=True), {start}, {start}),
        ("put", pb.PutRequest(key=start, lease=7), nothing, keys),
        ("put", pb.PutRequest(key=start, lease=7, prev_kv=True), {start}, keys),
        ("delete_range", pb.DeleteRangeRequest(**span), nothing, keys),
        ("delete_range", pb.DeleteRangeRequest(**span, prev_kv=True), keys, keys),
        ("txn", pb.TxnRequest(compare=compares), keys, nothing),
    ]
    for kind, request, read, written in operations:
        yield request, read, written
        branch = [pb.RequestOp(), pb.RequestOp(**{f"request_{kind}": request})]
        yield pb.TxnRequest(success=branch), read, written
        yield pb.TxnRequest(failure=branch), read, written


@pytest.mark.parametrize("requested", RANGES, ids=str)
def test_request_needs_permission_for_every_key_that_it_reads_or_writes(requested):
    lease = Lease(60)
    for key in keys_in(requested):
        lease.keys.put(key, None)
    requests = list(requests_on(requested))
    for readable, writable in product(RANGES, repeat=2):
        permissions = UserPermissions(
            (),
            is_root=False,
            read=KeyRanges([readable]),
            write=KeyRanges([writable]),
        )
        for request, read, written in requests:
            expected = read <= keys_in(readable) and written <= keys_in(writable)
            leases = LeaseAccessChecker({7: lease}, "ann", 1)
            is_allowed = find_missing_permission(permissions, request, leases) is None
            assert is_allowed == expected, (request, readable, writable)


@pytest.mark.parametrize(("first", "is_permitted"), [(b"\0", True), (b"\1", False)])
def test_watch_from_the_empty_key_needs_permission_from_the_first_key(
    first, is_permitted
):
    store = Guarded()
    store.add_role("reader", (first, b"\0", READ))
    store.add_user("ann", "reader")
    store.enable()
    store.become("ann")
    request = pb.WatchCreateRequest(key=b"", range_end=b"\0")
    assert (store.v3.check_permission(store.by, request) is None) == is_permitted


@pytest.mark.parametrize(
    ("request_", "needs"),
    [
        (pb.PutRequest(key=b"k"), 'write permission for the key "k"'),
        (pb.PutRequest(key=b"w", prev_kv=True), 'read permission for the key "w"'),
        (pb.RangeRequest(key=b"a/", range_end=b"a0"), 'the prefix "a/"'),
        (pb.RangeRequest(key=b"a", range_end=b"c"), 'the keys from "a" up to "c"'),
        (pb.RangeRequest(key=b"a", range_end=b"\0"), 'all keys from "a"'),
        (pb.RangeRequest(key=b"\0", range_end=b"\0"), "all keys"),
        (pb.RangeRequest(key=b'\xff\n"'), r'the key "\\xff\n\""'),
        (pb.RangeRequest(key=b"k" * 300), f'the key "{"k" * 256}"...'),
        (pb.DefragmentRequest(), "the root role"),
    ],
)
def test_denial_names_the_user_the_keys_and_the_missing_permission(request_, needs):
    store = Guarded()
    store.add_role("writer", (b"w", b"", WRITE))
    store.add_user("ann", "writer")
    store.enable()
    store.become("ann")
    denial = store.v3.check_permission(store.by, request_)
    assert denial.reason.startswith('the user "ann" needs ')
    assert denial.reason.endswith(needs)
    assert {denial} == {rpc_errors.PERMISSION_DENIED}


def test_request_may_use_exactly_the_allowed_number_of_range_lookups():
    """Members that disagreed about this limit would diverge."""
    lease = Lease(60)
    lease.keys.put(b"a", None)
    leases = dict.fromkeys(range(RANGE_LOOKUPS_MAX + 1), lease)
    checker, granted = LeaseAccessChecker(leases, "ann", 1), KeyRanges(RANGES)
    denied = [
        lease_id
        for lease_id in leases
        if not checker.are_lease_keys_in_ranges(granted, lease_id)
    ]
    assert denied == [RANGE_LOOKUPS_MAX]


@pytest.mark.parametrize(
    ("caller", "first", "last", "is_permitted"),
    [
        ("anna", 3, 3, True),
        ("bert", 3, 3, False),  # Anna wrote it.
        ("nobody", 3, 3, False),
        ("anna", 2, 2, False),  # Root wrote it.
        ("anna", 3, 4, False),
        ("anna", 4, 4, False),  # She may write its key, but not read it.
        ("anna", 5, 5, False),  # It does not exist yet.
    ],
)
def test_user_lists_a_whole_revision_only_if_it_is_their_own_and_readable(
    caller, first, last, is_permitted
):
    member = Stamped()
    member.enable()
    member.add_role("team", (b"a", b"", READ), (b"a", b"c", WRITE))
    member.add_user("anna", "team")
    member.add_user("bert", "team")
    for user, key in (("root", b"a"), ("anna", b"a"), ("anna", b"b")):
        member.become(user)
        member.put(key)
    member.become(caller)
    request = pb.ListChangesRequest(
        key=b"\0", range_end=b"\0", min_revision=first, max_revision=last
    )
    assert (member.v3.check_permission(member.by, request) is None) == is_permitted


def test_outdated_login_lists_no_revision_of_its_user():
    member = Stamped()
    member.enable()
    member.add_role("team", (b"a", b"", READ), (b"a", b"c", WRITE))
    member.add_user("anna", "team")
    member.become("anna")
    login = member.by
    member.put(b"a")
    member.become("root")
    member.submit(user_delete=pb.AuthUserDeleteRequest(name="anna"))
    request = pb.ListChangesRequest(key=b"a", min_revision=2, max_revision=2)
    assert member.v3.check_permission(login, request) is not None
