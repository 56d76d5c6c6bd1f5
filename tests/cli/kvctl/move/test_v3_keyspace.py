"""Tests for exporting and importing v3 keys and their leases."""

from __future__ import annotations

import io
import json

import pytest

from kvd.cli.kvctl.errors import ClusterError, EndpointFailed, ErrorResponse
from kvd.cli.kvctl.gateway import BlockingGatewayClient
from kvd.cli.kvctl.move import keyspaces
from kvd.cli.kvctl.move.import_file import InvalidExportFile, validate_file
from kvd.cli.kvctl.move.record_writer import ImportOutcome, RecordWriter
from kvd.cli.kvctl.move.records import (
    EndMarker,
    Header,
    MalformedLine,
    Record,
    decode,
    encode,
)
from tests.cli.kvctl import fake_transport

HEADER = Header(prefix="/a", index=7, api="3")
RECORD = Record(b"/a\xff", b"\xff", ttl=5, lease=42)
CREATED = {"header": {"revision": "9"}, "succeeded": True, "responses": [{}]}


def error_response(message):
    return 400, {"code": 5, "message": f"etcdserver: {message}"}


def make_writer(*responses):
    """
    Return a writer that imports under ``/b``, and the list that records its requests.
    """
    context = fake_transport.make_context("import -", *responses)
    store = keyspaces.V3Keyspace(BlockingGatewayClient(context.cluster, None))
    return RecordWriter(
        lambda: store, HEADER, "/b", ImportOutcome.CONFLICT
    ), context.transport.sent


def test_import_grants_a_shared_lease_once_and_reuses_its_id_when_run_again():
    exists = error_response("lease already exists")
    first, requested = make_writer({}, CREATED, CREATED)
    assert [first.put(RECORD), first.put(RECORD)] == [ImportOutcome.CREATED] * 2
    assert [target for _, target, _ in requested] == [
        *("/v3/lease/grant", "/v3/kv/txn", "/v3/kv/txn")
    ]
    granted, written, _ = (json.loads(body) for _, _, body in requested)
    put = written["success"][0]["request_put"]
    assert put == {"key": "L2L/", "value": "/w==", "lease": granted["ID"]}
    assert granted["TTL"] == 5
    again, requested = make_writer(exists, CREATED)
    assert again.put(RECORD) is ImportOutcome.CREATED
    assert [json.loads(body) for _, _, body in requested] == [granted, written]


def test_lease_that_expires_during_import_is_granted_again():
    ended = error_response("requested lease not found")
    late, requested = make_writer({}, ended, {}, CREATED)
    assert late.put(RECORD) is ImportOutcome.CREATED
    assert len(requested) == 4


def test_export_caches_lease_ttls_up_to_a_limit(monkeypatch):
    leased = [
        {"key": "L2E=", "lease": item, "mod_revision": 1} for item in (7, 7, 8, 7)
    ]
    header = {"header": {"revision": "9"}}
    for leases_max, asked_for in ((2, [7, 8]), (1, [7, 8, 7])):
        monkeypatch.setattr(keyspaces, "LEASES_MAX", leases_max)
        responses = [{"TTL": "5"}, {"TTL": "-1"}, {"TTL": "4"}][: len(asked_for)]
        context = fake_transport.make_context(
            "export -", header | {"kvs": leased}, *responses
        )
        _, records = keyspaces.V3Keyspace(
            BlockingGatewayClient(context.cluster, None)
        ).export("/a")
        assert {item.lease for item in records} == {7}
        bodies = [json.loads(body) for _, _, body in context.transport.sent]
        assert [item["ID"] for item in bodies[1:]] == asked_for


def test_rejection_or_connection_failure_stops_v3_import():
    record = Record(b"/a/1", b"")
    with pytest.raises(ErrorResponse, match="no space"):
        make_writer(error_response("no space"))[0].put(record)
    with pytest.raises(ClusterError, match="refused"):
        make_writer(EndpointFailed("http://m1", "refused"))[0].put(record)


def test_v3_export_lines_round_trip_and_are_validated():
    for line in (HEADER, RECORD, Record(b"no slash//", b"")):
        assert decode(encode(line, "3"), "3") == line
    for fields in (
        '"dir":true',
        '"value":"","lease":"x"',
        '"value":"","ttl":5',
        '"value":"","lease":"2a"',
    ):
        with pytest.raises(MalformedLine):
            decode(f'{{"key":"a",{fields}}}'.encode(), "3")


def test_importing_a_v2_export_as_v3_or_the_reverse_suggests_the_right_api_flag():
    for header, api, other in (
        (HEADER, "2", "3"),
        (Header(prefix="/", index=1), "3", "2"),
    ):
        file = io.BytesIO(encode(header) + encode(EndMarker(0)))
        with pytest.raises(InvalidExportFile, match=f"kvctl --api {other} import"):
            validate_file(file, api)


def test_export_reads_all_pages_at_the_revision_of_the_first():
    pages = [
        {"header": {"revision": revision}, "kvs": [{"key": key}], "more": revision < 11}
        for revision, key in ((9, "YQ=="), (10, "Yg=="), (11, "Yw=="))
    ]
    context = fake_transport.make_context("export -", *pages)
    header, records = keyspaces.V3Keyspace(
        BlockingGatewayClient(context.cluster, None)
    ).export("")
    assert (header.index, [item.key for item in records]) == (9, [b"a", b"b", b"c"])
    later = [json.loads(body) for _, _, body in context.transport.sent[1:]]
    assert [(it["key"], it["revision"]) for it in later] == [("YQA=", 9), ("YgA=", 9)]
