"""Opens a member's storage, recovering any existing data."""

from __future__ import annotations

from collections.abc import Callable

import attrs
from twisted.internet.defer import Deferred

from kvd.base.disk import Disk
from kvd.replica.storage.data_dir import (
    DataDir,
    Identity,
    StorageSettings,
    storage_error_from,
)
from kvd.replica.storage.persistence import Storage
from kvd.replica.storage.recovery import RecoveredState, RecoveryResult, recover
from kvd.replica.storage.worker import Worker

__all__ = [
    "Identity",
    "OpenedStorage",
    "RecoveredState",
    "StorageSettings",
    "open_storage",
]


@attrs.frozen
class OpenedStorage:
    """An open ``Storage`` together with the Raft state recovered from it."""

    persistence: Storage
    recovered: RecoveredState


def open_storage(
    *,
    disk: Disk,
    worker: Worker,
    settings: StorageSettings,
    random_bytes: Callable[[int], bytes],
    progress: Callable[[str], None],
) -> Deferred[OpenedStorage]:
    """
    Lock the data directory and recover its contents on the disk thread.

    On failure, the lock is released and the worker is stopped.

    :param random_bytes: returns the given number of unpredictable bytes.
    :param progress: called on the reactor thread with a message for every 32 MiB read.
    :raises StorageError: the member must not start. The error names the file and
        offset.
    """
    data = DataDir(disk, settings)
    steps = recover(disk, data, settings, random_bytes)

    def run_recovery_step() -> str | RecoveryResult:
        try:
            return next(steps)
        except StopIteration as end:
            parts: RecoveryResult = end.value
            return parts
        except OSError as error:
            raise storage_error_from(error) from error

    async def recover_and_open() -> OpenedStorage:
        try:
            while isinstance(result := await worker.call(run_recovery_step), str):
                progress(result)
        except Exception:
            await worker.call(data.release_locks)
            await worker.stop()
            raise
        storage = Storage(
            disk=disk,
            worker=worker,
            settings=settings,
            data=data,
            snapshots=result.snapshots,
            wal=result.wal,
            random_bytes=random_bytes,
        )
        return OpenedStorage(storage, result.recovered)

    return Deferred.fromCoroutine(recover_and_open())
