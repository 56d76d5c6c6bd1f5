"""A fake disk with power failures, a manually driven worker, and a storage fixture."""

import errno
from collections import deque
from random import Random
from zlib import crc32

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from kvd.errors import StorageError
from kvd.raft.messages import (
    Configuration,
    Entry,
    EntryKind,
    HardState,
    SnapshotMeta,
)
from kvd.replica.storage.open import Identity, StorageSettings, open_storage

SECTOR = 512
DATA_DIR = "/data"
WAL = f"{DATA_DIR}/member/wal"
SNAP = f"{DATA_DIR}/member/snap"
IDENTITY = Identity(member_id=0x8E9E05C52164694D, cluster_id=0xCDF818194E3A8C32)
THREE = Configuration(voters=frozenset({1, 2, 3}), learners=frozenset({9}))


class PowerCut(BaseException):
    """A simulated power failure. It is a BaseException, so that kvd cannot catch it."""


class Inode:
    """
    The content of a fake file, and how much of it is durable.

    :ivar synced: the number of leading bytes that have been fsynced.
    :ivar allocated: the minimum length of the file after a power failure.
    """

    def __init__(self):
        self.data = bytearray()
        self.synced = 0
        self.allocated = 0


class FakeDirectory:
    def __init__(self):
        self.names = {}
        self.durable = {}
        self.steps = []

    def change(self, changes):
        self.steps.append(changes)
        change(self.names, changes)

    def sync(self):
        self.durable = dict(self.names)
        self.steps.clear()


def change(names, changes):
    for name, inode in changes.items():
        if inode is None:
            names.pop(name, None)
        else:
            names[name] = inode


class FakeFile:
    def __init__(self, disk, inode, path):
        self.disk = disk
        self.inode = inode
        self.path = path
        self.at = len(inode.data)

    def append(self, data):
        self.disk.called("append", self.path)
        inode = self.inode
        free_space = (
            max(self.disk.capacity - self.disk.used, 0) + len(inode.data) - self.at
        )
        end = self.at + min(len(data), free_space)
        inode.data[self.at : end] = data[:free_space]
        self.at = end
        if len(data) > free_space:
            raise OSError(errno.ENOSPC, "No space left on device")
        self.disk.cut_after_write()

    def preallocate(self, size):
        self.disk.called("allocate", self.path)
        if not self.disk.allocates or size > self.disk.capacity - self.disk.used:
            return False
        self.inode.data += bytes(size)
        self.disk.cut_after_write()
        return True

    def truncate_preallocated(self):
        self.disk.called("trim", self.path)
        self.disk.cut_inode(self.inode, self.at)

    def sync(self):
        self.disk.called("sync", self.path)
        self.inode.synced = self.at
        self.inode.allocated = len(self.inode.data)

    def close(self):
        self.disk.calls.append(("close", self.path))


class FakeHeldFile:
    """An open fake file, which sees later appends and stays readable after deletion."""

    def __init__(self, disk, inode):
        self.disk = disk
        self.inode = inode
        disk.holding += 1

    def size(self):
        return len(self.inode.data)

    def read(self, offset, size):
        self.disk.before_read()
        if "read" in self.disk.failing:
            raise self.disk.failing["read"]
        return bytes(self.inode.data[offset : offset + size])

    def close(self):
        self.disk.holding -= 1


class FakeLock:
    def __init__(self, disk, path):
        self.disk = disk
        self.path = path

    def release(self):
        self.disk.locks.discard(self.path)


