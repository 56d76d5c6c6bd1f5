"""Opens a member's storage in a real directory."""

import os

from twisted.internet.defer import Deferred

from kvd.base.disk import RealDisk
from kvd.replica.storage.open import StorageSettings, open_storage
from tests.unit.replica.storage.fakes import IDENTITY, FakeWorker


def opened(tmp_path, disk=None, **settings):
    worker = FakeWorker()
    opening: Deferred = open_storage(
        disk=disk or RealDisk(),
        worker=worker,
        settings=StorageSettings(data_dir=str(tmp_path / "d"), **settings),
        random_bytes=os.urandom,
        progress=print,
    )
    found = worker.finish(opening)
    if found.recovered.identity is None:
        worker.finish(found.persistence.initialize(IDENTITY))
    return found.persistence, found.recovered, worker
