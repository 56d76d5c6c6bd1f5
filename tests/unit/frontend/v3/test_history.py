"""The History service: its responses, its memory and its permission checks."""

import pytest

from kvd.frontend.v3.calls import CHUNK_BYTES, SHARED_BYTES, Caller, join_chunks
from kvd.frontend.v3.coroutine_calls import coroutine_rpcs
from kvd.frontend.v3.history import FOREIGN_CURSOR, NEGATIVE_LIMIT, HistoryService
from kvd.frontend.v3.pinned_reads import CHECK_SECONDS
from kvd.store.mvcc import rpc_errors
from kvd.store.mvcc.change_list import LISTED_CHANGE_BYTES, PAGE_CHANGES_MAX
from kvd.store.mvcc.rpc_errors import RequestRejected
from kvd.store.protobuf import messages as pb
from tests.support.client_port import NOW_NS
from tests.unit.features.audit.v3_helpers import AuditedPort, base64, put
from tests.unit.frontend.v3.harness import ServiceHarness

PATH = "/kvdpb.History/ListChanges"
ALL_KEYS = {"key": b"\0", "range_end": b"\0"}
NOW_MS = NOW_NS // 10**6


class HistoryHarness(ServiceHarness):
    """Calls the History service. ``rejection`` is the result of permission checks."""

    def __init__(self, **options):
        super().__init__(**options)
        self.rejection = None
        service = HistoryService(self.context, self._authorize)
        self.rpcs = coroutine_rpcs("kvdpb.History", service)

    def _authorize(self, _caller, _request):
        if self.rejection is not None:
            raise RequestRejected(self.rejection)

    def apply(self, **request):
        body = pb.Request(**request).SerializeToString()
        return self.v3.apply(index=1, time_ns=NOW_NS, body=body)

    def put(self, key, value=b""):
        return self.apply(put={"key": key, "value": value})

    def list(self, limit=1000, **fields):
        return self.call("ListChanges", pb.ListChangesRequest(limit=limit, **fields))

    def unsent_response(self, **fields):
        """Return an encoded response, of which the client has read nothing yet."""
        request = pb.ListChangesRequest(limit=1000, serializable=True, **fields)
        responses = []
        self.rpcs[PATH].invoke(Caller(), request).addBoth(responses.append)
        self.clock.advance(0)
        return responses.pop()


@pytest.fixture
def harness():
    return HistoryHarness()


@pytest.mark.parametrize("size", [1, 100_000])
@pytest.mark.parametrize("keys_only", [False, True])
def test_response_has_the_records_and_stamps_of_the_changes(harness, size, keys_only):
    value = bytes(size)
    harness.put(b"a", value)
    harness.apply(delete_range={"key": b"a"})
    page = harness.list(key=b"a", prev_kv=True, keys_only=keys_only)
    record = pb.KeyValue(key=b"a", create_revision=2, mod_revision=2, version=1)
    record.value = b"" if keys_only else value
    assert list(page.changes) == [
        pb.Change(key=b"a", revision=3, prev_kv=record, time_ms=NOW_MS),
        pb.Change(key=b"a", revision=2, kv=record, time_ms=NOW_MS),
    ]
    assert (page.header.revision, page.min_revision, page.max_revision) == (3, 1, 3)


def test_change_without_a_stamp_has_no_time(harness):
    harness.v3.set_feature_level(9)
    harness.put(b"a")
    (change,) = harness.list(key=b"a").changes
    assert not change.HasField("time_ms")


def test_response_has_the_cursor_and_the_compacted_revision(harness):
    harness.put(b"a")
    harness.apply(compaction={"revision": 2})
    harness.apply(
        txn={"success": [{"request_put": {"key": it}} for it in (b"b", b"c")]}
    )
    page = harness.list(**ALL_KEYS, limit=1)
    assert (page.compact_revision, page.next_revision, page.next_skip) == (2, 3, -1)


@pytest.mark.parametrize(
    ("fields", "rejection"),
    [
        ({}, rpc_errors.EMPTY_KEY),
        ({"key": b"a", "limit": -1}, NEGATIVE_LIMIT),
        ({"key": b"a", "skip": 1}, FOREIGN_CURSOR),
        ({"key": b"a", "max_revision": 2}, rpc_errors.FUTURE_REV),
    ],
)
def test_invalid_request_is_rejected(harness, fields, rejection):
    assert harness.list(**fields) == rejection


