"""Tests for the effects and messages of ``kvctl import``."""

import json
import os
import tempfile

import pytest
from twisted.internet.defer import Deferred, fail

from kvd.cli.kvctl.commands.import_.importer import NOTES_MAX
from kvd.cli.kvctl.transfer import file_transfer
from kvd.cli.kvctl.transfer.records import Record, Revisions
from kvd.client import RequestRejected
from kvd.client.v2 import Client
from kvd.client.v3 import Client as V3Client
from kvd.client.v3 import prefix
from tests.unit.cli.kvctl.fake_transport import make_context
from tests.unit.cli.kvctl.transfer.files import (
    export_file,
    store_old_bytes,
    v2_record,
)

RECORDS = (
    v2_record("/p/a", b"1"),
    v2_record("/p/b", "é".encode()),
    v2_record("/p/c", ttl=50),
    v2_record("/p/c/d", b"2"),
    v2_record("/p/e", "\ufffd".encode(), lossy=True),
)
FILE = export_file(*RECORDS)
POLICIES = {"": "in conflict", "--skip": "skipped", "--overwrite": "replaced"}
# Written by kvctl 2.0.0.
V2_FILE_OF_2_0 = b"""\
{"format":"kvd-export","version":1,"prefix":"/","index":7,"consistency":"index"}
{"key":"/a","value":"1","created":4}
{"key":"/d","dir":true,"ttl":499,"created":5}
{"key":"/d/x","value":"2","created":6}
{"key":"/empty","dir":true,"created":7}
{"end":4}
"""
V3_FILE_OF_2_0 = b"""\
{"format":"kvd-export","version":2,"prefix":"","index":3,"consistency":"index"}
{"key":"a","value":"1","lease":"3d853a307503c1e3","ttl":498,"created":2}
{"key64":"Yv8=","value64":"/g==","created":3}
{"end":2}
"""


def outcome(transfers, record, flags=""):
    """Import one record, and return what the summary says about it."""
    result = transfers.run(f"import - {flags}", export_file(record, prefix="/"))
    return result.out.partition(";")[0].removeprefix("1 ").removeprefix("would be ")


def v3_keys(transfers):
    return transfers.result_of(transfers.v3.range(prefix(""))).kvs


def test_files_of_2_0_are_imported(transfers):
    assert transfers.run("import -", V2_FILE_OF_2_0).status == 0
    assert transfers.tree() == {
        "/a": ("1", False),
        "/d": (None, True),
        "/d/x": ("2", False),
        "/empty": (None, False),
    }
    assert transfers.run("--api 3 import -", V3_FILE_OF_2_0).status == 0
    assert [(kv.key, kv.value, bool(kv.lease)) for kv in v3_keys(transfers)] == [
        (b"a", b"1", True),
        (b"b\xff", b"\xfe", False),
    ]


def test_lossy_records_are_left_out(transfers):
    result = transfers.run("import -", FILE)
    assert (result.status, result.out) == (1, "4 created, 1 left out; 5 in the file\n")
    assert result.err == "kvctl: line 6: /p/e: left out\n"
    assert transfers.node("/p/e") is None
    assert transfers.node("/p/c").ttl


@pytest.mark.parametrize(("given", "top"), [("other", "/other"), ("/", "")])
def test_lossy_and_prefix_flags_write_all_keys_under_the_prefix(transfers, given, top):
    result = transfers.run(f"import - --lossy --prefix {given}", FILE)
    assert result[:3] == (0, "5 created; 5 in the file\n", "")
    names = ("a", "b", "c", "c/d", "e")
    assert transfers.tree().keys() - {top} == {f"{top}/{name}" for name in names}


def test_v3_prefix_that_would_run_into_the_names_is_rejected(transfers):
    file = export_file(v2_record("/p/a", b"1"), prefix="/p/", api="3")
    assert (
        transfers.run("--api 3 import - --prefix /q", file).hint == "pass --prefix /q/"
    )
    assert transfers.run("--api 3 import - --prefix q:", file).status == 0
    assert transfers.v3_values() == {b"q:a": b"1"}


