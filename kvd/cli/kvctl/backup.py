"""
``kvctl backup save``, ``list`` and ``verify``, and loading a backup for a restore.

A backup archive consists of *timelines*. Each is a base snapshot and an unbroken
sequence of the Raft log entries after it.
"""

from __future__ import annotations

import json
import secrets
import time
from base64 import b64decode
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import takewhile
from pathlib import Path
from typing import Final, NamedTuple

from kvd.cli.kvctl.command import Context, align_columns
from kvd.cli.kvctl.errors import CommandError
from kvd.cli.kvctl.progress import progress_bar
from kvd.cli.kvctl.transport import Request
from kvd.errors import StorageError, UpgradeRequired
from kvd.replica.apply.sections import SectionReader
from kvd.replica.archive.replay import (
    LATEST,
    RecoveryTarget,
    ReplayedState,
    choose_backup_timeline,
    replay,
)
from kvd.replica.archive.stores import (
    ArchiveError,
    ObjectStore,
    open_store,
    write_atomically,
)
from kvd.replica.archive.timelines import (
    OBJECT_BYTES,
    BackupTimeline,
    BaseSnapshotWriter,
    RestorePoint,
    read_timelines,
)
from kvd.store.state_machine import run_to_completion

CATCH_UP_SECONDS: Final = 15
"""How long ``verify`` waits for the backup archive to catch up with the cluster."""


class _BackupDownload(NamedTuple):
    cluster_id: int
    point: RestorePoint
    chunks: Iterator[bytes]


def _download(context: Context, what: str) -> _BackupDownload:
    """
    Download a member's snapshot or checksum from ``/backup/<what>``.

    :mod:`kvd.frontend.backup` serves these paths.
    """
    request = Request("GET", f"/backup/{what}", long_poll=True, streamed=True)
    response = context.connect(sync=False).send(request)
    if response.status != 200:
        advice = {
            401: "; pass --user",
            404: "; this needs kvd 1.1 or later. For etcd, use etcdctl snapshot save",
        }
        reason = response.body.decode(errors="replace").strip()
        raise CommandError(f"Error: {reason}{advice.get(response.status, '')}")
    # The stream's last line is "end". The transport raises an error if the connection
    # closes before that line.
    lines = takewhile(b"end\n".__ne__, response.lines)
    header = json.loads(next(lines))
    return _BackupDownload(
        header["cluster_id"], RestorePoint(**header["point"]), map(b64decode, lines)
    )


@contextmanager
def _as_command_error() -> Iterator[None]:
    try:
        yield
    except (ArchiveError, StorageError, UpgradeRequired) as error:
        raise CommandError(f"Error: {error}") from None


def save(context: Context) -> None:
    """Save the cluster's complete state to a file or an archive."""
    (where,) = context.args
    with _as_command_error(), progress_bar(context, "saving", None) as progress:
        store = open_store(where) if "://" in where else None
        cluster_id, point, received = _download(context, "snapshot")

        def upload_parts() -> Iterator[bytes]:
            part, size = bytearray(), 0
            for chunk in _verify_chunks(received):
                part += chunk
                size += len(chunk)
                progress(size, None, f"saved {size >> 20} MiB")
                if len(part) >= OBJECT_BYTES:
                    yield bytes(part)
                    part.clear()
            yield bytes(part)

        if store is None:
            try:
                write_atomically(Path(where), upload_parts())
            except OSError as error:
                raise CommandError(f"Error: {where}: {error.strerror}") from None
        else:
            nonce = secrets.randbits(32)
            base = BaseSnapshotWriter(store, point, cluster_id=cluster_id, nonce=nonce)
            for part in upload_parts():
                base.write([part])
            base.finish()
    context.print_lines(f"saved the state of {point} to {where}")


def _verify_chunks(chunks: Iterator[bytes]) -> Iterator[bytes]:
    """Yield a snapshot's chunks unchanged, and raise ``StorageError`` on a bad CRC."""
    read: list[bytes] = []

    def buffer_chunks() -> Iterator[bytes]:
        for chunk in chunks:
            read.append(chunk)
            yield chunk

    for section in SectionReader(buffer_chunks()).sections():
        for _ in section.chunks:
            yield from read
            read.clear()
    yield from read


