"""An etcd snapshot that kvd has written also restores the v2 keys and accounts."""

import hashlib

import pytest

from kvd.errors import StorageError
from kvd.features.backup.restore.load import load_backup
from kvd.features.backup.restore.source import Source
from kvd.store.bbolt.bolt_file import BoltFile
from kvd.store.bbolt.bolt_reader import BoltReader
from kvd.store.bbolt.v2_bucket import BUCKET
from kvd.store.mvcc.backend_items import REVISION_KEY
from kvd.store.protobuf import messages as pb
from kvd.store.state_machine import run_to_completion
from kvd.testing import InMemoryMember


@pytest.fixture
def member():
    with InMemoryMember() as member:
        member.result_of(member.v3_client().put("k", "v"))
        yield member


def set_key(member, path, value):
    member.result_of(member.client().set(path, value))


def start_export(member):
    return member._host.parts.v3_api._export_database()


def generate(file):
    run_to_completion(file.compute_layout())
    return b"".join(file.pages())


@pytest.fixture
def load(tmp_path):
    def load(data):
        path = tmp_path / "snapshot.db"
        path.write_bytes(data + hashlib.sha256(data).digest())
        return load_backup(Source(str(path)))

    return load


def with_items(data, bucket, *added):
    """Return a database's key bucket and v2 bucket, with more items in one."""
    reader = BoltReader(data)
    buckets = {name: [*reader.items(name)] for name in (b"key", BUCKET)}
    buckets[bucket] += added
    items = {name: lambda it=it: iter([it]) for name, it in buckets.items()}
    return generate(BoltFile(items))


def test_v2_keys_are_restored_as_they_were_when_the_snapshot_started(member, load):
    values = {f"/dir/{number}": str(number) * 20_000 for number in range(10)}
    for path, value in values.items():
        set_key(member, path, value)
    checksum = run_to_completion(member._host.parts.v2.compute_checksum())
    file = start_export(member)
    set_key(member, "/dir/0", "later")
    run_to_completion(file.compute_layout())
    set_key(member, "/dir/new", "later")
    backup = load(b"".join(file.pages()))
    assert run_to_completion(backup.state.v2.compute_checksum()) == checksum
    assert (backup.state.v3.revision, backup.notes) == (2, ())


def test_hidden_key_alone_is_saved(member, load):
    set_key(member, "/_hidden", "value")
    assert load(generate(start_export(member))).state.v2.find("/_hidden")


def test_v2_accounts_are_saved_even_without_v2_keys(member, load):
    url, user = f"{member.url}/v2/auth", {"user": "root", "password": "secret"}
    assert member.result_of(member.http.put(f"{url}/users/root", json=user)).code == 201
    assert member.result_of(member.http.put(f"{url}/enable")).code == 200
    auth = load(generate(start_export(member))).state.applier._all_machines["auth"]
    assert auth.enabled
    assert auth.password_hash("root") == member._host.parts.auth.password_hash("root")


def test_description_counts_v2_data_if_there_is_any(member, load):
    assert "v2" not in load(generate(start_export(member))).describe()
    for path in ("/a", "/dir/_hidden", "/deep" * 20):
        set_key(member, path, "value")
    url, user = f"{member.url}/v2/auth", {"user": "root", "password": "secret"}
    member.result_of(member.http.put(f"{url}/users/root", json=user))
    assert load(generate(start_export(member))).describe().splitlines()[1:] == [
        "revision 2, 1 keys, 0 leases, 0 users",
        "and in the v2 API: 3 keys, 1 users",
    ]


def test_snapshot_without_v2_data_has_only_the_buckets_of_etcd(member):
    assert BUCKET not in generate(start_export(member))


@pytest.mark.parametrize("is_bump", [False, True])
def test_v2_data_is_ignored_after_a_write_by_etcd_but_not_after_a_bump(
    member, load, is_bump
):
    set_key(member, "/a", "old")
    kv = pb.KeyValue(key=b"new", create_revision=3, mod_revision=3, version=1)
    key = REVISION_KEY.pack(1000 if is_bump else 3, b"_", 0)
    item = key, b"" if is_bump else kv.SerializeToString()
    backup = load(with_items(generate(start_export(member)), b"key", item))
    assert len(backup.state.v2.find("/")) == is_bump
    assert any("ignoring the v2 keys" in it for it in backup.notes) != is_bump


def test_unknown_section_is_an_error(member, load):
    set_key(member, "/a", "old")
    item = b"v9" + bytes(11), b"data"
    with pytest.raises(StorageError, match="newer kvd release"):
        load(with_items(generate(start_export(member)), BUCKET, item))
