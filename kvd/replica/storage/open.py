"""Opens a member's storage, recovering any existing data."""

from collections.abc import Awaitable, Callable, Iterator
from functools import partial

import attrs
from twisted.internet.defer import Deferred, fail

from kvd.base.disk import Disk
from kvd.base.worker import Worker
from kvd.errors import DiskFull
from kvd.replica.storage.data_dir import (
    DataDir,
    Identity,
    StorageSettings,
    storage_error_from,
)
from kvd.replica.storage.persistence import Storage
from kvd.replica.storage.recovery import RecoveredState, RecoveryResult, recover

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
    wait_for_space: Callable[[DiskFull], Awaitable[None]] = fail,
) -> Deferred[OpenedStorage]:
    """
    Lock the data directory and recover its contents on the disk thread.

    On failure, the lock is released and the worker is stopped.

    :param random_bytes: returns the given number of unpredictable bytes.
    :param progress: called on the reactor thread with a message for every 32 MiB read.
    :param wait_for_space: called if the disk is full. When it completes, recovery
        starts over, as in a new process. By default, the error is raised instead.
    :raises StorageError: the member must not start. The error names the file and
        offset.
    """
    data = DataDir(disk, settings)

    def run_recovery_step(steps: Iterator[str]) -> str | RecoveryResult:
        try:
            return next(steps)
        except StopIteration as end:
            parts: RecoveryResult = end.value
            return parts
        except OSError as error:
            raise storage_error_from(error) from error

    async def recover_when_there_is_space() -> RecoveryResult:
        while True:
            steps = recover(disk, data, settings, random_bytes)
            step = partial(run_recovery_step, steps)
            try:
                while isinstance(result := await worker.call(step), str):
                    progress(result)
            except DiskFull as error:
                await wait_for_space(error)
            else:
                return result
            await worker.call(data.release_locks)

    async def recover_and_open() -> OpenedStorage:
        try:
            result = await recover_when_there_is_space()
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
