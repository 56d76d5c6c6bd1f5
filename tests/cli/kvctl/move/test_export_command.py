"""Tests for the requests, files and messages of ``kvctl export``."""

from __future__ import annotations

import json
import os

import pytest

from kvd.cli.kvctl.errors import CommandError, EndpointFailed
from kvd.cli.kvctl.move.export_command import normalize_prefix
from tests.cli.kvctl import fake_transport

COUNT = "/v3/kv/range"


def run(line, first, *others, keys_of_v3="0"):
    """Run an export, supplying the response to its count of v3 keys."""
    result = fake_transport.run(line, first, {"count": keys_of_v3}, *others)
    return result._replace(sent=[item for item in result.sent if item[1] != COUNT])


def get_response(**node):
    return {"action": "get", "node": node}


TREE = get_response(
    dir=True,
    nodes=[
        {"key": "/a", "dir": True, "nodes": [{"key": "/a/b", "value": "1"}]},
        {"key": "/c", "value": "\ufffd"},
    ],
)
NOT_FOUND = (404, {"errorCode": 100, "message": "Key not found", "index": 7})
RECURSIVE = "quorum=true&recursive=true"


def keys(out):
    return [json.loads(line).get("key") for line in out.splitlines()[1:-1]]


def test_export_reads_whole_tree_in_one_quorum_request():
    result = run("export -", TREE)
    assert result.status == 0
    assert result.sent == [("GET", f"/v2/keys/?{RECURSIVE}", "")]
    assert keys(result.out) == ["/a/b", "/c"]
    assert result.err.splitlines()[0] == (
        "kvctl: exported 2 records under / at index 0"
    )
    assert "1 records are marked as lossy" in result.err


def test_export_of_v2_keys_warns_that_existing_v3_keys_are_not_included():
    result = run("export -", TREE, keys_of_v3="3")
    left_out = (
        "kvctl: 3 keys of the v3 API were not exported; use kvctl --api 3 export "
        "for those"
    )
    assert result.err.splitlines()[0] == left_out


def test_export_prefix_is_escaped_in_the_url():
    result = run("export - --prefix 'a b/?'", get_response(key="/a b/?", value="1"))
    assert result.sent == [("GET", f"/v2/keys/a%20b/%3F?{RECURSIVE}", "")]
    assert keys(result.out) == ["/a b/?"]


def test_directory_by_directory_export_sends_no_recursive_requests():
    top = get_response(
        dir=True, nodes=[{"key": "/a", "dir": True}, {"key": "/g", "dir": True}]
    )
    inside = get_response(key="/a", dir=True, nodes=[{"key": "/a/b", "value": "1"}])
    result = run("export - --piecewise", top, inside, NOT_FOUND)
    assert [target for _, target, _ in result.sent] == [
        "/v2/keys/?quorum=true&recursive=false",
        "/v2/keys/a?quorum=true",
        "/v2/keys/g?quorum=true",
    ]
    assert keys(result.out) == ["/a/b"]
    assert '"consistency":"directory"' in result.out


def test_export_replaces_old_file_with_owner_only_permissions(tmp_path):
    file = tmp_path / "x"
    file.write_text("old")
    file.chmod(0o644)
    assert run(f"export {file}", TREE).status == 0
    assert len(file.read_text().splitlines()) == 4
    assert file.stat().st_mode & 0o777 == 0o600
    assert os.listdir(tmp_path) == ["x"]


def test_failed_export_leaves_old_file_unchanged(tmp_path):
    file = tmp_path / "x"
    file.write_text("old")
    top = get_response(dir=True, nodes=[{"key": "/a", "dir": True}])
    gone = EndpointFailed("http://m1:2379", "connection refused")
    result = run(f"export --piecewise {file}", top, gone)
    assert result.status == 4
    assert "connection refused" in result.err
    assert file.read_text() == "old"
    assert os.listdir(tmp_path) == ["x"]


def test_export_does_not_reuse_a_temporary_file_planted_by_another_user(tmp_path):
    (tmp_path / "x.tmp").write_text("mine")
    (tmp_path / "x.tmp").chmod(0o666)
    assert run(f"export {tmp_path / 'x'}", TREE).status == 0
    assert (tmp_path / "x").stat().st_mode & 0o777 == 0o600
    assert (tmp_path / "x.tmp").read_text() == "mine"


def test_export_through_symlink_replaces_the_link_target(tmp_path):
    (tmp_path / "link").symlink_to("file")
    for _ in range(2):  # the link dangles the first time
        assert run(f"export {tmp_path / 'link'}", TREE).status == 0
        assert (tmp_path / "link").is_symlink()
        assert len((tmp_path / "file").read_text().splitlines()) == 4


def test_export_to_fifo_does_not_replace_it(tmp_path):
    pipe = tmp_path / "pipe"
    os.mkfifo(pipe)
    reading = os.open(pipe, os.O_RDONLY | os.O_NONBLOCK)
    try:
        result = run(f"export {pipe}", TREE)
        assert result.status == 0
        assert len(os.read(reading, 10_000).splitlines()) == 4
    finally:
        os.close(reading)
    assert pipe.is_fifo()
    assert os.listdir(tmp_path) == ["pipe"]


def test_export_to_a_directory_fails(tmp_path):
    result = run(f"export {tmp_path}", TREE)
    assert result.status == 1
    assert result.err == f"export: {tmp_path}: is a directory\n"


def test_export_suggests_the_piecewise_flag_if_the_response_cannot_be_parsed():
    result = fake_transport.run("export -", b"<html>")
    assert result.status == 4
    assert result.err.endswith(
        "kvctl: try --piecewise, which reads one directory per request\n"
    )


def test_export_of_missing_prefix_fails():
    result = fake_transport.run("export - --prefix /none", NOT_FOUND)
    assert (result.status, result.out) == (4, "")
    assert "Key not found" in result.err


@pytest.mark.parametrize("line", ["export", "export a b"])
def test_export_requires_exactly_one_file_argument(line):
    result = fake_transport.run(line)
    assert result.status == 1
    assert "argument" in result.err


@pytest.mark.parametrize(
    ("text", "prefix"), [("", "/"), ("/", "/"), ("a", "/a"), ("/a/b/", "/a/b")]
)
def test_export_prefix_is_normalized(text, prefix):
    assert normalize_prefix(text) == prefix


@pytest.mark.parametrize("text", ["/a//b", "/a/../b", "/./a", "/\udcff"])
def test_invalid_prefix_is_rejected(text):
    with pytest.raises(CommandError, match="--prefix"):
        normalize_prefix(text)
