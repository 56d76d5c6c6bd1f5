"""Tests for ``kvd restore``, which creates a data directory from an etcd snapshot."""

import fcntl
import hashlib
import io
import shutil
import subprocess
import sys
from contextlib import suppress

import pytest
from hypothesis import HealthCheck, example, given, settings
from hypothesis import strategies as st

from kvd.base.disk import RealDisk
from kvd.cli import restore
from kvd.cli.kvctl.streams import Streams
from kvd.errors import StorageError
from kvd.replica.storage.contents import read_contents
from kvd.replica.storage.data_dir import StorageSettings
from kvd.store.bbolt import bolt_file
from kvd.store.bbolt.bolt_file import BoltFile
from kvd.store.bbolt.bolt_reader import BoltReader
from kvd.store.bbolt.restore import REVISION_MAX, database_to_snapshot
from kvd.store.mvcc.accounts import V3Identity
from kvd.store.protobuf import messages as pb
from kvd.store.state_machine import run_to_completion
from tests.unit.cli.restore_helpers import DATA, database, populated_store
from tests.unit.store.mvcc.conftest import Subject, finished


def restore_store(data):
    other = Subject()
    run_to_completion(
        other.v3.prepare_restore(
            version=1, chunks=database_to_snapshot(BoltReader(data))
        )
    )()
    return other


def all_keys(subject, revision=0):
    return subject.range(b"\0", b"\0", revision=revision)[0]


@pytest.mark.slow
@pytest.mark.parametrize("compacted", [0, 2, 42, 43, 60, 127])
def test_restore_preserves_history_leases_and_accounts(compacted):
    subject = populated_store()
    if compacted:
        subject.compact(compacted)
    other = restore_store(database(subject))
    own = subject.v3
    assert (other.v3.revision, other.v3.compacted_revision) == (own.revision, compacted)
    for revision in range(max(compacted, 1), own.revision + 1):
        assert all_keys(other, revision) == all_keys(subject, revision)
        assert finished(other.v3.reader.hash_kv(revision)) == finished(
            own.reader.hash_kv(revision)
        )
    (lease,) = other.v3.lessor.leases.values()
    assert (lease.ttl, len(lease.keys)) == (60, len(own.lessor.leases[-7].keys))
    accounts = other.v3.accounts
    assert accounts.revision == own.accounts.revision + 1
    assert accounts.roles == own.accounts.roles
    assert {name: user.roles for name, user in accounts.users.items()} == {
        "ann": ("web",),
        "nop": (),
    }
    assert not accounts.users["nop"].password_hash


def test_empty_store_can_be_restored():
    other = restore_store(database(Subject()))
    assert (other.v3.revision, all_keys(other)) == (1, [])
    other.put(b"a")


def test_restore_rejects_a_revision_too_close_to_the_maximum_integer():
    """Otherwise a later write would crash the member, and so would every restart."""
    highest = bolt_database(
        key={REVISION_MAX.to_bytes(8, "big") + b"_" + bytes(8): b""}
    )
    assert restore_store(highest).put(b"new").revision == REVISION_MAX + 1
    raised = {(REVISION_MAX + 1).to_bytes(8, "big") + b"_" + bytes(8): b""}
    with pytest.raises(StorageError, match="too high to allow further writes"):
        restore_store(bolt_database(key=raised))


def bolt_database(**buckets):
    file = BoltFile(
        {
            name.encode(): lambda items=items: iter([sorted(items.items())])
            for name, items in buckets.items()
        }
    )
    finished(file.compute_layout())
    return b"".join(file.pages())


def puts(*revisions, lease=0):
    """Return etcd key-bucket entries that create one key in each of the revisions."""
    return {
        revision.to_bytes(8, "big") + b"_" + bytes(8): pb.KeyValue(
            key=b"%d" % revision,
            create_revision=revision,
            mod_revision=revision,
            version=1,
            lease=lease,
        ).SerializeToString()
        for revision in revisions
    }


def compaction(revision):
    return {b"scheduledCompactRev": revision.to_bytes(8, "big") + b"_" + bytes(8)}


def test_missing_revisions_in_a_snapshot_are_corruption_unless_they_were_compacted():
    """Any other gap means that part of the file is corrupt."""
    items = puts(2, 3, 700, 701)
    other = restore_store(bolt_database(key=items, meta=compaction(699)))
    assert (other.v3.revision, other.v3.compacted_revision) == (701, 699)
    assert [kv.key for kv in all_keys(other)] == [b"2", b"3", b"700", b"701"]
    for compacted, first in ((0, 4), (698, 699)):
        with pytest.raises(StorageError, match=f"revisions {first} to 699"):
            restore_store(bolt_database(key=items, meta=compaction(compacted)))