def import_under(transfers, api, exported, keys, target):
    records = [v2_record(key, b"1") for key in keys]
    file = export_file(*records, prefix=exported, api=api)
    return transfers.run(f"--api {api} import - --prefix {target}", file)


@pytest.mark.parametrize(
    ("exported", "key"),
    [("/p", "/p/a"), ("/p", "/p-dev/a"), ("", "/a"), ("p:", "p:/a")],
)
def test_v3_prefix_that_would_double_a_slash_is_rejected(transfers, exported, key):
    result = import_under(transfers, "3", exported, [key], "/q/")
    assert (result.status, transfers.sent) == (1, [])
    assert result.hint == f"export again, with --prefix {exported}/"


@pytest.mark.parametrize(
    ("api", "exported", "target"),
    [("3", "/", "/web/"), ("3", "", "/web"), ("2", "/", "/web"), ("2", "/", "/web/a")],
)
def test_prefix_that_is_a_part_of_the_export_is_rejected(
    transfers, api, exported, target
):
    result = import_under(transfers, api, exported, ["/db/password", "/web/a"], target)
    assert (result.status, transfers.sent) == (1, [])
    assert result.hint == f"export again, with --prefix {target}"


@pytest.mark.parametrize(
    ("api", "exported", "key", "target", "expected"),
    [
        ("3", "/p", "/p/a", "/q", "/q/a"),
        ("3", "/p/", "/p/a", "/p/", "/p/a"),
        ("3", "p:", "p:a", "/q/", "/q/a"),
        ("3", "", "a", "/q/", "/q/a"),
        ("3", "/", "/a", "/q/", "/q/a"),
        ("2", "/", "/qa", "/q", "/q/qa"),
    ],
)
def test_keys_can_move_to_a_new_prefix(transfers, api, exported, key, target, expected):
    assert import_under(transfers, api, exported, [key], target).status == 0
    assert transfers.node(expected) or expected.encode() in transfers.v3_values()


@pytest.mark.parametrize(
    "dump",
    [
        b'{"header":{"revision":2},"kvs":[{"key":"YQ==","value":"MQ=="}]}\n',
        b'[\n\t{\n\t\t"key": "a",\n\t\t"value": "MQ=="\n\t}\n]\n',
        b"\n/a\n1\n",
        b"\x1f\x8b\x08\x08\xff\n",
        bytes(8) + b"\x04\0\0\0\0\0\0\0\xed\xda\x0c\xed",
    ],
    ids=["etcdctl json", "consul", "etcdctl", "gzip", "etcd snapshot"],
)
def test_dump_of_another_tool_is_not_called_truncated(transfers, dump):
    result = transfers.run("--api 3 import -", dump)
    assert result.err.startswith("nothing was imported, because - is not an export\n")
    assert "truncated" not in result.err
    assert "kvd restore" in result.hint


@pytest.mark.parametrize("size", [1, 100_000])
def test_full_temporary_directory_is_named(transfers, monkeypatch, size):
    def open_full_file(mode, **options):
        return open("/dev/full", mode, **options)

    monkeypatch.setattr(tempfile, "tempdir", "/scratch")
    monkeypatch.setattr(tempfile, "TemporaryFile", open_full_file)
    result = transfers.run("import -", export_file(v2_record("/p/a", b"x" * size)))
    assert result.err == "cannot copy the input to /scratch: no space left on device\n"
    assert "TMPDIR" in result.hint


@pytest.mark.slow
def test_rejected_write_must_be_corrected_before_the_import_resumes(transfers):
    file = export_file(v2_record("/p/a", bytes(1_600_000)), api="3")
    result = transfers.run("--api 3 import -", file)
    assert "correct the error and run the command again" in result.err


def test_dry_run_reports_outcomes_without_writing(transfers):
    transfers.put("/p/a", "other")
    result = transfers.run("import - --dry-run", FILE)
    assert result.status == 1
    assert result.out == (
        "3 would be created, 1 would be in conflict, 1 would be left out; "
        "5 in the file\n"
    )
    assert {request.method for request in transfers.sent} == {"GET"}