def test_stamp_that_is_ahead_of_the_members_clock_is_not_trusted(harness):
    now_ms = harness.context.wall_time_ns() // 10**6
    body = pb.Request(put={"key": b"a"}).SerializeToString()
    harness.v3.apply(index=1, time_ns=(now_ms + 600_000) * 10**6, body=body)
    assert harness.list(key=b"a", until_ms=now_ms) == rpc_errors.unclear_time(1, 2)


def test_revision_without_a_stamp_is_current_at_the_time_of_the_call(harness):
    harness.v3.set_feature_level(9)
    harness.put(b"a")
    now_ms = harness.context.wall_time_ns() // 10**6
    assert harness.list(key=b"a", until_ms=now_ms).max_revision == 2
    assert harness.list(key=b"a", until_ms=now_ms - 1) == rpc_errors.UNKNOWN_TIME


def test_error_of_a_rejected_listing_pins_no_history(harness):
    request = pb.ListChangesRequest(key=b"a", max_revision=99)
    # A Failure keeps its traceback in a cycle, until Python's next collection.
    with pytest.raises(RequestRejected) as rejected:
        next(harness.v3.reader.list_changes(request, NOW_MS))
    assert not harness.v3.reader.store.is_pinned
    assert rejected.tb is not None


def test_only_a_serializable_listing_is_served_without_a_quorum(harness):
    harness.put(b"a")
    request = pb.ListChangesRequest(key=b"a", limit=1)
    assert harness.start("ListChanges", request) == []
    assert len(harness.member.reads) == 1
    request.serializable = True
    (page,) = harness.start("ListChanges", request)
    assert len(page.changes) == 1


def test_permission_is_checked_again_after_waiting_for_the_quorum(harness):
    outcome = harness.start("ListChanges", pb.ListChangesRequest(key=b"a"))
    harness.rejection = rpc_errors.PERMISSION_DENIED
    harness.member.iterate()
    assert outcome == [rpc_errors.PERMISSION_DENIED]


# -- Memory ----------------------------------------------------------------------------


def test_page_is_charged_to_its_client_until_it_is_sent(harness):
    for _ in range(PAGE_CHANGES_MAX):
        harness.put(b"a")
    with harness.client("10.0.0.7"):
        flow = harness.scheduler.current_flow
        before = flow.reserved_bytes
        response = harness.unsent_response(key=b"a")
    assert flow.reserved_bytes - before == PAGE_CHANGES_MAX * LISTED_CHANGE_BYTES
    assert len(join_chunks(response)) == response.size
    harness.clock.advance(0)
    assert flow.reserved_bytes == before


def test_large_values_are_shared_with_the_store(harness):
    records = []
    for value in (b"1", b"2"):
        harness.put(b"a", value * (1 << 20))
        records.append(harness.v3.reader.store.live.get(b"a"))
    response = harness.unsent_response(key=b"a", prev_kv=True)
    large = [id(chunk) for chunk in response.chunks if len(chunk) >= SHARED_BYTES]
    assert large == [id(record) for record in reversed(records)]
    assert response.held_bytes <= 2 * CHUNK_BYTES


@pytest.mark.parametrize(("keys_only", "copies"), [(False, 1), (True, 3)])
def test_copies_of_a_large_key_are_charged(harness, keys_only, copies):
    key = bytes(1 << 20)
    harness.put(key, b"1")
    harness.put(key, b"2")
    response = harness.unsent_response(**ALL_KEYS, prev_kv=True, keys_only=keys_only)
    assert response.held_bytes // len(key) == copies


def test_listing_that_keeps_writes_waiting_for_space_is_aborted(harness):
    for _ in range(PAGE_CHANGES_MAX):
        harness.put(b"a")
    request = pb.ListChangesRequest(key=b"a", limit=1000, serializable=True)
    outcome = harness.start("ListChanges", request)
    for call in harness.clock.getDelayedCalls():
        if call.getTime() == 0:  # the listing's next time slice, on a busy member
            call.delay(1)
    harness.apply(compaction={"revision": harness.v3.revision})
    harness.v3.watchers.needs_space = True
    harness.clock.advance(CHECK_SECONDS)
    assert outcome == [rpc_errors.COMPACTED]


