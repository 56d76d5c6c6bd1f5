"""``kvd restore``: creates a data directory from a backup or an etcd v3 snapshot."""

from __future__ import annotations

import fcntl
import hashlib
import mmap
import os
import secrets
import shlex
import sys
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from typing import Final

from kvd.cli.kvctl.backup import recover
from kvd.cli.kvctl.command import Command, Context
from kvd.cli.kvctl.errors import CommandError
from kvd.cli.kvctl.flags import PATH, argument, flag, integer, option
from kvd.cli.kvctl.program import run_kvd_subcommand
from kvd.cli.kvctl.streams import Streams
from kvd.errors import StorageError, UpgradeRequired
from kvd.raft.messages import Configuration, SnapshotMeta
from kvd.replica.apply.applier import Applier
from kvd.replica.archive.replay import LATEST, RecoveryTarget, ReplayedState
from kvd.replica.archive.stores import ArchiveError
from kvd.replica.storage.backup import create_data_dir_from_snapshot
from kvd.replica.storage.data_dir import Identity, StorageSettings
from kvd.replica.storage.disk import RealDisk
from kvd.server.bootstrap.identity import CLUSTER_VERSION
from kvd.store.bbolt.bolt_reader import BoltReader
from kvd.store.bbolt.restore import REVISION_MAX, database_to_snapshot
from kvd.store.membership.codec import dump_json, feature_level_as_json
from kvd.store.membership.feature_level import NEWEST
from kvd.store.membership.machine import ClusterMachine
from kvd.store.mvcc.intervals import EVERYTHING
from kvd.store.mvcc.machine import V3
from kvd.store.mvcc.snapshot import VERSION
from kvd.store.state_machine import run_to_completion
from kvd.store.v2.auth import Auth
from kvd.store.v2.machine import V2

_CHUNK_BYTES: Final = 1 << 20
# The size of an etcd database is a multiple of this. Any remainder in a snapshot file
# is its checksum.
_SECTOR_BYTES: Final = 512
_PARAMETERS: Final = (
    argument("snapshot", PATH, required=False),
    option("--from", "A backup-url, or a file or URL from kvctl backup save."),
    option("--to-time", "Restore the state at this time: 2026-12-26T14:02:59Z."),
    option("--to-revision", "Restore the state at this v3 revision."),
    option("--timeline", "Use this timeline from kvctl backup list."),
    option("--data-dir", "An empty or new directory that is not a mount point.", PATH),
    option("--bump-revision", "Add this to the revision, and compact.", integer),
    flag("--skip-hash-check", "Accept a snapshot whose checksum does not match."),
    option("--wal-dir", "An empty or new directory for the WAL.", PATH),
    option("--name", "The member's name, for the start command that is printed."),
    option("--initial-advertise-peer-urls", "Its peer URLs, for the same command."),
    option("--initial-cluster", "As in etcdutl, but with one member only."),
    option("--initial-cluster-token", "Ignored. The new cluster gets a random ID."),
    option("--initial-memory-map-size", "Ignored.", integer),
    flag("--mark-compacted", "Always in effect. Accepted for etcdutl compatibility."),
)
_EPILOG: Final = """
    With --from, the data directory gets all data, by default in its latest state.

    From an etcd snapshot, it gets the v3 keys and history, leases, users and roles.
    The snapshot is a file from etcdctl snapshot save, or member/snap/db of an etcd
    that was shut down cleanly. (If etcd was killed, its last writes are only in its
    WAL.) Start the restored member with --force-new-cluster, then add the other
    members. That start raises the revision above any that clients may hold, and
    compacts the history, unless you also pass --bump-revision 0 to it.
"""


def main(arguments: Sequence[str], streams: Streams | None = None) -> int:
    """Run ``kvd restore``."""
    summary = "Create a data directory from a backup or an etcd snapshot."
    command = Command("restore", run, summary, *_PARAMETERS, epilog=_EPILOG)
    return run_kvd_subcommand(command, arguments, streams)


