"""Permission checks (RBAC) for v3 requests."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final, TypeAlias

from kvd.base.sorted_map import SortedMap
from kvd.store.mvcc.intervals import Interval, interval
from kvd.store.mvcc.leases import Lease
from kvd.store.protobuf import messages as pb


class KeyRanges:
    """
    The union of several key intervals.

    :ivar size: the number of disjoint ranges in the union.
    """

    __slots__ = ("_ends", "_starts", "size")

    def __init__(self, intervals: Iterable[Interval]) -> None:
        starts: list[bytes] = []
        ends: list[bytes | None] = []
        for start, end in sorted(intervals, key=_interval_start):
            last = ends[-1] if ends else b""
            if not starts or (last is not None and last < start):
                starts.append(start)
                ends.append(end)
            elif last is not None and (end is None or last < end):
                ends[-1] = end
        self._starts: Final = starts
        self._ends: Final = ends
        self.size: Final = len(starts)

    def contains_range(self, key_range: Interval) -> bool:
        """
        True if this set of key ranges covers all of ``key_range``.

        An empty ``key_range`` counts as covered if its start key is.
        """
        start, end = key_range
        at = bisect_right(self._starts, start) - 1
        if at < 0:
            return False
        last = self._ends[at]
        return last is None or (end is not None and start < last and end <= last)

    def contains_all_ranges(self, other: KeyRanges) -> bool:
        """True if these key ranges contain every key of ``other``."""
        return all(self.contains_range(key_range) for key_range in other.intervals())

    def intervals(self) -> list[Interval]:
        """Return the disjoint ranges that are not empty, in ascending order."""
        return [
            (start, end)
            for start, end in zip(self._starts, self._ends, strict=True)
            if end is None or start < end
        ]

    def contains_all_keys(self, keys: SortedMap[bytes, None]) -> bool:
        """
        True if every one of ``keys`` lies within this set of key ranges.

        This takes one lookup per key range, regardless of the number of keys.
        """
        key = keys.first()
        while key is not None:
            at = bisect_right(self._starts, key) - 1
            if at < 0:
                return False
            end = self._ends[at]
            if end is None:
                return True
            if end <= key:
                return False
            key = next(keys.iter_from(end), None)
        return True


def _interval_start(key_range: Interval) -> bytes:
    start, _ = key_range
    return start


class UserPermissions:
    """
    The combined permissions of all of a user's roles, shared by users who have them.

    :ivar is_root: True if the user may do everything.
    :ivar read: the keys that the user may read.
    :ivar write: the keys that the user may write.
    """

    __slots__ = ("is_root", "read", "roles", "write")

    def __init__(
        self,
        roles: tuple[str, ...],
        *,
        is_root: bool,
        read: KeyRanges,
        write: KeyRanges,
    ) -> None:
        self.roles: Final = roles
        self.is_root: Final = is_root
        self.read: Final = read
        self.write: Final = write


RANGE_LOOKUPS_MAX: Final = 10_000
"""
The maximum number of key ranges examined to check one request's access to leases.