class FakeDisk:
    """
    An in-memory ``Disk`` that simulates power failures and I/O errors.

    Fsynced data and directory entries survive :meth:`power_cut`. Every other sector and
    directory change survives at random.

    :ivar cut_at: the number of modifying calls until the power fails, or -1 for never.
    :ivar failing: maps a call's name to the ``OSError`` that it raises.
    :ivar calls: the name and path of each call so far.
    :ivar holding: the number of files that are open for reading.
    :ivar allocates: whether the file system supports preallocation.
    :ivar before_read: called before listing a directory, and before opening or reading
        a file.
    """

    def __init__(self):
        self.directories = {"/": FakeDirectory()}
        self.locks = set()
        self.calls = []
        self.cut_at = -1
        self.failing = {}
        self.capacity = 1 << 40
        self.holding = 0
        self.allocates = True
        self.before_read = lambda: None

    @property
    def used(self):
        return sum(
            len(inode.data)
            for directory in self.directories.values()
            for inode in directory.names.values()
        )

    def called(self, call, path):
        error = self.failing.get(call)
        if error is not None:
            self.calls.append((f"{call} failed", path))
            raise error
        if self.cut_at == 0:
            raise PowerCut
        self.cut_at -= 1
        self.calls.append((call, path))

    def cut_after_write(self):
        """Add a crash point immediately after a write."""
        if self.cut_at == 0:
            raise PowerCut
        self.cut_at -= 1

    def locate(self, path):
        directory, _, name = path.rpartition("/")
        if directory and directory not in self.directories:
            raise FileNotFoundError(errno.ENOENT, "No such directory", directory)
        return self.directories[directory or "/"], name

    def inode(self, path):
        directory, name = self.locate(path)
        if name not in directory.names:
            raise FileNotFoundError(errno.ENOENT, "No such file", path)
        return directory.names[name]

    # -- Disk -----------------------------------------------------------------

    def create(self, path):
        self.called("create", path)
        directory, name = self.locate(path)
        if name in directory.names:
            raise FileExistsError(errno.EEXIST, "File exists", path)
        inode = Inode()
        directory.change({name: inode})
        return FakeFile(self, inode, path)

    def append_to(self, path):
        return FakeFile(self, self.inode(path), path)

    def size(self, path):
        if "size" in self.failing:
            raise self.failing["size"]
        return len(self.inode(path).data)

    def read(self, path, offset, size):
        if "read" in self.failing:
            raise self.failing["read"]
        return bytes(self.inode(path).data[offset : offset + size])

    def truncate(self, path, size):
        self.called("truncate", path)
        self.cut_inode(self.inode(path), size)

    def cut_inode(self, inode, size):
        del inode.data[size:]
        inode.synced = inode.allocated = size

    def drop_cache(self, path):
        self.inode(path)

    def open_for_reading(self, path):
        self.before_read()
        return FakeHeldFile(self, self.inode(path))

    def rename(self, old, new):
        self.called("rename", new)
        if old in self.directories:
            self.rename_directory(old, new)
            return
        inode = self.inode(old)
        directory, name = self.locate(old)
        directory.change({name: None, self.locate(new)[1]: inode})

    def rename_directory(self, old, new):
        if new in self.directories:
            self.check_empty(new)
        for path in list(self.directories):
            if path == old or path.startswith(old + "/"):
                self.directories[new + path.removeprefix(old)] = self.directories.pop(
                    path
                )

    def remove_directory(self, path):
        self.called("remove_directory", path)
        self.check_empty(path)
        del self.directories[path]

    def check_empty(self, path):
        if path not in self.directories:
            raise FileNotFoundError(errno.ENOENT, "No such directory", path)
        inner = [item for item in self.directories if item.startswith(path + "/")]
        if inner or self.directories[path].names:
            raise OSError(errno.ENOTEMPTY, "Directory not empty", path)

    def remove(self, path):
        if self.exists(path):
            self.called("remove", path)
            directory, name = self.locate(path)
            directory.change({name: None})

    def file_id(self, path):
        return b"%020d" % id(self.inode(path))

    def birth_time_ns(self, path):
        return 0

    def exists(self, path):
        parent, _, name = path.rpartition("/")
        return parent in self.directories and name in self.directories[parent].names

    def list(self, directory):
        self.before_read()
        if directory not in self.directories:
            raise FileNotFoundError(errno.ENOENT, "No such directory", directory)
        return sorted(self.directories[directory].names)

    def make_directory(self, path, mode=0o700):
        assert mode == 0o700
        parts = path.strip("/").split("/")
        for depth in range(1, len(parts) + 1):
            self.directories.setdefault("/" + "/".join(parts[:depth]), FakeDirectory())

    def sync_directory(self, path):
        self.called("sync_directory", path)
        self.directories[path].sync()

    def probe(self, directory):
        self.called("probe", directory)

    def lock(self, path):
        if path in self.locks:
            raise BlockingIOError(errno.EAGAIN, "locked", path)
        self.locks.add(path)
        directory, name = self.locate(path)
        if name not in directory.names:
            inode = Inode()
            inode.data += b"4242\n"
            directory.change({name: inode})
        return FakeLock(self, path)

    def total_bytes(self, directory):
        return 0

    def file_system_id(self, directory):
        return int(not directory.startswith(DATA_DIR))

    def free_bytes(self, directory):
        if "free_bytes" in self.failing:
            raise self.failing["free_bytes"]
        assert directory in self.directories
        return self.capacity - self.used

    # -- Faults ------------------------------------------------------------------------

    def power_cut(self, random):
        for directory in self.directories.values():
            for step in directory.steps:
                if random.randrange(2):
                    change(directory.durable, step)
            directory.names = dict(directory.durable)
            directory.steps.clear()
            for inode in directory.names.values():
                tear_unsynced_sectors(inode, random)
        self.restart()

    def restart(self):
        self.locks.clear()
        self.cut_at = -1
        self.failing = {}