def run(context: Context) -> None:
    """Create a data directory from ``--from``, or from the given snapshot file."""
    source, target = context.string_flag("from"), _recovery_target(context)
    files = context.args
    if bool(files) == bool(source):
        raise CommandError(
            "kvd: expected exactly one snapshot file, or --from (see --help)"
        )
    data_dir, bump = context.string_flag("data-dir"), context.int_flag("bump-revision")
    if not data_dir:
        raise CommandError("kvd: data-dir: this flag is required (--data-dir DIR)")
    data_dir = os.path.abspath(data_dir)
    if os.path.ismount(data_dir):
        raise CommandError(
            f"kvd: data-dir: {data_dir} is a mount point, which restore cannot "
            "replace; use a subdirectory of it",
        )
    if not 0 <= bump <= REVISION_MAX:
        raise CommandError(
            "kvd: bump-revision: the number of revisions is negative or too large"
        )
    _check_single_member(context.string_flag("initial-cluster"))
    wal_dir = context.string_flag("wal-dir") and os.path.abspath(
        context.string_flag("wal-dir")
    )
    try:
        if source:
            # Check that the data directory is empty before replaying the backup, which
            # may take minutes.
            if os.path.exists(data_dir) and os.listdir(data_dir):
                raise CommandError(f"kvd: {data_dir}: the directory is not empty")
            state = recover(context, source, target, context.string_flag("timeline"))
        else:
            skip_checksum = context.is_set("skip-hash-check")
            state = _state_from_v3_store(
                _read_snapshot(files[0], bump, skip_checksum=skip_checksum)
            )
        _create_data_dir(StorageSettings(data_dir=data_dir, wal_dir=wal_dir), state)
    except (ArchiveError, StorageError, UpgradeRequired) as error:
        raise CommandError(f"kvd: {error}") from None
    except OSError as error:
        raise CommandError(f"kvd: {error.filename}: {error.strerror}") from None
    except KeyboardInterrupt:
        raise CommandError(
            "kvd: interrupted; the partial data directory was removed"
        ) from None
    v3 = state.v3
    start = ["kvd", "--force-new-cluster", "--data-dir", data_dir]
    if wal_dir:
        start += "--wal-dir", wal_dir
    for name in ("name", "initial-advertise-peer-urls"):
        if context.string_flag(name):
            start += f"--{name}", context.string_flag(name)
    context.print_lines(
        f"revision {v3.revision}, {v3.count(EVERYTHING)} keys, {len(v3.leases)} "
        "leases, "
        f"{len(v3.accounts.users)} users\n"
        f"start it with: {shlex.join(start)}"
    )


