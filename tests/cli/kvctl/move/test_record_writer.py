"""Tests for importing one record, depending on what the cluster already has."""

from __future__ import annotations

import pytest

from kvd.cli.kvctl.errors import ErrorResponse, InvalidResponse, KeysApiError
from kvd.cli.kvctl.move.keyspaces import V2Keyspace
from kvd.cli.kvctl.move.record_writer import ImportOutcome, RecordWriter
from kvd.cli.kvctl.move.records import Header, encode_with_replacement
from tests.cli.kvctl.move.fake_store import (
    FakeStore,
    error_response,
    make_response,
    v2_record,
)

ALL = (ImportOutcome.CONFLICT, ImportOutcome.SKIPPED, ImportOutcome.REPLACED)
BYTES = b"\xff\xfe"


@pytest.fixture
def store():
    return FakeStore()


def make_writer(
    store, otherwise=ImportOutcome.CONFLICT, source="/", destination="/", **options
):
    header = Header(prefix=source, index=1)
    return RecordWriter(
        lambda: V2Keyspace(store.cluster()),
        header,
        destination,
        otherwise,
        **options,
    )


@pytest.mark.parametrize("otherwise", ALL)
@pytest.mark.parametrize(
    "record",
    [
        v2_record("/a", b"1"),
        v2_record("/a", BYTES),
        v2_record("/a", "\ufffd".encode()),
        v2_record("/a", b"", ttl=5),
        v2_record("/a"),
        v2_record("/a", ttl=5),
    ],
)
def test_writing_a_record_twice_is_idempotent(store, otherwise, record):
    put = make_writer(store, otherwise).put
    assert put(record) is ImportOutcome.CREATED
    before = dict(store.nodes)
    assert put(record) is ImportOutcome.UNCHANGED
    value = None if record.key == b"/a/" else record.value
    assert store.nodes == before == {"/a": (value, record.ttl is not None)}


@pytest.mark.parametrize(
    ("otherwise", "outcome"),
    [
        (ImportOutcome.CONFLICT, ImportOutcome.CONFLICT),
        (ImportOutcome.SKIPPED, ImportOutcome.SKIPPED),
        (ImportOutcome.REPLACED, ImportOutcome.REPLACED),
    ],
)
@pytest.mark.parametrize(
    ("existing", "record"),
    [
        ((b"2", False), v2_record("/a", b"1")),
        ((b"1", True), v2_record("/a", b"1")),
        ((b"1", False), v2_record("/a", b"1", ttl=5)),
        ((b"\xff\xff", False), v2_record("/a", BYTES)),
        ((b"1", False), v2_record("/a")),
        ((None, True), v2_record("/a")),
        ((None, False), v2_record("/a", ttl=5)),
    ],
)
def test_conflict_policy_decides_outcome_for_existing_key(
    store, otherwise, outcome, existing, record
):
    store.nodes["/a"] = existing
    assert (
        make_writer(store, otherwise, dry=True).put(record) is outcome
        or record.value == BYTES
    )
    assert store.nodes["/a"] == existing
    assert make_writer(store, otherwise).put(record) is outcome
    value = None if record.key == b"/a/" else record.value
    changed = (value, record.ttl is not None)
    assert store.nodes["/a"] == (
        changed if outcome is ImportOutcome.REPLACED else existing
    )


def test_directory_is_never_replaced_by_a_key(store):
    store.put("/a")
    put = make_writer(store, ImportOutcome.REPLACED).put
    assert put(v2_record("/a", b"1")) is ImportOutcome.CONFLICT
    assert store.nodes == {"/a": (None, False)}


@pytest.mark.parametrize("dry", [False, True])
def test_importing_a_key_whose_parent_is_not_a_directory_is_a_conflict(store, dry):
    store.put("/a", b"1")
    record = v2_record("/a/b", b"2")
    assert make_writer(store, dry=dry).put(record) is ImportOutcome.CONFLICT
    assert (
        make_writer(store, ImportOutcome.REPLACED, dry=dry).put(record)
        is ImportOutcome.CONFLICT
    )
    assert (
        make_writer(store, ImportOutcome.SKIPPED, dry=dry).put(record)
        is ImportOutcome.SKIPPED
    )
    assert store.nodes == {"/a": (b"1", False)}