def test_only_the_first_conflicts_are_listed(transfers):
    transfers.put("/p", "not a directory")
    records = [v2_record(f"/p/{number}", b"") for number in range(NOTES_MAX + 5)]
    result = transfers.run("import - --dry-run", export_file(*records))
    assert result.out.startswith(f"{NOTES_MAX + 5} would be in conflict")
    assert result.err.count("in conflict") == NOTES_MAX


@pytest.mark.parametrize("flags", POLICIES)
def test_second_import_leaves_everything_unchanged(transfers, flags):
    odd = ("/p/a?b", "/p/a#b", "/p/a%41", "/p/ä/ö", "/p/a+b&c=d")
    file = export_file(
        *RECORDS,
        *(v2_record(key, b"&=+%") for key in odd),
        v2_record("/p/empty"),
        v2_record("/p/short", b"", ttl=50),
        v2_record("/p/\ufffd", b""),
    )
    assert transfers.run(f"import - --lossy {flags}", file).out.startswith("13 created")
    before = transfers.tree()
    assert {before[key] for key in odd} == {("&=+%", False)}
    assert transfers.run(f"import - --lossy {flags}", file).out.startswith("13 unch")
    assert transfers.tree() == before


@pytest.mark.parametrize("flags", POLICIES)
def test_conflict_policy_decides_the_outcome_for_an_existing_key(transfers, flags):
    cases = [
        ((b"2", None), v2_record("/0", b"1")),
        ((b"1", 50), v2_record("/1", b"1")),
        ((b"1", None), v2_record("/2", b"1", ttl=50)),
        ((b"1", None), v2_record("/3")),
        ((None, 50), v2_record("/4")),
        ((None, None), v2_record("/5", ttl=50)),
    ]
    for number, (existing, record) in enumerate(cases):
        transfers.put(f"/{number}", *existing)
        before = transfers.tree()
        assert outcome(transfers, record, f"{flags} --dry-run") == POLICIES[flags]
        assert transfers.tree() == before
        assert outcome(transfers, record, flags) == POLICIES[flags]
        if flags == "--overwrite":
            before[f"/{number}"] = record.value.decode() or None, bool(record.ttl)
        assert transfers.tree() == before


def test_values_that_differ_only_in_invalid_utf8_are_in_conflict(transfers):
    record = v2_record("/a", "\ufffd".encode())
    store_old_bytes(transfers.member, b"/a", b"\xff")
    assert outcome(transfers, record) == "in conflict"
    transfers.put("/a", "\ufffd")
    assert outcome(transfers, record) == "unchanged"


def test_v2_value_that_is_not_utf8_is_rejected_before_any_write(transfers):
    file = export_file(v2_record("/p/a", b"1"), v2_record("/p/b", b"\xff"))
    assert "line 3: a v2 value must be UTF-8" in transfers.run("import -", file).err
    assert not transfers.sent


def test_overwrite_never_deletes_the_contents_of_a_directory(transfers):
    transfers.put("/a/b", "1")
    assert outcome(transfers, v2_record("/a", b"1"), "--overwrite") == "in conflict"
    assert outcome(transfers, v2_record("/a", ttl=50), "--overwrite") == "replaced"
    assert transfers.tree() == {"/a": (None, True), "/a/b": ("1", False)}


@pytest.mark.parametrize("dry", ["", "--dry-run"])
def test_key_whose_parent_is_not_a_directory_is_in_conflict(transfers, dry):
    transfers.put("/a", "1")
    found = [
        outcome(transfers, v2_record("/a/b", b""), f"{it} {dry}") for it in POLICIES
    ]
    assert found == ["in conflict", "skipped", "in conflict"]


def test_create_is_repeated_if_the_existing_key_is_deleted_meanwhile(transfers):
    transfers.put("/a", "other")
    transfers.member.delay_next(1, method="GET")
    transfers.on_request = lambda it: it.method == "GET" and transfers.v2.delete("/a")
    assert outcome(transfers, v2_record("/a", b"1")) == "created"


def test_lost_response_is_retried(transfers):
    transfers.member.lose_next_response()
    assert outcome(transfers, v2_record("/a", b"1")) == "unchanged"