def tear_unsynced_sectors(inode, random):
    """
    Randomly zero the sectors that were not fsynced, and randomly shorten the file.
    """
    data, synced = inode.data, inode.synced
    end = random.randint(max(synced, inode.allocated), len(data))
    del data[end:]
    at = synced
    while at < end:
        upto = min(end, (at // SECTOR + 1) * SECTOR)
        if random.randrange(3) == 0:
            data[at:upto] = bytes(upto - at)
        at = upto
    inode.synced = inode.allocated = end


class FakeWorker:
    """A ``Worker`` whose jobs run only when the test calls :meth:`run_one`."""

    def __init__(self):
        self.jobs = deque()
        self.stopped = False

    def call(self, job):
        done = Deferred()
        self.call_with_callback(done.callback, job)
        return done

    def call_with_callback(self, callback, job):
        if self.stopped:
            callback(Failure(StorageError("the storage is closed")))
        else:
            self.jobs.append((job, callback))

    def stop(self):
        self.stopped = True
        done = Deferred()
        self.jobs.append((lambda: None, done.callback))
        return done

    def run_one(self):
        job, callback = self.jobs.popleft()
        try:
            result = job()
        except Exception:
            result = Failure()
        callback(result)

    def finish(self, deferred):
        """
        Run jobs until a Deferred fires, and return its result or raise its failure.
        """
        results = []
        deferred.addBoth(results.append)
        while not results:
            self.run_one()
        if isinstance(results[0], Failure):
            results[0].raiseException()
        return results[0]


class StorageFixture:
    """One member's storage on a fake disk, with synchronous helpers and restarts."""

    def __init__(self, disk=None, **settings):
        self.disk = disk or FakeDisk()
        self.settings = StorageSettings(
            data_dir=DATA_DIR,
            **{"segment_bytes": 1 << 30, "snapshots_keep": 5, "wals_keep": 1}
            | settings,
        )
        self.progress = []
        self.worker = FakeWorker()
        self.random = Random(1)
        self.persistence = None
        self.recovered = None

    def open(self):
        """Open the storage, and initialize it if the data directory is new."""
        self.recover()
        if self.recovered.identity is None:
            self.do(self.persistence.initialize(IDENTITY))
        return self

    def recover(self, **options):
        self.worker = FakeWorker()
        opening = open_storage(
            disk=self.disk,
            worker=self.worker,
            settings=self.settings,
            random_bytes=self.random.randbytes,
            progress=self.progress.append,
            **options,
        )
        opened = self.do(opening)
        self.persistence, self.recovered = opened.persistence, opened.recovered
        return self.recovered

    def do(self, deferred):
        return self.worker.finish(deferred)

    def save(self, hard_state=None, entries=(), snapshot=None):
        self.do(self.persistence.save(hard_state, entries, snapshot))

    def close(self):
        self.do(self.persistence.close())

    def reopen(self):
        """Simulate a process crash, and open the storage again."""
        self.disk.restart()
        return self.open()

    def write_snapshot(self, meta, content=b"content", *, received=False):
        if received:
            writer = self.persistence.receive_snapshot(meta, len(content))
        else:
            writer = self.persistence.create_snapshot(meta, len(content))
        for at in range(0, len(content), 5):
            self.do(writer.write(content[at : at + 5]))
        self.do(writer.commit())

    def read_snapshot(self):
        reader = self.do(self.persistence.open_snapshot())
        chunks = []
        while chunk := self.do(reader.read(4)):
            chunks.append(chunk)
        reader.close()
        return reader.meta, b"".join(chunks)

    # -- Raw file access ---------------------------------------------------------------

    def segments(self):
        return [f"{WAL}/{n}" for n in self.disk.list(WAL) if n.endswith(".wal")]

    def bytes_of(self, path):
        return self.disk.inode(path).data

    def set_bytes(self, path, data):
        inode = self.disk.inode(path)
        inode.data = bytearray(data)
        inode.synced = inode.allocated = len(data)


def as_version_1(header):
    """Convert a WAL segment header to format version 1, which has no random bytes."""
    head = header[:8] + b"\1\0\0\0" + header[12:80]
    return head + crc32(head).to_bytes(4, "little")


def entry(index, term=1, data=None):
    data = b"entry %d of term %d" % (index, term) if data is None else data
    return Entry(index, term, EntryKind.NORMAL, data)


def entries(first, last, term=1):
    return tuple(entry(index, term) for index in range(first, last + 1))


def state(term=1, vote=1, commit=0):
    return HardState(term=term, vote=vote, commit=commit)


def meta_at(index, term=1, configuration=THREE):
    return SnapshotMeta(index=index, term=term, configuration=configuration)


def seeded(seed):
    return Random(seed)
