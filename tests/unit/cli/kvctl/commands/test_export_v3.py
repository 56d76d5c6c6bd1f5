"""Tests for the pages, leases and retries of ``kvctl export`` with v3 keys."""

import json

import pytest

from kvd.cli.kvctl.commands.export import v3 as export
from kvd.cli.kvctl.connection.transport import BlockingTransport
from kvd.cli.kvctl.errors import EndpointFailed, InvalidResponse
from kvd.client.v3 import Put
from tests.unit.cli.kvctl.conftest import run_kvctl

NAMES = [f"{number:03}" for number in range(120)]


class Exports:
    """
    Runs exports against a member.

    :ivar sent: the requests of the exports.
    :ivar on_request: called with each of these before it is sent.
    """

    def __init__(self, member, monkeypatch):
        self.member, self.v3 = member, member.v3_client()
        self.sent = []
        self.on_request = lambda _: None
        send = BlockingTransport.send

        def observe(transport, endpoint, request, deadline):
            self.sent.append(request)
            self.on_request(request)
            return send(transport, endpoint, request, deadline)

        monkeypatch.setattr(BlockingTransport, "send", observe)
        monkeypatch.setattr(export, "_RETRY_SECONDS", 0)

    def put(self, names, value="", lease=0):
        puts = [Put(name, value, lease=lease) for name in names]
        return self.member.result_of(self.v3.txn(then=puts)).revision

    def grant(self, lease, ttl):
        self.member.result_of(self.v3.call("lease/grant", {"ID": lease, "TTL": ttl}))

    def run(self, *flags, file="-"):
        return run_kvctl("--endpoints=m1", "export", str(file), *flags)


@pytest.fixture
def exports(member, monkeypatch):
    return Exports(member, monkeypatch)


def records(result):
    assert result.status == 0, result.err
    _, *found, end = map(json.loads, result.out.splitlines())
    assert end == {"end": len(found)}
    return found


def keys(result):
    return [record["key"] for record in records(result)]


def refuse():
    raise EndpointFailed("http://m1:2379", "connection refused", connection=True)


def test_export_reads_an_earlier_revision(exports):
    revision = exports.put(["/a/1"], "old")
    exports.put(["/a/1", "/a/2"], "new")
    result = exports.run(f"--rev={revision}")
    assert records(result) == [{"key": "/a/1", "value": "old", "created": revision}]
    assert f'"index":{revision},' in result.out
    assert "future" in exports.run("--rev=99").err


def test_pages_are_read_at_one_revision(exports):
    exports.put(NAMES)

    def delete_last_key(request):
        if request.body_bytes_max:  # This is the second page or a later one.
            exports.member.result_of(exports.v3.delete(NAMES[-1]))

    exports.on_request = delete_last_key
    assert keys(exports.run()) == NAMES
    assert keys(exports.run()) == NAMES[:-1]


def test_page_that_is_too_large_is_read_in_smaller_ones(exports):
    exports.put(NAMES[:20])

    def reject_large_page(request):
        if json.loads(request.body or "{}").get("limit", 0) > 4:
            raise InvalidResponse("the response is too large")

    exports.on_request = reject_large_page
    assert keys(exports.run()) == NAMES[:20]


@pytest.mark.parametrize(("leases_max", "queries"), [(2, 2), (1, 3)])
def test_lease_ttls_are_cached_up_to_a_limit(exports, monkeypatch, leases_max, queries):
    monkeypatch.setattr(export, "LEASES_MAX", leases_max)
    for lease, names in ((7, ["a", "b", "d"]), (8, ["c"])):
        exports.grant(lease, 50)
        exports.put(names, lease=lease)
    found = records(exports.run())
    assert [int(record["lease"]) for record in found if record["ttl"]] == [7, 7, 8, 7]
    assert sum("timetolive" in it.target for it in exports.sent) == queries


def test_key_whose_lease_expires_during_the_export_is_skipped(exports):
    exports.grant(7, 2)
    exports.put("a", lease=7)
    exports.on_request = lambda it: (
        "timetolive" in it.target and exports.member.advance(4)
    )
    assert keys(exports.run()) == []


def test_key_is_exported_in_the_last_second_of_its_lease(exports):
    exports.grant(7, 5)
    exports.put("a", lease=7)
    exports.member.advance(4.5)
    assert [record["ttl"] for record in records(exports.run())] == [0]


@pytest.mark.parametrize("lease", [-1, -(2**63), 2**63 - 1])
def test_export_with_any_lease_id_can_be_imported_and_applied(
    exports, transfers, lease
):
    exports.grant(lease, 50)
    exports.put(["/a/leased"], lease=lease)
    exports.put(["/a/plain"])
    file = exports.run("--prefix=/a/").out.encode()
    assert transfers.run("--api 3 apply - /b/", file).out == "+ /b/plain\n"
    assert transfers.run("--api 3 import -", file).out.startswith("2 created")
    assert transfers.result_of(transfers.v3.range("/a/leased"))[0].lease


def test_prefix_in_place_of_the_file_is_rejected(exports, tmp_path):
    result = exports.run(file=f"{tmp_path}/app/")
    assert (result.status, "--prefix" in result.err) == (128, True)
    assert not any(tmp_path.iterdir())


def test_marker_of_a_migration_is_not_exported(exports):
    exports.put(["kvctl-move", "z"])
    assert keys(exports.run()) == ["z"]


def test_export_continues_after_an_outage(exports):
    exports.put(NAMES)
    exports.on_request = lambda _: 6 <= len(exports.sent) <= 9 and refuse()
    result = exports.run("--total-timeout=1h")
    assert keys(result) == NAMES
    assert result.err.count("waiting for the cluster: http://m1:2379: connection") == 1


def test_lasting_outage_leaves_the_old_file_unchanged(exports, tmp_path, monkeypatch):
    monkeypatch.setattr(export, "_RETRY_SECONDS", 3600)  # No time is left for a retry.
    exports.put(NAMES)
    file = tmp_path / "x"
    file.write_text("old")
    exports.on_request = lambda _: len(exports.sent) >= 6 and refuse()
    result = exports.run(file=file)
    assert (result.status, "connection refused" in result.err) == (1, True)
    assert [it.read_text() for it in tmp_path.iterdir()] == ["old"]


def test_wrong_endpoint_is_not_retried(exports):
    exports.on_request = lambda _: refuse()
    assert (exports.run().status, len(exports.sent)) == (1, 1)