@pytest.mark.parametrize("api", ["2", "3"])
def test_overwrite_is_not_resent_after_a_lost_response(transfers, api):
    """A second attempt could undo what another client has written since the first."""
    transfers.put("/p/a", "old")
    transfers.put_v3({"/p/a": "old"})
    overwrite = 3 if api == "2" else 2  # It follows the attempt to create the key.
    transfers.on_request = lambda _: (
        len(transfers.sent) == overwrite and transfers.member.lose_next_response()
    )
    line = f"--api {api} import - --overwrite"
    file = export_file(v2_record("/p/a", b"new"), api=api)
    result = transfers.run(line, file)
    assert (result.status, len(transfers.sent)) == (4, overwrite)
    assert result.out == "nothing confirmed; 1 in the file\n"
    assert "run the command again to resume" in result.err
    assert transfers.run(line, file).out.startswith("1 unchanged")


def test_conflict_stops_the_import(transfers):
    transfers.put("/p/b", "other")
    result = transfers.run("import - --jobs 1", FILE)
    assert (result.status, result.hint) == (1, "use --overwrite or --skip")
    assert result.out == "1 created, 1 in conflict; 5 in the file\n"
    assert "add --overwrite or --skip to resume" in result.err
    assert "again" not in result.err
    assert result.err.endswith("line 3: /p/b already exists with different content\n")
    assert transfers.node("/p/c") is None


def test_control_characters_in_keys_are_escaped_in_messages(transfers):
    key = "/p/\x1b[31m"
    transfers.put(key, "other")
    for hostile in (v2_record(key, b"1"), v2_record(key, b"1", lossy=True)):
        result = transfers.run("import -", export_file(hostile))
        assert "/p/\\x1b[31m" in result.err
        assert all(line.isprintable() for line in result.err.splitlines())


def test_rejected_write_stops_the_import_and_names_its_line(transfers):
    file = export_file(Record(b"/p/a", b"x" * 1_600_000), api="3")
    result = transfers.run("--api 3 import -", file)
    assert result.status == 4
    assert result.err.endswith("line 2: /p/a: request is too large\n")


def test_import_gives_up_if_the_cluster_stays_unreachable(transfers):
    transfers.member.stop()
    result = transfers.run("import -", FILE)
    assert result.status == 4
    assert f"line 2: /p/a: {transfers.member.url}: " in result.err


@pytest.mark.parametrize(
    ("flags", "expected"), [("", "bdac"), ("--unordered --jobs 1", "abcd")]
)
def test_keys_are_created_in_their_original_order(transfers, flags, expected):
    created = {"a": 9, "b": 4, "c": 30, "d": 5}
    records = [
        v2_record(f"/p/{name}", b"1", revisions=Revisions(index))
        for name, index in created.items()
    ]
    transfers.member.delay_next(1)
    assert transfers.run(f"import - {flags}", export_file(*records)).status == 0
    nodes = sorted(transfers.node("/p").nodes, key=lambda node: node.created_index)
    assert "".join(node.name for node in nodes) == expected


def test_unordered_keys_are_written_concurrently_up_to_the_job_limit(transfers):
    records = [v2_record(f"/p/{name}", b"") for name in "abc"]
    transfers.member.delay_next(1)
    transfers.run("import - --jobs 2", export_file(*records))
    nodes = sorted(transfers.node("/p").nodes, key=lambda node: node.created_index)
    assert [node.name for node in nodes] == ["b", "a", "c"]


MANY = [Record(b"/p/%03d" % n, b"new", revisions=Revisions(n + 1)) for n in range(300)]


def import_unordered(transfers, records, flags=""):
    file = export_file(*records, api="3")
    return transfers.run(f"--api 3 import - --unordered {flags}", file)


def txn_sizes(transfers):
    bodies = (it.body for it in transfers.sent if it.target.endswith("/txn"))
    return [len(json.loads(body)["success"]) for body in bodies]


def test_unordered_v3_keys_are_created_in_few_transactions(transfers):
    result = import_unordered(transfers, MANY)
    assert result[:3] == (0, "300 created; 300 in the file\n", "")
    assert txn_sizes(transfers) == [128, 128, 44]
    assert transfers.v3_values() == {it.key: it.value for it in MANY}


