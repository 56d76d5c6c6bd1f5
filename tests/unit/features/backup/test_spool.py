"""Slow readers of a backup neither stop writes, nor lose to them."""

import errno
from base64 import b64decode
from itertools import product, repeat

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from kvd.errors import SpoolAborted
from kvd.features.backup.archive import uploader
from kvd.frontend.v3.calls import Caller
from kvd.replica import spool as spools
from kvd.replica.disk_budget import DiskUsage, SnapshotDecision
from kvd.replica.storage.persistence import TemporarySpoolFile
from kvd.store.protobuf import messages as pb
from tests.unit.frontend.v3.outlet import Outlet

from .conftest import checksum

QUOTA_BYTES = 400_000
MIB = 1 << 20


@pytest.fixture
def live(start, monkeypatch):
    """A member whose live data is half of its quota."""
    monkeypatch.setattr(spools, "BLOCK_BYTES", 10_000)
    live = start(quota_backend_bytes=QUOTA_BYTES)
    overwrite(live, 1)
    return live


def overwrite(live, rounds=3):
    for number in range(10 * rounds):
        live.run(live.v3.put(f"key{number % 10}", f"{number:02}" * 10_000))


def open_spool(live):
    """Return a spool of the current state, and the content that it must have."""
    snapshot = live.leader.applier.snapshot
    return live.leader.quota.spooler.open(snapshot()), b"".join(snapshot())


def read(live, spool):
    chunks = [live.run(it) if isinstance(it, Deferred) else it for it in spool]
    spool.close()
    return b"".join(filter(None, chunks))


def files(live):
    storage = live.leader.storage
    directory = storage._data.snap_dir
    return [
        f"{directory}/{it}" for it in storage._disk.list(directory) if "spool" in it
    ]


def set_free_space(live, size):
    live.leader.storage._disk.free_bytes = lambda _: size
    live.advance(1.5)


def test_slow_reader_gets_the_captured_state_while_clients_overwrite_it(live):
    spool, expected = open_spool(live)
    first = next(spool)
    overwrite(live)
    assert files(live)
    assert first + read(live, spool) == expected
    live.advance(1)
    assert not files(live)


def test_slow_base_upload_stops_no_write_and_completes(
    live, store, latency, monkeypatch
):
    backup = live.leader.uploader
    monkeypatch.setattr(uploader, "OBJECT_BYTES", 100_000)
    latency["kvd-backup-base"], backup._current.bytes_left = 10.0, -1
    while not backup._next:
        live.advance(0.25)
    timeline = backup._next.timeline
    overwrite(live)
    latency["kvd-backup-base"] = 0.01
    live.advance(15)
    assert not backup.failures
    assert checksum(store.recover(timeline=timeline)) == checksum(live.leader)


def test_http_download_from_the_file_equals_a_direct_one(live, monkeypatch):
    def download():
        url = f"{live.cluster.endpoints[0]}/backup/snapshot"
        body = live.run(live.run(live.cluster.http.get(url)).content())
        _, *lines, last = body.splitlines()
        assert last == b"end"
        return b"".join(map(b64decode, lines))

    def after_a_pause(spool):
        yield deferLater(spool._spooler.clock, 1.0)
        assert spool._blocks
        yield from iter(spool.__next__, None)

    direct = download()
    monkeypatch.setattr(spools.Spool, "__iter__", after_a_pause)
    assert download() == direct


def test_slow_snapshot_rpc_equals_a_fast_one_while_clients_write(live):
    rpc = live.leader.v3_api.rpcs["/etcdserverpb.Maintenance/Snapshot"]
    fast, slow = Outlet(pb.SnapshotResponse), Outlet(pb.SnapshotResponse, capacity=1)
    for outlet in (fast, slow):
        call = rpc.open(Caller(), outlet)
        call.on_request(pb.SnapshotRequest())
    live.advance(0.05)
    overwrite(live)
    slow.capacity = 1 << 30
    call.resume()
    live.advance(1)
    assert (slow.ends, slow.responses) == ([None], fast.responses)
    assert not files(live)


def write_through_a_peer(live, count):
    """Write without this member's quota admitting the writes."""
    put = pb.Request(put=pb.PutRequest(key=b"key0", value=bytes(20_000)))
    for _ in range(count):
        live.run(live.leader.node.propose("v3", put.SerializeToString()))


def test_reader_cannot_keep_unbounded_history_of_writes_through_peers(live):
    set_free_space(live, 70 * MIB)
    spool, _ = open_spool(live)
    write_through_a_peer(live, 40)
    live.advance(2)
    with pytest.raises(SpoolAborted):
        next(spool)


@pytest.mark.source_only("patches compiled code")
def test_slow_disk_slows_writes_down_instead_of_aborting_the_reader(live, monkeypatch):
    append, parts = TemporarySpoolFile.append, live.leader

    def slow_append(file, block):
        return deferLater(parts.environment.reactor, 1.0, append, file, block)

    monkeypatch.setattr(TemporarySpoolFile, "append", slow_append)
    overwrite(live)
    # This encoder pins the history for 10 s.
    chunks = (bytes(50_000) for _ in repeat(parts.v3._store.pin_history(), 10))
    spool = parts.quota.spooler.open(chunks)
    del chunks
    write_through_a_peer(live, 10)
    for _ in range(10):
        live.run(live.v3.put("key0", "x" * 20_000))
        assert parts.v3.size <= QUOTA_BYTES + 200_000 + 500_000 // 4
    assert len(read(live, spool)) == 500_000


def fail_to_append(*_):
    raise OSError(errno.ENOSPC, "no space left on device")


