"""Real members whose files are corrupted while they are stopped."""

import base64
import json
import shutil
import sys
from pathlib import Path

import pytest

from tests.integration.conftest import SUBJECT, run
from tests.support.lost_data import start_expecting_exit
from tests.support.polling import until
from tests.support.servers import Implementation

pytestmark = pytest.mark.skipif(
    SUBJECT is not Implementation.KVD, reason="needs kvd's files"
)

KVD = str(Path(sys.executable).with_name("kvd"))


def call(server, method, **fields):
    body = {name: base64.b64encode(data).decode() for name, data in fields.items()}
    status, _, response = server.fetch(f"/v3/kv/{method}", "POST", json.dumps(body))
    assert status == 200, response
    return json.loads(response)


def put(server, numbers):
    for number in numbers:
        call(server, "put", key=b"k%03d" % number, value=b"value-%03d" % number)


def stored(server):
    found = call(server, "range", key=b"k", range_end=b"l").get("kvs", [])
    return [int(base64.b64decode(item["value"])[-3:]) for item in found]


def member_directory(server):
    return Path(server.options["data-dir"]) / "member"


def flip_value(server, number, mask=1):
    (path,) = member_directory(server).glob("wal/*.wal")
    data = bytearray(path.read_bytes())
    data[data.rindex(b"value-%03d" % number)] ^= mask
    path.write_bytes(data)


def back_up(server, target, *flags):
    source = server.options["data-dir"]
    return run(KVD, "backup", "--data-dir", source, "--backup-dir", str(target), *flags)


def start_new_cluster(server, directory):
    data_dir = server.options["data-dir"] = f"{directory}.restored"
    assert run(KVD, "restore", str(directory), "--data-dir", data_dir).returncode == 0
    server.start()
    server.wait_ready()


def test_bit_flip_in_the_last_wal_record_fails_startup_and_salvage_repairs_it(
    make_cluster, tmp_path
):
    (server,) = make_cluster(1)
    put(server, range(5))
    server.kill()
    flip_value(server, 4)
    status, log = start_expecting_exit(server)
    assert status == 1
    assert "replace this member" in log
    assert "kvd backup --salvage" in log
    backup = back_up(server, tmp_path / "backup")
    assert backup.returncode == 1
    assert "kvd backup --salvage" in backup.stderr
    salvage = back_up(server, tmp_path / "salvaged", "--salvage")
    assert salvage.returncode == 0, salvage.stderr
    assert "corrected a flipped bit" in salvage.stdout
    start_new_cluster(server, tmp_path / "salvaged")
    assert stored(server) == [0, 1, 2, 3, 4]


def test_startup_fails_if_acknowledged_records_at_the_end_of_the_wal_are_zeroed(
    make_cluster,
):
    (server,) = make_cluster(1)
    put(server, [0])
    (path,) = member_directory(server).glob("wal/*.wal")
    at = path.read_bytes().rindex(b"value-000")

    def is_sealed():
        seals = path.parent.glob("*.seal.tmp")
        return any(int(seal.name[17:33], 16) > at for seal in seals)

    until(is_sealed, "the sync marker")
    server.kill()
    data = path.read_bytes()
    path.write_bytes(data[:88].ljust(len(data), b"\0"))
    status, log = start_expecting_exit(server)
    assert status == 1
    assert "the WAL is corrupt or truncated" in log


def test_only_wal_corruption_after_the_latest_snapshot_prevents_startup(
    make_cluster, tmp_path
):
    (server,) = make_cluster(1, **{"snapshot-count": 30})
    put(server, range(40))
    until(lambda: any(member_directory(server).glob("snap/*.snap")), "a snapshot")
    server.kill()
    flip_value(server, 3)
    assert back_up(server, tmp_path / "backup").returncode == 0
    corrupt = shutil.copytree(server.options["data-dir"], tmp_path / "corrupt")
    start_new_cluster(server, server.options["data-dir"])
    assert stored(server) == list(range(40))
    server.kill()
    server.options["data-dir"] = str(corrupt)
    flip_value(server, 37, mask=0xFF)
    salvage = back_up(server, tmp_path / "salvaged", "--salvage", "--skip-lost-entries")
    assert "left out log entries" in salvage.stdout, salvage.stderr
    start_new_cluster(server, tmp_path / "salvaged")
    assert stored(server) == [*range(37), 38, 39]


def test_member_started_from_an_old_copy_of_its_data_exits_and_refuses_to_restart(
    make_cluster, tmp_path
):
    servers = make_cluster(3)
    leader = next(server for server in servers if server.leader_name() == server.name)
    stale, other = (server for server in servers if server is not leader)
    directory = stale.options["data-dir"]
    stale.stop()
    shutil.copytree(directory, tmp_path / "older")
    stale.start()
    stale.wait_ready()
    put(leader, range(5))
    assert stored(stale) == list(range(5))
    stale.stop()
    shutil.rmtree(directory)
    shutil.copytree(tmp_path / "older", directory)
    status, log = start_expecting_exit(stale)
    assert status == 1
    assert "kvctl member remove" in log
    leader.kill()
    other.kill()
    status, log = start_expecting_exit(stale)
    assert status == 1
    assert "member/quarantine" in log.rpartition("cannot start")[2]
