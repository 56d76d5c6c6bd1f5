"""Converts an etcd database to a v3 store; the inverse of the ``export`` module."""

import struct
from collections.abc import Iterator, Mapping
from itertools import groupby
from operator import itemgetter
from typing import Final

from kvd.errors import StorageError
from kvd.store.bbolt.bolt_reader import BoltReader
from kvd.store.bbolt.export import COMPACTIONS
from kvd.store.mvcc.accounts import Accounts, User
from kvd.store.mvcc.backend_items import REVISION_KEY
from kvd.store.mvcc.importing import REVISION_MAX
from kvd.store.mvcc.records import encode_deletion, is_deletion, key_of, lease_of
from kvd.store.mvcc.snapshot import encode_history
from kvd.store.protobuf import messages as pb
from kvd.store.protobuf.messages import DecodeError

_DELETED: Final = b"t"


def database_to_snapshot(database: BoltReader) -> Iterator[bytes]:
    """
    Convert an etcd database to the chunks of a v3 snapshot section.

    :raises StorageError: if the database is corrupt, or its revision is too high.
    """
    try:
        yield from _convert_database(database)
    except (DecodeError, struct.error, LookupError, ValueError) as error:
        raise StorageError(
            f"corrupt etcd database: cannot decode an item: {error}"
        ) from error


def _convert_database(database: BoltReader) -> Iterator[bytes]:
    leases = _read_leases(database)
    compacted, revision, detached = _scan_revisions(database, leases)
    live: dict[bytes, tuple[int, bytes]] = {}
    for changed, sub_revision, key, change in _read_changes(database, detached):
        if changed > compacted:
            break
        if is_deletion(change):
            live.pop(key, None)
        else:
            live[key] = sub_revision, change
    if revision > REVISION_MAX:
        raise StorageError(
            f"revision {revision} is too high to allow further writes; the maximum is "
            f"{REVISION_MAX}"
        )
    yield from encode_history(
        revision=revision,
        compacted=compacted,
        records=[live[key] for key in sorted(live)],
        changes=_changes_after_compaction(database, detached, compacted),
        leases=leases,
        accounts=_read_accounts(database),
    )


def _scan_revisions(
    database: BoltReader, leases: Mapping[int, int]
) -> tuple[int, int, dict[bytes, int]]:
    """
    Scan an etcd database for its revision range and for keys with missing leases.

    :returns: the compacted revision, the last revision, and the mod revisions of the
        keys whose leases no longer exist. Such keys must be detached. Otherwise, if the
        lease ID were granted again, members would disagree about which keys it deletes.
    """
    meta = dict(database.items(b"meta"))
    compactions = [meta[name] for name in COMPACTIONS if name in meta]
    compacted = max(
        (main for main, _, _ in map(REVISION_KEY.unpack, compactions)), default=0
    )
    revision = 1
    detached: dict[bytes, int] = {}
    # The keys seen so far in the revision that is being scanned.
    keys: set[bytes] = set()
    for name, record in database.items(b"key"):
        changed, _, _ = REVISION_KEY.unpack_from(name)
        # ``etcdutl snapshot restore --bump-revision`` records the new revision as an
        # item without a value in the key bucket.
        if not record:
            revision = changed
            compacted = max(compacted, changed)
            continue
        expected = max(revision, compacted) + 1
        if changed > expected:
            raise StorageError(
                "corrupt etcd database: "
                f"revisions {expected} to {changed - 1} are missing"
            )
        if changed != revision:
            keys.clear()
        revision = changed
        key = key_of(record)
        if key in keys:
            # etcd lets some transactions change a key twice, but kvd stores one change
            # per key and revision. Keep the last change, and compact the history up to
            # this revision.
            compacted = max(compacted, changed)
        keys.add(key)
        lease = 0 if _is_tombstone_key(name) else lease_of(record)
        if lease and lease not in leases:
            detached[key] = changed
        else:
            detached.pop(key, None)
    # Compaction removes tombstones, so the database may have no items for its newest
    # revisions. The current revision is therefore at least the compacted one.
    return compacted, max(revision, compacted), detached


def _is_tombstone_key(name: bytes) -> bool:
    return name[REVISION_KEY.size :] == _DELETED


def _read_changes(
    database: BoltReader, detached: Mapping[bytes, int]
) -> Iterator[tuple[int, int, bytes, bytes]]:
    """Yield (revision, sub-revision, key, change) for each item in the key bucket."""
    for name, record in database.items(b"key"):
        if not record:
            continue
        changed, _, sub_revision = REVISION_KEY.unpack_from(name)
        key = key_of(record)
        if _is_tombstone_key(name):
            yield changed, sub_revision, key, encode_deletion(key, changed)
        elif detached.get(key) == changed:
            kv = pb.KeyValue.FromString(record)
            kv.lease = 0
            yield changed, sub_revision, key, kv.SerializeToString()
        else:
            yield changed, sub_revision, key, record


def _changes_after_compaction(
    database: BoltReader, detached: Mapping[bytes, int], compacted: int
) -> Iterator[list[bytes]]:
    """
    Yield the database's key changes since its last compaction, one list per revision.
    """
    for revision, group in groupby(_read_changes(database, detached), itemgetter(0)):
        if revision > compacted:
            yield [change for *_, change in group]


def _read_leases(database: BoltReader) -> dict[int, int]:
    leases = [pb.StoredLease.FromString(item) for _, item in database.items(b"lease")]
    return {lease.ID: lease.TTL for lease in leases}


def _read_accounts(database: BoltReader) -> Accounts:
    accounts = Accounts()
    auth_bucket = dict(database.items(b"auth"))
    accounts.enabled = auth_bucket.get(b"authEnabled") == b"\1"
    # Increment the auth revision to invalidate tokens issued before the backup.
    now = 1 + int.from_bytes(auth_bucket.get(b"authRevision", b"\1"), "big")
    accounts.revision = now
    for _, item in database.items(b"authUsers"):
        user = pb.User.FromString(item)
        password_hash = "" if user.options.no_password else user.password.decode()
        roles = tuple(sorted(user.roles))
        accounts.put_user(
            User(user.name.decode(), password_hash, roles, since=now, created=now)
        )
    for _, item in database.items(b"authRoles"):
        role = pb.Role.FromString(item)
        name = role.name.decode()
        accounts.put_role(name)
        for permission in role.keyPermission:
            accounts.put_permission(
                name, (permission.key, permission.range_end), permission.permType
            )
    return accounts