def test_ordered_v3_keys_each_get_their_own_revision(transfers):
    assert (
        transfers.run("--api 3 import -", export_file(*MANY[:5], api="3")).status == 0
    )
    assert txn_sizes(transfers) == [1] * 5


@pytest.mark.parametrize(
    ("flags", "summary", "value"),
    [
        ("", "14 created, 1 unchanged, 1 in conflict", b"old"),
        ("--skip", "298 created, 1 unchanged, 1 skipped", b"old"),
        ("--overwrite", "298 created, 1 replaced, 1 unchanged", b"new"),
    ],
)
def test_existing_keys_in_a_batch_follow_the_policy(transfers, flags, summary, value):
    for key, existing in ((b"/p/003", b"old"), (b"/p/004", b"new")):
        transfers.result_of(transfers.v3.put(key, existing))
    result = import_unordered(transfers, MANY, flags)
    assert result.out == f"{summary}; 300 in the file\n"
    assert ("line 5: /p/003 already exists" in result.err) == (not flags)
    assert transfers.v3_values()[b"/p/003"] == value


def test_leased_lossy_and_large_records_stay_out_of_batches(transfers):
    records = [
        *MANY[:3],
        Record(b"/p/leased", b"", lease=42, ttl=50),
        Record(b"/p/lossy", b"", lossy=True),
        *(Record(b"/p/large%d" % n, b"x" * 300_000) for n in range(2)),
    ]
    result = import_unordered(transfers, records)
    assert result.out == "6 created, 1 left out; 7 in the file\n"
    assert txn_sizes(transfers) == [3, 1, 1, 1]
    assert [kv.key for kv in v3_keys(transfers) if kv.lease] == [b"/p/leased"]


def test_batches_shrink_to_what_the_cluster_accepts(transfers, monkeypatch):
    txn = V3Client.txn

    def limited_txn(client, *, then, **others):
        if len(then) > 40:
            return fail(RequestRejected(400, "too many operations in txn request"))
        return txn(client, then=then, **others)

    monkeypatch.setattr(V3Client, "txn", limited_txn)
    assert import_unordered(transfers, MANY).out == "300 created; 300 in the file\n"
    assert txn_sizes(transfers) == [1] * 256 + [32, 12]


@pytest.mark.slow
def test_unordered_import_names_the_line_at_which_the_cluster_was_lost(transfers):
    transfers.member.stop()
    result = import_unordered(transfers, MANY)
    assert result.status == 4
    assert f"line 2: /p/000: {transfers.member.url}: " in result.err


def interrupt_import(transfers, monkeypatch, batches, flags=""):
    """Press Ctrl-C while the response to a batch is on its way; return the output."""
    txn, applied = V3Client.txn, []

    def withhold_last_response(client, **arguments):
        def on_applied(response):
            applied.append(response)
            return Deferred() if len(applied) == batches else response

        return txn(client, **arguments).addCallback(on_applied)

    def run_until_ctrl_c(coroutine):
        Deferred.fromCoroutine(coroutine)
        transfers.member.advance(1)
        raise KeyboardInterrupt

    monkeypatch.setattr(V3Client, "txn", withhold_last_response)
    monkeypatch.setattr(file_transfer, "run_coroutine", run_until_ctrl_c)
    file = export_file(*MANY, api="3")
    context = make_context(f"--api 3 import - --unordered {flags}", stdin=file)
    with pytest.raises(KeyboardInterrupt):
        context.handler(context)
    assert len(transfers.v3_values()) == 128 * batches
    return context.streams.out.getvalue()


@pytest.mark.parametrize(
    ("batches", "summary"), [(1, "nothing confirmed"), (2, "at least 128 created")]
)
def test_summary_after_ctrl_c_allows_for_the_batch_in_flight(
    transfers, monkeypatch, batches, summary
):
    printed = interrupt_import(transfers, monkeypatch, batches)
    assert printed == f"{summary}; 300 in the file\n"


