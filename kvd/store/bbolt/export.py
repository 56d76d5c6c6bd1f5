"""Exports the state as an etcd database, for use with etcd's tools."""

import json
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from heapq import merge
from itertools import batched
from typing import Final

from kvd.store.bbolt.bolt_file import BoltFile, ItemBatches
from kvd.store.bbolt.v2_bucket import export_v2_bucket
from kvd.store.membership.codec import record_as_etcd_json
from kvd.store.membership.machine import ClusterMachine
from kvd.store.mvcc.accounts import Grants, User, permission_messages
from kvd.store.mvcc.leases import Lease
from kvd.store.mvcc.machine import V3
from kvd.store.protobuf import messages as pb
from kvd.store.v2.auth import AuthStore
from kvd.store.v2.machine import V2

COMPACTIONS: Final = (b"scheduledCompactRev", b"finishedCompactRev")
"""Keys in etcd's meta bucket for the last scheduled and last finished compaction."""

_STEP_ITEMS: Final = 256


def export_database(
    machine: V3,
    cluster: ClusterMachine,
    *,
    index: int,
    term: int,
    v2: tuple[V2, AuthStore] | None = None,
) -> BoltFile:
    """
    Capture the current state as a lazily generated etcd database.

    :param index: the index of the last applied Raft entry.
    :param term: the term of that entry.
    :param v2: the v2 keys and accounts, which only kvd restores from the file.
    """
    accounts = machine.accounts
    alarms = [pb.AlarmMember(memberID=id_, alarm=kind) for id_, kind in machine.alarms]
    auth_bucket = {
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
    members = {
        b"%x" % item.member_id: json.dumps(record_as_etcd_json(item)).encode()
        for item in cluster.members()
    }
    removed = [b"%x" % item for item in cluster.removed]
    # Copy the lease table, because leases may be granted or revoked during the export.
    # A shallow copy is fast even for many leases.
    leases = machine.lessor.leases.copy()
    # Sorting all users and roles at once is fast enough, because their total size is
    # limited.
    users, roles = sorted(accounts.users.items()), sorted(accounts.roles.items())
    v2_bucket = export_v2_bucket(*v2, machine.revision) if v2 else {}
    return BoltFile(
        {
            **v2_bucket,
            b"alarm": _items_as_one_batch(
                {item.SerializeToString(): b"" for item in alarms}
            ),
            b"auth": _items_as_one_batch(auth_bucket),
            b"authRoles": partial(_encode_in_batches, _encode_role, roles),
            b"authUsers": partial(_encode_in_batches, _encode_user, users),
            b"cluster": _items_as_one_batch(
                {b"clusterVersion": cluster.version.encode()}
            ),
            b"key": machine.reader.export_key_bucket(),
            b"lease": partial(_encode_leases, leases),
            b"members": _items_as_one_batch(members),
            b"members_removed": _items_as_one_batch(dict.fromkeys(removed, b"removed")),
            b"meta": _items_as_one_batch(meta),
        }
    )


def _items_as_one_batch(items: Mapping[bytes, bytes]) -> ItemBatches:
    return lambda: iter([sorted(items.items())])


def _encode_in_batches[T](
    encode: Callable[[T], tuple[bytes, bytes]], items: Sequence[T]
) -> Iterator[list[tuple[bytes, bytes]]]:
    for batch in batched(items, _STEP_ITEMS, strict=False):
        yield [encode(item) for item in batch]


def _encode_leases(leases: Mapping[int, Lease]) -> Iterator[list[tuple[bytes, bytes]]]:
    """
    Yield the items of etcd's lease bucket in batches, sorted by lease ID.

    The remaining TTLs are omitted, because they can change during the export.
    """
    runs = []
    for batch in batched(leases.items(), _STEP_ITEMS, strict=False):
        runs.append(
            sorted([(id_.to_bytes(8, "big", signed=True), id_) for id_, _ in batch])
        )
        yield []
    for names in batched(merge(*runs), _STEP_ITEMS, strict=False):
        yield [
            (name, pb.StoredLease(ID=id_, TTL=leases[id_].ttl).SerializeToString())
            for name, id_ in names
        ]


def _encode_user(item: tuple[str, User]) -> tuple[bytes, bytes]:
    name, user = item
    stored = pb.User(
        name=name.encode(),
        password=user.password_hash.encode(),
        roles=list(user.roles),
        options=pb.UserAddOptions(no_password=not user.password_hash),
    )
    return name.encode(), stored.SerializeToString()


def _encode_role(item: tuple[str, Grants]) -> tuple[bytes, bytes]:
    name, grants = item
    stored = pb.Role(name=name.encode(), keyPermission=permission_messages(grants))
    return name.encode(), stored.SerializeToString()