def list_timelines(context: Context) -> None:
    """
    Print the range of history that can be restored from each backup in an archive.
    """
    (url,) = context.args
    with _as_command_error():
        timelines = _read_timelines(open_store(url))
    rows = [("TIMELINE", "FROM", "TO", "STATE")]
    for timeline in timelines:
        if timeline.chain:
            state = "ok" if timeline.is_intact else "a later segment is missing"
            end = timeline.chain[-1].point
            rows.append((timeline.name, str(timeline.start_point), str(end), state))
        else:
            rows.append((timeline.name, "-", "-", "no base snapshot"))
    context.print_lines(*align_columns(rows))


def _read_timelines(store: ObjectStore, name: str = "") -> list[BackupTimeline]:
    """
    Read an archive's timelines (a snapshot and the log after it), or only the named
    one.

    :raises ArchiveError: there is no such timeline.
    """
    found = [it for it in read_timelines(store) if name in {"", it.name}]
    if not found:
        raise ArchiveError(f"the archive has no timeline {name}".strip())
    return found


def verify(context: Context) -> int:
    """
    Check that each backup in an archive can be restored, and return the exit status.

    Unless ``--offline`` is given, also compare the archive with the running cluster.
    """
    (url,) = context.args
    with _as_command_error():
        store, status = open_store(url), 0
        if not context.is_set("offline"):
            try:
                _compare_with_cluster(context, store)
            except ArchiveError as error:
                context.warn(f"Error: {error}")
                status = 1
        timelines = _read_timelines(store)
        newest = max(timelines, key=lambda it: (it.end[:2], it.is_intact))
        for timeline in timelines:
            # A backup without its base snapshot is an error only if it is the newest.
            # An older one remains when a leader change interrupts the snapshot's
            # upload.
            if not timeline.chain and timeline is not newest:
                context.print_lines(f"timeline {timeline.name} has no base snapshot")
                continue
            try:
                _replay_timeline(context, store, timeline, LATEST)
            except ArchiveError as error:
                context.warn(f"Error: {error}")
                status = 1
            else:
                context.print_lines(f"timeline {timeline.name} is intact")
    return status


def _compare_with_cluster(context: Context, store: ObjectStore) -> None:
    cluster_id, point, chunks = _download(context, "checksum")
    expected = b"".join(chunks)
    for _ in range(CATCH_UP_SECONDS):
        covering = [
            it
            for it in read_timelines(store)
            if it.cluster_id == cluster_id
            and it.chain
            and it.start_point.log_index <= point.log_index <= it.end.log_index
        ]
        if covering:
            break
        time.sleep(1)
    else:
        raise ArchiveError(
            f"the archive does not reach the state of cluster {cluster_id:x} at {point}"
            "; check its backup-url, or pass --offline to skip the comparison"
        )
    timeline = max(covering, key=lambda it: it.end.time_ns)
    state = _replay_timeline(
        context, store, timeline, RecoveryTarget("log_index", point.log_index)
    )
    if run_to_completion(state.applier.checksum()) != expected:
        raise ArchiveError(f"{timeline.name} differs from the cluster at {point}")
    context.print_lines(f"the archive matches the cluster at {point}: {expected.hex()}")


def _replay_timeline(
    context: Context,
    store: ObjectStore,
    timeline: BackupTimeline,
    target: RecoveryTarget,
) -> ReplayedState:
    with progress_bar(context, timeline.name, len(timeline.chain)) as progress:
        return replay(store, timeline, target, progress)


def recover(
    context: Context, source: str, target: RecoveryTarget, timeline: str
) -> ReplayedState:
    """
    Load the cluster state from a backup, for ``kvd restore --from``.

    :param source: the URL of an archive, or a file from ``kvctl backup save``.
    :param timeline: the name of the timeline to use, or empty to choose one.
    :raises KvdError: the state cannot be recovered.
    :raises OSError: the file cannot be read.
    """
    if "://" in source:
        store = open_store(source)
        chosen = choose_backup_timeline(_read_timelines(store, timeline), target)
        state = _replay_timeline(context, store, chosen, target)
        reached = chosen.end if target == LATEST else target
        context.print_lines(f"restored timeline {chosen.name} to {reached}")
        return state
    if target != LATEST or timeline or Path(source).is_dir():
        raise ArchiveError("from: expected s3://BUCKET/PREFIX or file:///ABSOLUTE/PATH")
    state = ReplayedState()
    with open(source, "rb") as file:
        state.load_snapshot(iter(lambda: file.read(OBJECT_BYTES), b""))
    return state