def test_json_summary_says_whether_its_counts_are_exact(transfers, monkeypatch):
    assert json.loads(import_unordered(transfers, [], "-w json").out)["exact"]
    found = json.loads(interrupt_import(transfers, monkeypatch, 2, "-w json"))
    assert (found["created"], found["exact"]) == (128, False)


def test_directory_with_a_ttl_is_written_before_its_contents(transfers):
    transfers.member.delay_next(1)
    assert transfers.run("import -", export_file(*RECORDS[2:4])).status == 0
    assert transfers.node("/p/c").ttl


def test_keys_share_one_new_lease_also_after_resuming(transfers):
    records = [Record(key, b"", lease=42, ttl=50) for key in (b"/p/a", b"/p/b")]
    for count in (1, 2):
        file = export_file(*records[:count], api="3")
        assert transfers.run("--api 3 import -", file).status == 0
    one, two = v3_keys(transfers)
    assert one.lease == two.lease not in {0, 42}


def test_lease_that_expires_during_the_import_is_granted_again(transfers):
    transfers.on_request = lambda request: (
        len(transfers.sent) == 2 and transfers.member.delay_next(4)
    )
    file = export_file(Record(b"/p/a", b"", lease=42, ttl=2), api="3")
    assert transfers.run("--api 3 import -", file).out.startswith("1 created")
    assert sum(it.target.endswith("grant") for it in transfers.sent) == 2


def test_empty_export_is_imported(transfers):
    result = transfers.run("import -", export_file())
    assert (result.status, result.out) == (0, "nothing imported; 0 in the file\n")


def test_import_reads_from_a_pipe(transfers):
    reading, writing = os.pipe()
    try:
        os.write(writing, export_file(v2_record("/p/a", b"1")))
        os.close(writing)
        result = transfers.run(f"import /dev/fd/{reading}")
    finally:
        os.close(reading)
    assert result.out == "1 created; 1 in the file\n"


@pytest.mark.parametrize(
    ("line", "file", "message"),
    [
        ("import -", export_file(*RECORDS, count=9), "the end marker counts 9 keys"),
        ("import -", V3_FILE_OF_2_0, "kvctl --api 3 import"),
        ("--api 3 import -", FILE, "kvctl --api 2 import"),
        ("import - --skip --overwrite", FILE, "are mutually exclusive"),
        ("import /none/such", FILE, "cannot read /none/such: no such file"),
        ("import - --prefix /a//b", FILE, "must not have an empty, . or .. path"),
    ],
)
def test_invalid_file_or_flag_sends_no_request(transfers, line, file, message):
    result = transfers.run(line, file)
    assert (result.status, result.out, transfers.sent) == (1, "", [])
    assert message in result.err


@pytest.mark.parametrize("jobs", ["0", "257"])
def test_number_of_jobs_is_limited(kvctl, jobs):
    assert "1<=x<=256" in kvctl("import", "-", "--jobs", jobs).err


QUEUED = f"/p/{500:020}"
QUEUE_FILE = export_file(v2_record(QUEUED, b"old")).replace(
    b'"index":3', b'"index":500'
)


def test_new_in_order_keys_sort_after_imported_ones(transfers):
    assert transfers.run("import -", QUEUE_FILE).status == 0
    assert (
        transfers.result_of(transfers.v2.create_in_order("/p", "new")).node.key > QUEUED
    )
    assert transfers.node("/_kvctl-import") is None


def test_in_order_keys_are_rejected_if_the_index_cannot_be_raised(
    transfers, monkeypatch
):
    missing = RequestRejected(404, "404 page not found")
    monkeypatch.setattr(Client, "import_node", lambda *_, **__: fail(missing))
    assert "--unordered" in transfers.run("import -", QUEUE_FILE).hint
    assert not transfers.tree()
    # Neither a name that the cluster's index has reached nor an arbitrary number
    # needs a higher index.
    transfers.put("/other", "1")
    file = export_file(*(v2_record(f"/p/{number:020}", b"") for number in (1, 10**18)))
    assert transfers.run("import -", file).status == 0
    assert transfers.run("import - --unordered", QUEUE_FILE).status == 0