Using a lease requires permission for all of its keys, and a transaction can name
thousands of leases. All members must reject the same requests, so changing this limit
needs a new feature level.
"""


class LeaseAccessChecker:
    """
    Checks a user's access to the keys of leases, caching results for one request.

    :param created: the auth revision at which the user was added.
    :ivar user: the name of the requesting user.
    :ivar is_over_limit: True if the checks exceeded :data:`RANGE_LOOKUPS_MAX`.
    """

    def __init__(self, leases: Mapping[int, Lease], user: str, created: int) -> None:
        self._leases: Final = leases
        self.user: Final = user
        self._created: Final = created
        self._cached_results: dict[int, bool] = {}
        self._lookups_left = RANGE_LOOKUPS_MAX
        self.is_over_limit = False

    def may_use_lease(self, permissions: UserPermissions, lease_id: int) -> bool:
        """True if the user owns a lease, or may write all of its keys."""
        lease = self._leases.get(lease_id)
        owner = None if lease is None else lease.owner
        caller = self.user, self._created
        if owner is not None and (owner.user, owner.created) == caller:
            return True
        return self.are_lease_keys_in_ranges(permissions.write, lease_id)

    def are_lease_keys_in_ranges(self, ranges: KeyRanges, lease_id: int) -> bool:
        """
        True if ``ranges`` contains all keys of a lease.

        Results are cached by lease, so every call must pass the same ``ranges``.
        """
        known = self._cached_results.get(lease_id)
        if known is None:
            known = self._cached_results[lease_id] = self._check_lease_keys(
                ranges, lease_id
            )
        return known

    def _check_lease_keys(self, ranges: KeyRanges, lease_id: int) -> bool:
        lease = self._leases.get(lease_id)
        if lease is None:
            return True
        self._lookups_left -= min(ranges.size, len(lease.keys))
        if self._lookups_left < 0:
            self.is_over_limit = True
            return False
        return ranges.contains_all_keys(lease.keys)


# A function that checks the permissions for one type of request. Its second argument is
# typed as Any because each function takes a different request class.
_Rule: TypeAlias = Callable[[UserPermissions, Any, LeaseAccessChecker], bool]


def is_request_allowed(
    permissions: UserPermissions, request: pb.Message, leases: LeaseAccessChecker
) -> bool:
    """
    True if a user's permissions allow a request.

    :param leases: checks lease requests, which need access to all attached keys.
    """
    rule = _RULES.get(type(request))
    return permissions.is_root or (
        rule is not None and rule(permissions, request, leases)
    )


def requires_root(request: pb.Message) -> bool:
    """True if only users with the ``root`` role may make this request."""
    return type(request) not in _RULES


def _allows_range(
    permissions: UserPermissions, request: pb.RangeRequest, _leases: LeaseAccessChecker
) -> bool:
    return permissions.read.contains_range(interval(request.key, request.range_end))


def _allows_put(
    permissions: UserPermissions, request: pb.PutRequest, leases: LeaseAccessChecker
) -> bool:
    key_range = interval(request.key, b"")
    return (
        permissions.write.contains_range(key_range)
        and (not request.prev_kv or permissions.read.contains_range(key_range))
        and (not request.lease or leases.may_use_lease(permissions, request.lease))
    )


def _allows_delete_range(
    permissions: UserPermissions,
    request: pb.DeleteRangeRequest,
    _leases: LeaseAccessChecker,
) -> bool:
    key_range = interval(request.key, request.range_end)
    return permissions.write.contains_range(key_range) and (
        not request.prev_kv or permissions.read.contains_range(key_range)
    )


def _allows_txn(
    permissions: UserPermissions, request: pb.TxnRequest, leases: LeaseAccessChecker
) -> bool:
    """
    True if a user may run a transaction's compares and both of its branches.

    Compares need read permission, since their outcome could leak key contents.
    """
    for compare in request.compare:
        if not permissions.read.contains_range(
            interval(compare.key, compare.range_end)
        ):
            return False
    for branch in (request.success, request.failure):
        for operation in branch:
            kind = operation.WhichOneof("request")
            if kind and not is_request_allowed(
                permissions, getattr(operation, kind), leases
            ):
                return False
    return True


def _allows_watch(
    permissions: UserPermissions, request: pb.WatchRequest, leases: LeaseAccessChecker
) -> bool:
    if request.WhichOneof("request_union") != "create_request":
        return True
    return _allows_watch_create(permissions, request.create_request, leases)


def _allows_watch_create(
    permissions: UserPermissions,
    request: pb.WatchCreateRequest,
    _leases: LeaseAccessChecker,
) -> bool:
    return permissions.read.contains_range(
        interval(request.key or b"\0", request.range_end)
    )


def _allows_lease_use(
    permissions: UserPermissions,
    request: Any,  # noqa: ANN401 -- any request with a lease ID
    leases: LeaseAccessChecker,
) -> bool:
    return leases.may_use_lease(permissions, request.ID)


def _allows_lease_time_to_live(
    permissions: UserPermissions,
    request: pb.LeaseTimeToLiveRequest,
    leases: LeaseAccessChecker,
) -> bool:
    return not request.keys or leases.are_lease_keys_in_ranges(
        permissions.read, request.ID
    )


_ENTRY_RULES: Final[dict[str, _Rule]] = {
    "any_user": lambda _permissions, _request, _leases: True,
    "same_user": lambda _, request, leases: request.user == leases.user,
    "write_range": _allows_delete_range,
    "use_lease": _allows_lease_use,
    "put": _allows_put,
    "txn": _allows_txn,
}
"""The rules that a Raft log entry can name in ``proto/kvdpb/storage.proto``."""

_RULES: Final[dict[type, _Rule]] = {
    **{
        request_class: _ENTRY_RULES[pb.ENTRY_TRAITS[kind].permission]
        for request_class, kind in pb.ENTRY_KINDS.items()
        if pb.ENTRY_TRAITS[kind].permission
    },
    pb.RangeRequest: _allows_range,
    pb.WatchRequest: _allows_watch,
    pb.WatchCreateRequest: _allows_watch_create,
    pb.LeaseKeepAliveRequest: _allows_lease_use,
    pb.LeaseTimeToLiveRequest: _allows_lease_time_to_live,
    # Listing leases needs read permission for the keys of all leases, which is too slow
    # to check here. The lease service checks it in batches instead.
    pb.LeaseLeasesRequest: lambda _permissions, _request, _leases: True,
    pb.AuthUserGetRequest: lambda _, request, leases: request.name == leases.user,
    pb.AuthRoleGetRequest: lambda caller, request, _: request.role in caller.roles,
}
"""The permission rule for each request type. Types without a rule require root."""