def _recovery_target(context: Context) -> RecoveryTarget:
    """
    Return the point in the backup's history to which the flags ask to restore.

    :raises CommandError: the flags for point-in-time recovery are invalid.
    """
    text, revision = context.string_flag("to-time"), context.string_flag("to-revision")
    if not context.string_flag("from"):
        if text or revision or context.string_flag("timeline"):
            raise CommandError("kvd: to-time, to-revision and timeline need --from")
    elif context.int_flag("bump-revision"):
        raise CommandError("kvd: bump-revision: pass it with --force-new-cluster")
    if text and revision:
        raise CommandError("kvd: to-time: cannot be combined with to-revision")
    if revision:
        if not (revision.isascii() and revision.isdigit() and len(revision) <= 19):
            raise CommandError("kvd: to-revision: expected a positive number")
        return RecoveryTarget("revision", int(revision))
    if not text:
        return LATEST
    try:
        # The subtraction raises TypeError if the time has no time zone. That is
        # intended, because a guessed zone could be hours off.
        elapsed = datetime.fromisoformat(text) - datetime.fromtimestamp(0, UTC)
    except (ValueError, TypeError):
        raise CommandError(
            "kvd: to-time: expected a time with its zone, such as 2026-12-26T14:02:59Z "
            "or 2026-12-26T15:02:59+01:00"
        ) from None
    return RecoveryTarget("time_ns", elapsed // timedelta(microseconds=1) * 1000)


def _check_single_member(initial_cluster: str) -> None:
    """
    Reject etcd's procedure of restoring the same snapshot on every member.

    :raises CommandError: there are several members. Each would become its own cluster.
    """
    items = filter(None, map(str.strip, initial_cluster.split(",")))
    names = {item.partition("=")[0] for item in items}
    if len(names) > 1:
        raise CommandError(
            f"kvd: initial-cluster lists {len(names)} members, but kvd restores only "
            "one. Restore on one machine without --initial-cluster, start that member "
            "with --force-new-cluster, then add the others with empty data directories "
            "(etcdctl member add). They receive the data from the first member."
        )


def _state_from_v3_store(v3: V3) -> ReplayedState:
    """Wrap a v3 store in a complete member state, with empty v2 data and no members."""
    auth = Auth()
    applier = Applier([auth, V2(auth=auth), v3], _empty_cluster_state())
    applier.applied_index = 1
    # Serialize the state to a kvd snapshot and load it again, which also proves that a
    # member will be able to read the data.
    state = ReplayedState()
    state.load_snapshot(applier.snapshot())
    return state


def _create_data_dir(settings: StorageSettings, state: ReplayedState) -> None:
    """
    Write a new data directory that contains a restored state.

    :raises StorageError: if the directory is not empty.
    """
    applier, members = state.applier, state.cluster.members()
    configuration = Configuration(
        voters=frozenset(it.member_id for it in members if not it.learner),
        learners=frozenset(it.member_id for it in members if it.learner),
    )
    # Use new random member and cluster IDs. A start with --force-new-cluster later
    # makes this the only member.
    identity = Identity(1 + secrets.randbelow(1 << 63), 1 + secrets.randbelow(1 << 63))
    create_data_dir_from_snapshot(
        RealDisk(),
        settings,
        meta=SnapshotMeta(applier.applied_index, 1, configuration),
        chunks=applier.snapshot(),
        identity=identity,
        random_bytes=secrets.token_bytes,
    )


def _read_snapshot(path: str, bump: int, *, skip_checksum: bool) -> V3:
    """
    Load an etcd snapshot file into a new v3 store.

    :raises StorageError: if the file is not a snapshot, or is corrupt.
    """
    v3 = V3()
    if not os.stat(path).st_size:
        raise StorageError("the snapshot file is empty", path=path)
    with (
        open(path, "rb") as file,
        mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as data,
    ):
        try:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
            database = BoltReader(data)
            if not skip_checksum:
                _verify_checksum(data)
            history = database_to_snapshot(database, bump=bump)
            run_to_completion(v3.prepare_restore(version=VERSION, chunks=history))()
        except StorageError as error:
            raise StorageError(str(error), path=path) from error
        except BlockingIOError as error:
            raise StorageError(
                "the database is in use by a running etcd; take a snapshot with "
                "etcdctl snapshot save",
                path=path,
            ) from error
    return v3


def _verify_checksum(data: mmap.mmap) -> None:
    """
    Verify the SHA-256 checksum at the end of a snapshot, if it has one.

    :raises StorageError: if the file is truncated or the checksum does not match.
    """
    checksum = hashlib.sha256()
    rest = len(data) % _SECTOR_BYTES
    if not rest:
        return  # A database file copied from etcd's data directory has no checksum.
    if rest != checksum.digest_size:
        raise StorageError("the file is truncated or is not an etcd snapshot")
    size = len(data) - rest
    for at in range(0, size, _CHUNK_BYTES):
        checksum.update(data[at : min(at + _CHUNK_BYTES, size)])
    if data[size:] != checksum.digest():
        raise StorageError("the snapshot's checksum does not match its contents")


def _empty_cluster_state() -> ClusterMachine:
    """
    Create a membership state machine with no members, and with the cluster features
    that the v3 API needs enabled.
    """
    cluster = ClusterMachine()
    state = {"members": [], "removed": [], "version": CLUSTER_VERSION}
    chunks = [dump_json(state | feature_level_as_json(NEWEST))]
    version = cluster.snapshot().version
    run_to_completion(cluster.prepare_restore(version=version, chunks=chunks))()
    return cluster


if __name__ == "__main__":
    raise SystemExit(main(sys.argv[1:]))
