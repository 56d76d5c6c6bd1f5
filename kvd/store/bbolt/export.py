"""The state of the v3 API as etcd has it in its database, for etcd's tools."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from heapq import merge
from itertools import islice
from typing import Final, TypeVar

from kvd.store.bbolt.bolt_file import BoltFile, Items
from kvd.store.membership.machine import ClusterMachine
from kvd.store.membership.members import MemberRecord
from kvd.store.mvcc import messages as pb
from kvd.store.mvcc.accounts import Grants, User, permissions_of
from kvd.store.mvcc.leases import Lease
from kvd.store.mvcc.machine import V3

COMPACTIONS: Final = (b"scheduledCompactRev", b"finishedCompactRev")
"""The names of the last compactions that were begun, and ended."""

_STEP_ITEMS: Final = 256
_T = TypeVar("_T")


def database_of(
    machine: V3, cluster: ClusterMachine, *, index: int, term: int
) -> BoltFile:
    """
    Begin a database with the state of this moment.

    :param index: index of the last entry that is part of it; ``term``: its term.
    """
    accounts = machine.accounts
    alarms = [pb.AlarmMember(memberID=id_, alarm=kind) for id_, kind in machine.alarms]
    switch = {
        b"authEnabled": b"%c" % accounts.enabled,
        b"authRevision": accounts.revision.to_bytes(8, "big"),
    }
    meta = {
        b"consistent_index": index.to_bytes(8, "big"),
        b"term": term.to_bytes(8, "big"),
    }
    if machine.compacted_revision:
        compacted = machine.compacted_revision.to_bytes(8, "big") + b"_" + bytes(8)
        meta |= dict.fromkeys(COMPACTIONS, compacted)
    members = {b"%x" % each.member_id: _member(each) for each in cluster.members()}
    removed = [b"%x" % each for each in cluster.removed]
    leases = machine.leases.copy()  # quick, however many there are
    # Sorted at once: there are few members, and users and roles have a limit.
    users, roles = sorted(accounts.users.items()), sorted(accounts.roles.items())
    return BoltFile(
        {
            b"alarm": _few({each.SerializeToString(): b"" for each in alarms}),
            b"auth": _few(switch),
            b"authRoles": partial(_in_steps, _role, roles),
            b"authUsers": partial(_in_steps, _user, users),
            b"cluster": _few({b"clusterVersion": cluster.version.encode()}),
            b"key": machine.stored(),
            b"lease": partial(_leases, leases),
            b"members": _few(members),
            b"members_removed": _few(dict.fromkeys(removed, b"removed")),
            b"meta": _few(meta),
        }
    )


def _few(items: Mapping[bytes, bytes]) -> Items:
    return lambda: iter([sorted(items.items())])


def _in_steps(
    encode: Callable[[_T], tuple[bytes, bytes]], things: Sequence[_T]
) -> Iterator[list[tuple[bytes, bytes]]]:
    for at in range(0, len(things), _STEP_ITEMS):
        yield [encode(each) for each in things[at : at + _STEP_ITEMS]]


def _leases(leases: Mapping[int, Lease]) -> Iterator[list[tuple[bytes, bytes]]]:
    """Go through all leases; how much time they have left changes, and is left out."""
    runs = []
    left = iter(leases.items())
    while some := list(islice(left, _STEP_ITEMS)):
        runs.append(
            sorted([(id_.to_bytes(8, "big", signed=True), id_) for id_, _ in some])
        )
        yield []
    in_order = merge(*runs)
    while names := list(islice(in_order, _STEP_ITEMS)):
        yield [
            (name, pb.StoredLease(ID=id_, TTL=leases[id_].ttl).SerializeToString())
            for name, id_ in names
        ]


def _member(record: MemberRecord) -> bytes:
    shown = {
        "id": record.member_id,
        "peerURLs": record.peer_urls,
        "name": record.name,
        "clientURLs": record.client_urls,
    }
    return json.dumps(shown).encode()


def _user(item: tuple[str, User]) -> tuple[bytes, bytes]:
    name, user = item
    stored = pb.User(
        name=name.encode(),
        password=user.password_hash.encode(),
        roles=list(user.roles),
        options=pb.UserAddOptions(no_password=not user.password_hash),
    )
    return name.encode(), stored.SerializeToString()


def _role(item: tuple[str, Grants]) -> tuple[bytes, bytes]:
    name, grants = item
    stored = pb.Role(name=name.encode(), keyPermission=permissions_of(grants))
    return name.encode(), stored.SerializeToString()
