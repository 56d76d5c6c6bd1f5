"""The cache of combined permissions."""

from kvd.store.mvcc.intervals import interval
from kvd.store.mvcc.permission_cache import PermissionCache

from .accounts_helpers import READ, Guarded

SHARED = {(b"k%03d" % number, b""): READ for number in range(100)}


def test_users_with_the_same_roles_share_their_ranges():
    store = Guarded()
    store.add_role("web", (b"k", b"", READ))
    for name in ("ann", "bob"):
        store.add_user(name, "web")
    accounts = store.v3.accounts
    ann, bob = map(accounts.effective_permissions, accounts.users.values())
    assert ann is bob


def test_cache_stays_within_its_bound_and_correct_for_many_sets_of_roles():
    own = {f"own{n}": {(b"own%d" % n, b""): READ} for n in range(20)}
    cache = PermissionCache({"shared": SHARED, **own}, "root", ranges_max=350)
    for name in [*own, *own]:
        readable = cache.permissions_of((name, "shared")).read
        assert readable.contains_range(interval(name.encode(), b""))
        assert readable.size == 101
        assert cache.size <= 350
    assert cache.size == 303, "a full cache drops only its oldest entries"


def test_entries_share_the_keys_of_a_common_role():
    cache = PermissionCache({"shared": SHARED}, "root")
    one, other = (cache.permissions_of((name, "shared")).read for name in "ab")
    assert one.intervals()[0][1] is other.intervals()[0][1]
