"""The proxy's data directory and its file of peer URLs."""

from random import Random

import pytest

from kvd.base.disk import RealDisk
from kvd.errors import StorageError
from kvd.server.proxy.data_dir import ProxyDataDir
from kvd.server.proxy.documents import encode_peer_urls
from kvd.testing.clock import SimulatedCrash
from kvd.testing.disk import SimulatedDisk

URLS = ("http://p1:2380", "http://p2:2380")
PATH = "/data/proxy/cluster"


@pytest.fixture
def disk():
    return SimulatedDisk(Random(1))


def open_data_dir(disk):
    directory = ProxyDataDir(disk, "/data")
    return directory, directory.open()


def test_new_data_directory_is_created_without_peer_urls(disk):
    _, urls = open_data_dir(disk)
    assert urls == ()
    assert disk.list("/data") == ["lock", "proxy"]
    assert disk.list("/data/proxy") == []


def test_saved_peer_urls_survive_a_restart(disk):
    directory, _ = open_data_dir(disk)
    directory.write(URLS[:1])
    directory.write(URLS)
    directory.release()
    assert open_data_dir(disk)[1] == URLS
    assert disk.read(PATH, 0, 1000) == encode_peer_urls(URLS)


def test_proxy_data_is_readable_only_by_its_owner(tmp_path):
    directory = ProxyDataDir(RealDisk(), str(tmp_path / "data"))
    directory.open()
    directory.write(URLS)
    directory.release()
    assert (tmp_path / "data" / "proxy" / "cluster").stat().st_mode & 0o777 == 0o600
    assert (tmp_path / "data" / "proxy").stat().st_mode & 0o777 == 0o700


@pytest.mark.parametrize("seed", range(20))
def test_power_failure_leaves_the_old_or_the_new_peer_urls(seed):
    step, finished = 0, False
    while not finished:
        disk = SimulatedDisk(Random(seed))
        directory, _ = open_data_dir(disk)
        directory.write(URLS[:1])
        disk.crash_after = step
        try:
            directory.write(URLS)
        except SimulatedCrash:
            step += 1
        else:
            finished = True
        disk.power_cut()
        assert open_data_dir(disk)[1] in ({URLS} if finished else {URLS[:1], URLS})
    assert step > 3


def test_temporary_file_left_by_a_crash_is_overwritten(disk):
    directory, _ = open_data_dir(disk)
    disk.create(f"{PATH}.tmp").close()
    directory.write(URLS)
    assert disk.list("/data/proxy") == ["cluster"]


def test_proxy_locks_its_data_directory(disk):
    # Like a member, a proxy locks out every other kvd process.
    directory, _ = open_data_dir(disk)
    with pytest.raises(StorageError, match="another kvd"):
        open_data_dir(disk)
    directory.release()
    directory.release()
    open_data_dir(disk)


@pytest.mark.parametrize("data", [b"", b"{}", b'{"PeerURLs":["x"]}', b" " * (1 << 21)])
def test_unreadable_file_is_reported_and_the_lock_is_released(disk, data):
    directory, _ = open_data_dir(disk)
    directory.release()
    file = disk.create(PATH)
    file.append(data)
    file.close()
    with pytest.raises(StorageError, match="delete this file") as caught:
        open_data_dir(disk)
    assert caught.value.path == PATH
    disk.remove(PATH)
    assert open_data_dir(disk)[1] == ()


def test_disk_error_is_raised_as_storage_error(tmp_path):
    (tmp_path / "data").write_text("a file")
    with pytest.raises(StorageError, match="data"):
        ProxyDataDir(RealDisk(), str(tmp_path / "data")).open()
    directory = ProxyDataDir(RealDisk(), str(tmp_path / "other"))
    directory.open()
    (tmp_path / "other" / "proxy").rmdir()
    with pytest.raises(StorageError, match="cluster"):
        directory.write(URLS)
    directory.release()