# -- Through the gateway and all checks ------------------------------------------------


@pytest.fixture
def member(tmp_path):
    """A member on which root has written, and ann may read /app/ and write all keys."""
    member = AuditedPort(tmp_path)
    member.fetch("auth/role/add", {"name": "ann"})
    for kind, key, end in (("READ", "/app/", "/app0"), ("WRITE", "/", "0")):
        permission = {"permType": kind, "key": base64(key), "range_end": base64(end)}
        member.fetch("auth/role/grant", {"name": "ann", "perm": permission})
    for user in ("root", "ann"):
        member.fetch("auth/user/add", {"name": user, "password": f"{user}'s"})
        member.fetch("auth/user/grant", {"user": user, "role": user})
    member.fetch("auth/enable", {})
    member.become("root")
    puts = [{"request_put": put(key)} for key in ("/app", "/app/a", "/app0")]
    member.fetch("kv/txn", {"success": puts})
    member.become("ann")
    member.lines.take()
    return member


def list_changes(member, key, range_end="", **fields):
    keys = {"key": base64(key), "range_end": base64(range_end)}
    return member.fetch("kvd/changes", {"limit": 10, "prev_kv": True} | keys | fields)


def test_user_sees_only_the_readable_keys_of_a_revision(member):
    (change,) = list_changes(member, "/app/", "/app0")["changes"]
    assert (change["key"], change["user"]) == (base64("/app/a"), "root")
    assert change["time_ms"] == str(NOW_MS)
    assert member.lines.take() == []


@pytest.mark.parametrize(
    "keys",
    [("/app",), ("/app0",), ("/app", "/app0"), ("/app/", "/app1"), ("/app/", "\0")],
)
@pytest.mark.parametrize(
    "fields", [{}, {"limit": 0}, {"serializable": True}, {"max_revision": 99}]
)
def test_range_beyond_the_grant_is_denied_and_audited(member, keys, fields):
    response = list_changes(member, *keys, **fields)
    assert response["message"] == rpc_errors.PERMISSION_DENIED.text
    (line,) = member.lines.take()
    assert (line["what"], line["user"], line["key"]) == (PATH[1:], "ann", keys[0])


def list_revision(member, revision, **fields):
    bounds = {"min_revision": revision, "max_revision": revision}
    return list_changes(member, "\0", "\0", **bounds | fields)


def write(member, *keys):
    puts = [{"request_put": put(key)} for key in keys]
    return int(member.fetch("kv/txn", {"success": puts})["header"]["revision"])


def test_user_may_list_a_whole_revision_that_they_wrote(member):
    changes = list_revision(member, write(member, "/app/b", "/app/c"))["changes"]
    assert [it["key"] for it in changes] == [base64("/app/b"), base64("/app/c")]


def test_every_other_listing_beyond_the_grant_gets_the_same_denial(member):
    readable, mixed = write(member, "/app/b"), write(member, "/app/b", "/secret")
    member.become("root")
    foreign = write(member, "/app/b")
    member.become("ann")
    responses = [
        list_revision(member, mixed),
        list_revision(member, foreign),
        list_revision(member, foreign + 1),
        list_revision(member, readable, min_revision=readable - 1),
        list_revision(member, 0),
    ]
    member.become("root")
    member.fetch("kv/compaction", {"revision": readable})
    member.become("ann")
    responses.append(list_revision(member, readable))
    assert responses == [list_changes(member, "\0", "\0")] * 6
    assert responses[0]["message"] == rpc_errors.PERMISSION_DENIED.text


def test_inverted_range_lists_nothing(member):
    assert "changes" not in list_changes(member, "/app/a", "/")


def test_anonymous_listing_is_denied(member):
    member.headers = ""
    assert list_changes(member, "/app/a")["message"] == rpc_errors.USER_EMPTY.text


def test_gateway_renders_small_and_large_changes_alike(member):
    values = ["x" * size for size in (1, 5000, 1, 50_000)]
    for value in values:
        member.fetch("kv/put", put("/app/b", value))
    changes = list_changes(member, "/app/b")["changes"][::-1]
    assert [it["kv"]["value"] for it in changes] == [*map(base64, values)]
    assert [it["prev_kv"] for it in changes[1:]] == [it["kv"] for it in changes[:-1]]
    assert {it["user"] for it in changes} == {"ann"}
