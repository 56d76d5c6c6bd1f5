"""Tests for the requests, files and messages of ``kvctl export``."""

import json
import os

import pytest
from twisted.internet.defer import Deferred

from kvd.cli.kvctl.errors import CommandError
from kvd.cli.kvctl.transfer.v2_store import normalize_prefix
from kvd.client import Limits
from tests.support.fsyncs import not_durable, record_fsyncs
from tests.unit.cli.kvctl.transfer.files import enable_v3_auth, store_old_bytes


@pytest.fixture
def tree(transfers):
    transfers.put("/a/b", "1")
    store_old_bytes(transfers.member, b"/c", b"\xff")
    return transfers


def records(result):
    return [json.loads(line) for line in result.out.splitlines()[1:-1]]


def keys(result):
    return [record["key"] for record in records(result)]


def test_tree_is_read_in_one_request(tree):
    result = tree.run("export -")
    _, request = tree.sent  # The first one detects whether hidden keys can be listed.
    assert request.target == "/v2/export/?recursive=true"
    assert (result.status, keys(result)) == (0, ["/a/b", "/c"])
    assert result.err.startswith("kvctl: exported 2 records under / at index ")
    assert "1 records are marked as lossy" in result.err


@pytest.mark.parametrize("flags", ["", "--piecewise"])
def test_prefix_with_a_slash_reads_only_paths_that_a_wildcard_grants(tree, flags):
    result = tree.run(f"export - --no-hidden --prefix /a/ {flags}")
    assert {request.target.partition("?")[0] for request in tree.sent} == {
        "/v2/keys/a/"
    }
    assert result.out == tree.run(f"export - --prefix /a {flags}").out


@pytest.mark.parametrize("flags", ["", "--piecewise"])
def test_hidden_keys_are_exported_unless_they_are_declined(tree, flags):
    tree.put("/a/_b/_c", "1")
    tree.put("/_kvctl-move", "the marker of a migration")
    assert keys(tree.run(f"export - {flags}")) == ["/a/_b/_c", "/a/b", "/c"]
    assert keys(tree.run(f"export - --no-hidden {flags}")) == ["/a/b", "/c"]


def test_directory_is_not_exported_if_its_hidden_keys_cannot_be_listed(tree):
    enable_v3_auth(tree.member, ann="/")
    tree.auth = ("ann", "pw")
    result = tree.run("export - --prefix /a")
    assert (result.status, result.out) == (1, "")
    assert "root role" in result.err and "--no-hidden" in result.hint
    assert keys(tree.run("export - --prefix /a --no-hidden")) == ["/a/b"]
    assert keys(tree.run("export - --prefix /c")) == ["/c"]


def test_export_to_a_file_prints_its_totals_as_json(tree, tmp_path):
    found = json.loads(tree.run(f"-o json export {tmp_path / 'x'}").out)
    assert found == {"records": 2, "lossy": 1, "index": tree.member.etcd_index}


def test_export_warns_about_keys_of_the_other_api(tree):
    result = tree.run("export -", other_api={"header": {}, "count": "3"})
    assert result.err.startswith("kvctl: 3 keys of the v3 API were not exported")


def test_single_key_is_exported_as_one_record(transfers):
    transfers.put("/a b/?", "", ttl=50)
    (record,) = records(transfers.run("export - --prefix 'a b/?'"))
    assert (record["key"], record["value"], record["ttl"]) == ("/a b/?", "", 50)


@pytest.mark.parametrize("flags", ["", "--piecewise"])
def test_only_empty_and_expiring_directories_are_exported(transfers, flags):
    assert keys(transfers.run(f"export - {flags}")) == []
    transfers.put("/a/b/empty")
    transfers.put("/short", ttl=50)
    transfers.put("/short/x/y", "1")
    transfers.put("/z")
    expected = ["/a/b/empty", "/short", "/short/x/y", "/z"]
    assert keys(transfers.run(f"export - {flags}")) == expected


def test_piecewise_export_tolerates_a_deleted_or_replaced_directory(tree):
    tree.put("/d/e", "1")

    async def change():
        await tree.v2.delete("/a", recursive=True)
        await tree.v2.delete("/d", recursive=True)
        await tree.v2.set("/d", "now")

    def on_request(request):
        if request.target.startswith("/v2/export/a"):
            tree.member.delay_next(1, method="GET")
            Deferred.fromCoroutine(change())

    tree.on_request = on_request
    result = tree.run("export - --piecewise")
    assert keys(result) == ["/c", "/d"]
    assert '"consistency":"directory"' in result.out
    assert not any("recursive=true" in request.target for request in tree.sent)