@pytest.mark.source_only("patches compiled code")
@pytest.mark.parametrize(
    ("disk", "is_busy"),
    [*product(["small", "full", "frozen"], [False, True])],
)
def test_reader_without_a_file_is_aborted_only_if_writes_need_space(
    live, monkeypatch, disk, is_busy
):
    if disk == "small":
        set_free_space(live, 70 * MIB)
    elif disk == "full":
        monkeypatch.setattr(TemporarySpoolFile, "_append", fail_to_append)
    else:
        monkeypatch.setattr(TemporarySpoolFile, "append", lambda *_: Deferred())
    spool, expected = open_spool(live)
    live.advance(5)
    if is_busy:
        overwrite(live)
        with pytest.raises(SpoolAborted, match="kept a compaction"):
            next(spool)
    else:
        assert read(live, spool) == expected


def test_spool_file_is_given_up_before_the_disk_is_low(live):
    spool, _ = open_spool(live)
    live.advance(1)
    set_free_space(live, 70 * MIB)
    assert not files(live)
    with pytest.raises(SpoolAborted, match="disk space"):
        next(spool)


@pytest.mark.source_only("patches compiled code")
def test_spool_file_is_given_up_for_a_snapshot_that_waits_for_space(live):
    spool, _ = open_spool(live)
    live.advance(1)
    assert files(live)
    live.leader.node.snapshots.decide = lambda: SnapshotDecision.WAIT_FOR_SPACE
    live.advance(1.5)
    assert not files(live)
    with pytest.raises(SpoolAborted, match="disk space"):
        next(spool)


def test_corrupt_spool_file_fails_the_backup_but_not_the_member(live):
    spool, _ = open_spool(live)
    live.advance(1)
    live.leader.storage._disk._find_inode(*files(live)).data[100] ^= 1
    with pytest.raises(SpoolAborted, match="unreadable"):
        read(live, spool)
    overwrite(live, 1)


@pytest.mark.source_only("patches compiled code")
@pytest.mark.parametrize("limit", ["files", "bytes"])
def test_stalled_downloads_of_one_client_leave_a_file_for_another_reader(
    live, monkeypatch, limit
):
    if limit == "files":
        monkeypatch.setattr(spools, "FILES_MAX", 4)
    else:
        monkeypatch.setattr(DiskUsage, "spool_budget_bytes", lambda _, size: 4 * size)
    for _ in range(5):
        live.leader.quota.spooler.open(live.leader.applier.snapshot(), address="::1")
    live.advance(1)
    spool, expected = open_spool(live)
    live.advance(1)
    assert len(files(live)) == 4
    overwrite(live)
    assert read(live, spool) == expected


@pytest.mark.parametrize("is_closed", [False, True])
def test_further_reader_waits_for_space_but_not_forever(live, monkeypatch, is_closed):
    monkeypatch.setattr(spools, "FILES_MAX", 1)
    monkeypatch.setattr(spools, "WAIT_SECONDS_MAX", 3)
    spool, _ = open_spool(live)
    waiting = Deferred.fromCoroutine(live.leader.quota.spooler.wait_for_space(""))
    live.advance(1)
    if is_closed:
        spool.close()
    live.advance(1)
    assert waiting.called is is_closed
    live.run(waiting)


@pytest.mark.source_only("patches compiled code")
@pytest.mark.parametrize("is_opened", [False, True])
def test_simultaneous_readers_are_not_promised_the_same_space(
    live, monkeypatch, is_opened
):
    monkeypatch.setattr(DiskUsage, "spool_budget_bytes", lambda *_: 210_000)
    spooler = live.leader.quota.spooler
    first, second = (Deferred.fromCoroutine(spooler.wait_for_space("")) for _ in "12")
    assert (first.called, second.called) == (True, False)
    if is_opened:
        write_through_a_peer(live, 1)  # The store outgrows the budget meanwhile.
        open_spool(live)
    live.advance(live.leader.node.request_timeout_seconds + 1)
    assert (bool(files(live)), second.called) == (is_opened, not is_opened)


@pytest.fixture
def appends(monkeypatch):
    """The writes to spool files. Each is made only when its Deferred is fired."""
    append, held = TemporarySpoolFile.append, []

    def hold(file, block):
        held.append(Deferred().addCallback(lambda _: append(file, block)))
        return held[-1]

    monkeypatch.setattr(TemporarySpoolFile, "append", hold)
    return held


def compact(live):
    live.run(live.v3.compact(live.leader.v3.revision))
    live.advance(0.5)


@pytest.mark.source_only("patches compiled code")
def test_encoders_take_more_of_the_disk_once_they_pin_compacted_history(live, appends):
    for _ in range(2):
        live.leader.quota.spooler.open(repeat(bytes(10_000), 100))
    live.advance(1)
    assert len(appends) == 2
    compact(live)
    appends.pop().callback(None)
    live.advance(1)
    assert len(appends) == spools.URGENT_WRITES


@pytest.mark.source_only("patches compiled code")
def test_blocks_behind_a_partial_write_are_served_from_memory(live, appends):
    chunks = [bytes([number]) * 10_000 for number in range(30)]
    spool = live.leader.quota.spooler.open(iter(chunks))
    compact(live)
    first, second, *others = appends
    first.callback(None)
    live.advance(1)
    live.leader.storage._disk._find_inode(*files(live)).data += b"partial"
    second.errback(OSError(errno.ENOSPC, "no space left on device"))
    for write in others:
        write.callback(None)
    live.advance(1)
    assert read(live, spool) == b"".join(chunks)