def test_placeholder_written_by_etcdutl_bump_revision_is_not_restored_as_a_key():
    """
    ``etcdutl snapshot restore --bump-revision`` writes such an entry, with no value.
    """
    items = puts(2, 3) | {(900).to_bytes(8, "big") + b"_" + bytes(8): b""}
    other = restore_store(bolt_database(key=items))
    assert (other.v3.revision, other.v3.compacted_revision) == (900, 900)
    assert [kv.key for kv in all_keys(other)] == [b"2", b"3"]
    assert other.put(b"new").revision == 901


@pytest.mark.parametrize("compacted", [0, 2])
def test_restore_detaches_keys_from_a_lease_that_is_missing_from_the_snapshot(
    compacted,
):
    """
    Otherwise members would disagree on the lease's keys if its ID were granted again.
    """
    other = restore_store(
        bolt_database(key=puts(2, 3, lease=7), meta=compaction(compacted))
    )
    assert [kv.lease for kv in all_keys(other)] == [0, 0]
    other.grant(7, 60)
    other.revoke(7)
    assert len(all_keys(other)) == 2


@pytest.mark.parametrize("puts_last", [True, False])
def test_key_that_changes_twice_in_one_revision_is_restored_with_its_last_state(
    puts_last,
):
    """etcd lets a transaction delete everything from a key on, and put the key."""
    put, deletion = b"_" + bytes(8), b"_" + bytes(7) + b"\1t"
    if puts_last:
        put, deletion = b"_" + bytes(7) + b"\1", b"_" + bytes(8) + b"t"
    third = (3).to_bytes(8, "big")
    again = pb.KeyValue(key=b"2", create_revision=3, mod_revision=3, version=1)
    items = puts(2, 4) | {
        third + put: again.SerializeToString(),
        third + deletion: pb.KeyValue(key=b"2").SerializeToString(),
    }
    other = restore_store(bolt_database(key=items))
    assert (other.v3.revision, other.v3.compacted_revision) == (4, 3)
    assert [kv.key for kv in all_keys(other, 3)] == [b"2"] * puts_last
    section = other.v3.snapshot()
    run_to_completion(
        Subject().v3.prepare_restore(version=section.version, chunks=section.chunks)
    )()


def test_restore_invalidates_earlier_auth_tokens():
    """This must also hold for a store that has users but no auth revision."""
    user = pb.User(name=b"ann", password=b"$2a$").SerializeToString()
    other = restore_store(
        bolt_database(auth={b"authEnabled": b"\1"}, authUsers={b"ann": user})
    )
    accounts = other.v3.accounts
    assert not accounts.is_credential_valid(V3Identity("ann", 1))
    assert accounts.is_credential_valid(V3Identity("ann", accounts.revision))
    section = other.v3.snapshot()
    again = Subject()
    run_to_completion(
        again.v3.prepare_restore(version=section.version, chunks=section.chunks)
    )()
    assert again.v3.accounts.enabled
    assert list(again.v3.accounts.users) == ["ann"]


@settings(max_examples=60, suppress_health_check=[HealthCheck.too_slow])
@given(
    st.lists(st.tuples(st.integers(0, len(DATA) - 1), st.integers(0, 255)), max_size=5),
    st.integers(0, len(DATA)),
)
@example([], 100)
@example([(3 * 4096 + 8, 1)], len(DATA))
def test_corrupt_database_is_rejected_or_read_without_crashing(changes, size):
    corrupt = bytearray(DATA[:size])
    for at, byte in changes:
        if at < size:
            corrupt[at] = byte
    with suppress(StorageError):
        restore_store(bytes(corrupt))


def test_bbolt_database_with_a_cycle_of_pages_is_rejected():
    file = BoltFile(
        {b"key": lambda: iter([[(b"%05d" % number, b"v") for number in range(999)]])}
    )
    finished(file.compute_layout())
    data = bytearray(b"".join(file.pages()))
    top = len(data) // 4096 - 1
    at = top * 4096
    assert data[at + 8] == 1, "the last page is a branch"
    leaf = data[at + 24 : at + 32]
    data[at + 24 : at + 32] = top.to_bytes(8, "little")
    with pytest.raises(StorageError):
        list(BoltReader(bytes(data)).items(b"key"))
    data[at + 24 : at + 32] = leaf
    begin = int.from_bytes(leaf, "little") * 4096
    data[begin] ^= 1
    with pytest.raises(StorageError, match="wrong page ID"):
        list(BoltReader(bytes(data)).items(b"key"))