def test_directory_whose_name_cannot_be_looked_up_is_exported_as_lossy(transfers):
    store_old_bytes(transfers.member, b"/a\xff/b", b"1")
    (record,) = records(transfers.run("export - --piecewise"))
    assert (record["key"], record["lossy"]) == ("/a\ufffd", True)


def test_tree_that_is_too_large_for_one_response_needs_piecewise(transfers):
    transfers.limits = Limits(body_bytes_max=1500)
    for key in ("/a/1", "/b/1"):
        transfers.put(key, "x" * 1000)
    result = transfers.run("export -")
    assert (result.status, "--piecewise" in result.hint) == (4, True)
    assert keys(transfers.run("export - --piecewise")) == ["/a/1", "/b/1"]


def test_failed_export_leaves_old_file_unchanged(tree, tmp_path):
    file = tmp_path / "x"
    file.write_text("old")
    tree.on_request = lambda _: len(tree.sent) == 3 and tree.member.fail_next(1000)
    result = tree.run(f"export --piecewise {file}")
    assert (result.status, "500" in result.err) == (4, True)
    assert file.read_text() == "old"
    assert os.listdir(tmp_path) == ["x"]


def test_export_of_missing_prefix_fails(transfers):
    result = transfers.run("export - --prefix /none")
    assert result[:3] == (4, "", "Key not found: /none (code 100)\n")


def test_export_replaces_old_file_with_owner_only_permissions(tree, tmp_path):
    file = tmp_path / "x"
    file.write_text("old")
    file.chmod(0o644)
    assert tree.run(f"export {file}").status == 0
    assert len(file.read_text().splitlines()) == 4
    assert file.stat().st_mode & 0o777 == 0o600
    assert os.listdir(tmp_path) == ["x"]


def test_export_does_not_reuse_a_temporary_file_planted_by_another_user(tree, tmp_path):
    (tmp_path / "x.tmp").write_text("mine")
    (tmp_path / "x.tmp").chmod(0o666)
    assert tree.run(f"export {tmp_path / 'x'}").status == 0
    assert (tmp_path / "x").stat().st_mode & 0o777 == 0o600
    assert (tmp_path / "x.tmp").read_text() == "mine"


def test_export_through_symlink_replaces_the_link_target(tree, tmp_path):
    (tmp_path / "link").symlink_to("file")
    for _ in range(2):  # the link dangles the first time
        assert tree.run(f"export {tmp_path / 'link'}").status == 0
        assert (tmp_path / "link").is_symlink()
        assert len((tmp_path / "file").read_text().splitlines()) == 4


def test_export_to_fifo_does_not_replace_it(tree, tmp_path):
    pipe = tmp_path / "pipe"
    os.mkfifo(pipe)
    reading = os.open(pipe, os.O_RDONLY | os.O_NONBLOCK)
    try:
        result = tree.run(f"export {pipe}")
        assert result.status == 0
        assert len(os.read(reading, 10_000).splitlines()) == 4
    finally:
        os.close(reading)
    assert pipe.is_fifo()
    assert os.listdir(tmp_path) == ["pipe"]


def test_export_to_a_directory_fails(tree, tmp_path):
    result = tree.run(f"export {tmp_path}")
    assert result.status == 1
    assert result.err == f"cannot write {tmp_path}: is a directory\n"


@pytest.mark.parametrize(
    ("text", "prefix"), [("", "/"), ("/", "/"), ("a", "/a"), ("/a/b/", "/a/b")]
)
def test_export_prefix_is_normalized(text, prefix):
    assert normalize_prefix(text) == prefix


@pytest.mark.parametrize("text", ["/a//b", "/a/../b", "/./a", "/\udcff"])
def test_invalid_prefix_is_rejected(text):
    with pytest.raises(CommandError, match="--prefix"):
        normalize_prefix(text)


def test_export_fsyncs_the_file_and_its_directory(tree, tmp_path, monkeypatch):
    synced = record_fsyncs(monkeypatch)
    assert tree.run(f"export {tmp_path / 'x'}").status == 0
    assert not_durable(tmp_path / "x", tmp_path, synced) == []