def test_a_dry_run_writes_nothing(store):
    put = make_writer(store, ImportOutcome.REPLACED, dry=True).put
    assert put(v2_record("/a", b"1")) is ImportOutcome.CREATED
    assert put(v2_record("/d", ttl=5)) is ImportOutcome.CREATED
    assert store.nodes == {}
    assert {method for method, _, _ in store.sent} == {"GET"}


def test_record_with_replaced_invalid_utf8_is_skipped_without_the_lossy_flag(store):
    record = v2_record("/a", "\ufffd".encode(), lossy=True)
    assert make_writer(store).put(record) is ImportOutcome.LEFT_OUT
    assert store.sent == []
    assert make_writer(store, lossy=True).put(record) is ImportOutcome.CREATED


def test_records_can_be_written_under_another_prefix(store):
    put = make_writer(store, source="/p", destination="/other/place").put
    assert put(v2_record("/p/a b", b"1")) is ImportOutcome.CREATED
    assert store.nodes == {"/other/place/a b": (b"1", False)}
    up = make_writer(store, source="/p", destination="/").put
    assert up(v2_record("/p/a", b"1")) is ImportOutcome.CREATED
    assert "/a" in store.nodes


def test_url_special_characters_in_keys_are_preserved(store):
    for key in ("/a?b", "/a#b", "/a%41", "/ä/ö", "/a+b&c=d"):
        assert make_writer(store).put(v2_record(key, b"&=+%")) is ImportOutcome.CREATED
        assert store.nodes[key] == (b"&=+%", False)


def test_import_retries_the_create_if_the_existing_key_is_deleted_meanwhile(store):
    store.next = [
        error_response(105, "Key already exists"),
        error_response(100, "Key not found"),
    ]
    assert make_writer(store).put(v2_record("/a", b"1")) is ImportOutcome.CREATED
    assert store.nodes == {"/a": (b"1", False)}


@pytest.mark.parametrize(
    ("response", "words"),
    [
        (
            error_response(110, "Not allowed", cause="/a"),
            "^Not allowed: /a ",
        ),
        (make_response(413, b"too large"), "^413: too large"),
        (make_response(400, b"[]"), r"^400: \[\]"),
    ],
)
def test_rejected_write_raises_an_error_with_the_message_from_the_server(
    store, response, words
):
    store.next = [response]
    with pytest.raises((KeysApiError, ErrorResponse), match=words):
        make_writer(store).put(v2_record("/a", b"1"))


def test_empty_http_response_to_an_import_write_raises_invalid_response(store):
    store.next = [make_response(200, b"")]
    with pytest.raises(InvalidResponse, match="not from the v2 API"):
        make_writer(store).put(v2_record("/a", b"1"))


def test_overwrite_is_a_conflict_if_the_key_becomes_a_directory_meanwhile(store):
    store.put("/a", b"1")
    store.next = [error_response(105, ""), store.send("GET", "/v2/keys/a", b"")]
    store.nodes["/a"] = (None, False)
    put = make_writer(store, ImportOutcome.REPLACED).put
    assert put(v2_record("/a", b"2")) is ImportOutcome.CONFLICT


def test_invalid_utf8_is_replaced_byte_by_byte_as_the_v2_server_does():
    # Like Go, replace each byte of this truncated UTF-8 sequence separately.
    text = b"\xf0\x9f\x98".decode(errors="surrogateescape")
    assert encode_with_replacement(text) == ("\ufffd" * 3).encode()
    assert encode_with_replacement("ä") == "ä".encode()


def test_empty_key_with_a_replacement_character_in_its_name_imports_idempotently(
    store,
):
    record = v2_record("/\ufffd", b"")
    put = make_writer(store, lossy=True).put
    assert [put(record), put(record)] == [
        ImportOutcome.CREATED,
        ImportOutcome.UNCHANGED,
    ]