def test_bbolt_page_with_several_parents_is_rejected():
    file = BoltFile({b"key": lambda: iter([])})
    finished(file.compute_layout())
    leaf = file._root_pages[b"key"]
    # each page points twice to the previous one
    top = file._root_pages[b"key"] = leaf + 40
    branches = (
        bolt_file._encode_branch(number, [(b"", number - 1)] * 2)
        for number in range(leaf + 1, top + 1)
    )
    data = b"".join((*file.pages(), *branches))
    with pytest.raises(StorageError, match="referenced more than once"):
        list(BoltReader(data).items(b"key"))


def test_overlapping_items_in_a_bbolt_page_are_rejected_as_corrupt():
    data = bytearray(bolt_database(key={b"%04d" % number: b"" for number in range(99)}))
    end = data.index(b"0000")
    for at in range(end - 99 * 16, end, 16):
        data[at + 12 : at + 16] = (end // 2).to_bytes(4, "little")  # the value's size
    with pytest.raises(StorageError, match="items overlap"):
        list(BoltReader(bytes(data) + bytes(end)).items(b"key"))


def test_unsorted_keys_are_rejected_as_corrupt():
    data = bytearray(bolt_database(key={b"first": b"", b"later": b""}))
    at = data.index(b"first")
    data[at : at + 5] = b"other"
    with pytest.raises(StorageError, match="out of order"):
        list(BoltReader(bytes(data)).items(b"key"))


# -- the command -----------------------------------------------------------------------


class RestoreRunner:
    def __init__(self, directory):
        self.directory = directory
        self.file = directory / "s.db"
        self.file.write_bytes(DATA + hashlib.sha256(DATA).digest())

    def run(self, *arguments):
        out, err = io.StringIO(), io.StringIO()
        status = restore.main([*map(str, arguments)], Streams(io.BytesIO(), out, err))
        self.out, self.err = out.getvalue(), err.getvalue()
        return status


@pytest.fixture
def shell(tmp_path):
    return RestoreRunner(tmp_path)


def test_restore_creates_a_usable_data_directory(shell):
    target = shell.directory / "k"
    assert shell.run(shell.file, "--data-dir", target) == 0
    assert shell.out == (
        "restored the etcd snapshot\nrevision 127, 34 keys, 1 leases, 2 users\n"
        f"start it with: kvd --data-dir {target}\n"
        "add the member's usual options, since others can join only if it has a peer "
        "URL\n"
    )
    settings_ = StorageSettings(data_dir=str(target))
    contents = finished(read_contents(RealDisk(), settings_, pause=lambda _: None))
    assert contents.copy_marker is not None
    assert contents.snapshot.meta.index == 1
    contents.close()
    assert shell.run(shell.file, "--data-dir", target) == 1
    assert shell.err == (
        f"kvd: {target}: the directory is not empty; use a new one, or stop its "
        "member and move it out of the way\n"
    )


@pytest.mark.parametrize(
    ("flags", "url", "listen"),
    [
        (
            "--name=a --initial-advertise-peer-urls={}",
            "http://kvd1:7",
            "http://0.0.0.0:7",
        ),
        ("--initial-cluster=a={}", "http://10.0.0.1:7", "http://10.0.0.1:7"),
        ("--initial-cluster=a={}", "http://[::1]:7", "'http://[::1]:7'"),
    ],
)
def test_printed_command_listens_on_the_peer_url(shell, flags, url, listen):
    words = flags.format(url).split()
    assert shell.run(shell.file, "--data-dir", shell.directory / "k", *words) == 0
    assert "--name a --initial-advertise-peer-urls" in shell.out
    assert shell.out.endswith(f"--listen-peer-urls {listen}\n")


def test_database_of_stopped_etcd_is_accepted_only_with_skip_hash_check(shell):
    shell.file.write_bytes(DATA)
    words = "--data-dir", shell.directory / "k", shell.file
    assert shell.run(*words) == 1
    assert "not a snapshot. It has no v2 keys" in shell.err
    assert shell.run(*words, "--skip-hash-check") == 0


def test_database_of_running_etcd_is_rejected(shell):
    with shell.file.open("rb") as held:
        fcntl.flock(held, fcntl.LOCK_EX)
        assert shell.run(shell.file, "--data-dir", shell.directory / "k") == 1
    assert shell.err.endswith(
        "the database is in use by a running etcd; take a snapshot with etcdctl "
        "snapshot save\n"
    )


@pytest.mark.parametrize(
    ("arguments", "line"),
    [
        ((), "kvd: expected exactly one SOURCE"),
        (("a", "b", "--data-dir", "c"), "Error: Got unexpected extra argument"),
        (("a",), "kvd: data-dir: this flag is required (--data-dir DIR)"),
        (
            ("a", "--data-dir", "b", "--bump-revision", "-1"),
            "kvd: bump-revision: expected",
        ),
        (
            ("a", "--data-dir", "b", "--skip-hash-check=maybe"),
            "Error: Invalid value for '--skip-hash-check'",
        ),
        (("a", "--data"), "Error: No such option '--data'"),
        (("--data-dir",), "Error: Option '--data-dir' requires"),
        (
            ("a", "--data-dir", "/proc"),
            "kvd: data-dir: /proc is a mount point",
        ),
        (("/", "--data-dir", "b"), "kvd: / is not a backup or an archive"),
        (("/nowhere", "--data-dir", "b"), "kvd: /nowhere: No such file or directory"),
        (
            (__file__, "--data-dir", "b"),
            f"kvd: {__file__}: the file is not an etcd database",
        ),
    ],
)
def test_invalid_restore_arguments_print_one_error_line(shell, arguments, line):
    assert shell.run(*arguments) == 1
    (error,) = shell.err.rpartition("for help.\n\n")[2].splitlines()
    assert error.startswith(line)


def test_truncated_or_modified_snapshot_is_rejected(shell):
    data = bytearray(shell.file.read_bytes())
    data[5000] ^= 1
    shell.file.write_bytes(data)
    assert shell.run(shell.file, "--data-dir", shell.directory / "k") == 1
    assert (
        shell.err
        == f"kvd: {shell.file}: the snapshot's checksum does not match its contents\n"
    )
    requested = (shell.file, "--data-dir", shell.directory / "k")
    assert shell.run("--skip-hash-check=false", *requested) == 1
    assert shell.run("--skip-hash-check", "--mark-compacted", *requested) == 0
    shutil.rmtree(shell.directory / "k")
    shell.file.write_bytes(data[:-1])
    assert shell.run(shell.file, "--data-dir", shell.directory / "k") == 1
    assert (
        shell.err
        == f"kvd: {shell.file}: the file is truncated or is not an etcd snapshot\n"
    )
    shell.file.write_bytes(b"")
    assert shell.run(shell.file, "--data-dir", shell.directory / "k") == 1
    assert shell.err == f"kvd: {shell.file}: the file is empty\n"


def test_restore_prints_its_help(shell):
    assert shell.run("--help") == 0
    assert "--bump-revision TEXT" in shell.out


def test_kvd_command_dispatches_to_restore():
    # The command changes the imports and signal handlers of its whole process.
    program = "from kvd.cli.command import main; main()"
    arguments = [sys.executable, "-c", program, "restore", "--help"]
    output = subprocess.check_output(arguments, text=True)
    assert "kvd restore [OPTIONS] [SOURCE]" in output


@pytest.mark.slow
def test_restore_module_can_be_run_with_python_dash_m():
    done = subprocess.run(
        [sys.executable, "-m", "kvd.cli.restore", "--help"],
        capture_output=True,
        check=True,
    )
    assert b"kvd restore [OPTIONS] [SOURCE]" in done.stdout


def test_restore_accepts_etcdutl_flags_for_a_single_member(shell):
    data, wal = shell.directory / "k", shell.directory / "w"
    urls = "http://a:1,http://a:2"
    status = shell.run(
        shell.file,
        f"--data-dir={data}",
        f"--wal-dir={wal}",
        "--name=a b",
        "--initial-cluster=a b=http://a:1,a b=http://a:2",
        "--initial-cluster-token=t",
        f"--initial-advertise-peer-urls={urls}",
        "--initial-memory-map-size=1024",
    )
    assert status == 0
    assert shell.out.endswith(
        f"--data-dir {data} --wal-dir {wal} --name 'a b' "
        f"--initial-advertise-peer-urls {urls} "
        "--listen-peer-urls http://0.0.0.0:1,http://0.0.0.0:2\n"
    )
    settings_ = StorageSettings(data_dir=str(data), wal_dir=str(wal))
    finished(read_contents(RealDisk(), settings_, pause=lambda _: None)).close()
    assert any(wal.iterdir())


@pytest.mark.parametrize("inner", ["wal", "logs/raft", "member/wal"])
def test_restore_accepts_a_wal_dir_inside_the_data_dir(shell, inner):
    data = shell.directory / "k"
    assert shell.run(shell.file, f"--data-dir={data}", f"--wal-dir={data / inner}") == 0
    settings_ = StorageSettings(data_dir=str(data), wal_dir=str(data / inner))
    finished(read_contents(RealDisk(), settings_, pause=lambda _: None)).close()
    assert not [*shell.directory.rglob("*.unfinished")]


@pytest.mark.parametrize("wal", ["w", "w/k", "w/k/member", "w/k/member/snap"])
def test_restore_rejects_a_wal_dir_that_would_hold_other_files(shell, wal):
    data, wal = shell.directory / "w/k", shell.directory / wal
    assert shell.run(shell.file, f"--data-dir={data}", f"--wal-dir={wal}") == 1
    assert shell.err == (
        f"kvd: {wal}: the WAL needs a directory of its own, but this one would also "
        "hold other files of the data directory; choose another WAL directory\n"
    )
    assert [*shell.directory.iterdir()] == [shell.file]


MEMBERS = "--initial-cluster=a=http://a:1,b=http://b:1"


def restore_member(shell, name, *flags):
    target = shell.directory / name
    words = f"--data-dir={target}", f"--name={name}", MEMBERS, *flags
    assert shell.run(shell.file, *words) == 0
    settings_ = StorageSettings(data_dir=str(target))
    contents = finished(read_contents(RealDisk(), settings_, pause=lambda _: None))
    contents.close()
    return contents


def test_members_that_restore_the_same_snapshot_share_a_cluster(shell):
    a, b = (restore_member(shell, name) for name in "ab")
    assert a.identity.cluster_id == b.identity.cluster_id
    member_ids = sorted([a.identity.member_id, b.identity.member_id])
    assert sorted(a.snapshot.meta.configuration.voters) == member_ids
    assert "--name b --initial-advertise-peer-urls http://b:1" in shell.out


def test_members_that_restore_with_different_tokens_are_in_different_clusters(shell):
    a = restore_member(shell, "a")
    b = restore_member(shell, "b", "--initial-cluster-token=other")
    assert a.identity.cluster_id != b.identity.cluster_id


def test_earlier_releases_take_one_of_several_restored_members_for_a_backup(shell):
    """They refuse to start on a backup, unless it is one of the member itself."""
    contents = restore_member(shell, "a")
    assert contents.copy_marker not in {None, contents.identity}


@pytest.mark.parametrize(
    ("flags", "error"),
    [
        ([MEMBERS], "one of a, b"),
        ([MEMBERS, "--name=c"], "one of a, b"),
        ([f"{MEMBERS},c=http://a:1", "--name=a"], "only once"),
        (["--initial-cluster=a"], "name=url"),
    ],
)
def test_restore_rejects_an_unusable_member_list(shell, flags, error):
    target = shell.directory / "k"
    assert shell.run(shell.file, "--data-dir", target, *flags) == 1
    assert error in shell.err
    assert not target.exists()


@pytest.mark.parametrize("is_collected", [False, True])
def test_exported_database_omits_tombstones_older_than_the_compacted_revision(
    is_collected,
):
    subject = Subject()
    for key in (b"a", b"b", b"c", b"d"):
        subject.put(key, b"")
    subject.delete(b"a", b"")
    subject.delete(b"b", b"d")
    subject.compact(7)
    if is_collected:
        subject.collect_all_garbage()
    data = database(subject)
    assert [
        (name[7], name[17:], pb.KeyValue.FromString(record).key)
        for name, record in BoltReader(data).items(b"key")
    ] == [(5, b"", b"d"), (7, b"t", b"b"), (7, b"t", b"c")]
    assert all_keys(restore_store(data)) == all_keys(subject)


def test_help_names_the_value_of_each_recovery_target():
    streams = Streams(io.BytesIO(), io.StringIO(), io.StringIO())
    assert restore.main(["--help"], streams) == 0
    for usage in ("--to-time TIME", "--to-revision NUMBER", "--timeline NAME"):
        assert usage in streams.out.getvalue()


def test_only_member_contradicts_a_list_of_several_members(tmp_path):
    streams = Streams(io.BytesIO(), io.StringIO(), io.StringIO())
    members = "--initial-cluster=a=http://a:1,b=http://b:1"
    flags = [f"--data-dir={tmp_path}", "--name=a", members, "--only-member"]
    assert restore.main(["backup", *flags], streams) != 0
    assert "only-member: cannot be combined" in streams.err.getvalue()
