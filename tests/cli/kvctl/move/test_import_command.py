"""Tests for the effects and messages of ``kvctl import``."""

from __future__ import annotations

import os

import pytest

from kvd.cli.kvctl.errors import EndpointFailed
from kvd.cli.kvctl.move.records import EndMarker, Header, encode
from tests.cli.kvctl.fake_transport import make_context, run, run_command
from tests.cli.kvctl.move.fake_store import (
    FakeStore,
    FakeStoreTransport,
    error_response,
    v2_record,
)

RECORDS = (
    v2_record("/p/a", b"1"),
    v2_record("/p/b", b"\xff"),
    v2_record("/p/c", ttl=5),
    v2_record("/p/c/d", b"2"),
    v2_record("/p/e", "\ufffd".encode(), lossy=True),
)


def export_file(*records, count=None):
    lines = [Header(prefix="/p", index=3), *records]
    lines.append(EndMarker(len(records) if count is None else count))
    return b"".join(map(encode, lines))


@pytest.fixture
def store():
    return FakeStore()


def run_import(store, line="import -", text=None):
    context = make_context(line, stdin=export_file(*RECORDS) if text is None else text)
    context.transport = FakeStoreTransport(store)
    return run_command(context)


def test_import_skips_records_whose_invalid_utf8_was_replaced_during_export(store):
    result = run_import(store)
    assert result.status == 1
    assert result.out == "4 created, 1 left out; 5 in the file\n"
    assert result.err == "kvctl: line 6: /p/e: left out\n"
    assert store.nodes == {
        "/p/a": (b"1", False),
        "/p/b": (b"\xff", False),
        "/p/c": (None, True),
        "/p/c/d": (b"2", False),
    }


def test_import_with_the_lossy_and_prefix_flags_writes_all_keys_under_the_new_prefix(
    store,
):
    result = run_import(store, "import - --lossy --prefix other")
    assert (result.status, result.err) == (0, "")
    assert result.out == "5 created; 5 in the file\n"
    assert set(store.nodes) == {
        f"/other/{name}" for name in ("a", "b", "c", "c/d", "e")
    }


def test_dry_run_reports_outcomes_without_writing(store):
    store.put("/p/a", b"other")
    result = run_import(store, "import - --dry-run")
    assert result.status == 1
    assert result.out == (
        "3 would be created, 1 would be in conflict, 1 would be left out; "
        "5 in the file\n"
    )
    assert store.nodes == {"/p/a": (b"other", False)}


def test_conflict_with_an_existing_key_stops_the_import(store):
    store.put("/p/a", b"other")
    result = run_import(store, "import - --jobs 1")
    assert result.status == 1
    assert (
        "line 2: /p/a already exists with different content; use --overwrite "
        "or --skip\n"
    ) in result.err
    assert "stopped after line 1;" in result.err


def test_control_characters_in_imported_keys_are_escaped_in_messages(store):
    key = "/p/\x1b[31m"
    store.put(key, b"other")
    lossy = v2_record(key, "\ufffd".encode(), lossy=True)
    for hostile in (v2_record(key, b"1"), lossy):
        result = run_import(store, text=export_file(hostile))
        assert result.status == 1
        assert "/p/\\x1b[31m" in result.err
        assert all(line.isprintable() for line in result.err.splitlines())


def test_rejected_write_stops_import_with_server_error(store):
    store.next = [error_response(110, "Not allowed", cause="/p/a")]
    result = run_import(store, "import - --jobs 1")
    assert result.status == 4
    assert "line 2: /p/a: Not allowed: /p/a (code 110)\n" in result.err


def test_unreachable_cluster_stops_the_import(store):
    store.next = [EndpointFailed("http://m1:2379", "connection refused")]
    result = run_import(store, "import - --jobs 1")
    assert result.status == 4
    assert "http://m1:2379: connection refused\n" in result.err
    assert "stopped after line 1;" in result.err


def test_ctrl_c_during_import_is_reraised(store):
    store.next = [KeyboardInterrupt()]
    with pytest.raises(KeyboardInterrupt):
        run_import(store, "import - --jobs 1")


def test_importing_an_empty_export_succeeds_and_writes_nothing(store):
    result = run_import(store, text=export_file())
    assert (result.status, result.out) == (0, "nothing imported; 0 in the file\n")


def test_import_reads_from_a_pipe(store):
    reading, writing = os.pipe()
    try:
        os.write(writing, export_file(v2_record("/p/a", b"1")))
        os.close(writing)
        result = run_import(store, f"import /dev/fd/{reading}")
    finally:
        os.close(reading)
    assert result.out == "1 created; 1 in the file\n"


def test_invalid_file_imports_nothing(store):
    result = run_import(store, text=export_file(*RECORDS, count=9))
    assert result.status == 1
    assert result.err == (
        "-: the end marker counts 9 keys, but the file has 5\nkvctl: nothing was "
        "imported\n"
    )
    assert store.sent == []


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("import", "argument"),
        ("import a b", "argument"),
        ("import - --jobs 0", "1<=x<=256"),
        ("import - --jobs 257", "1<=x<=256"),
        (
            "import - --skip --overwrite",
            "import: --overwrite and --skip are mutually exclusive",
        ),
        ("import /none/such", "import: /none/such: no such file or directory"),
        (
            "import - --prefix /a//b",
            "--prefix /a//b must not have an empty, . or .. path component",
        ),
    ],
)
def test_invalid_import_arguments_send_no_request(line, message):
    result = run(line, stdin=export_file(*RECORDS))
    assert (result.status, result.out) == (1, "")
    assert message in result.err
    assert result.sent == []
