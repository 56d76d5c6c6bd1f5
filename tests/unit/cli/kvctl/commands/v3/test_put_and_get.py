"""Tests for ``put --if-revision`` and ``get --raw``, against a member in memory."""

import json

import pytest

from kvd.cli.kvctl.streams import ERROR_HANDLER
from tests.unit.cli.kvctl.conftest import run_kvctl

pytestmark = pytest.mark.usefixtures("member")


def kvctl(line, **options):
    return run_kvctl("--endpoints", "m1", *line.split(), **options)


def put(key, value):
    return json.loads(kvctl(f"put {key} {value} -w json").out)["header"]["revision"]


def test_revision_zero_creates_a_key_but_does_not_overwrite_it():
    assert kvctl("put a 1 --if-revision 0") == (0, "OK\n", "")
    assert kvctl("put a 2 --if-revision 0").status == 75
    assert kvctl("get a --raw").out == "1"


@pytest.mark.parametrize(
    ("offset", "status", "value"),
    [(-1, 75, "1"), (0, 0, "2"), (1, 0, "2"), (2, 1, "1")],
)
def test_put_needs_a_revision_between_the_last_write_and_the_present(
    offset, status, value
):
    written = put("a", "1")
    put("other", "1")
    assert kvctl(f"put a 2 --if-revision {written + offset}").status == status
    assert kvctl("get a --raw").out == value


def test_put_does_not_bring_back_a_key_that_was_deleted_after_the_revision():
    written = put("a", "1")
    kvctl("del a")
    assert kvctl(f"put a 2 --if-revision {written}").status == 75
    assert kvctl("get a").out == ""


def test_condition_also_guards_a_restore_with_a_ttl():
    first, second = put("a", "1"), put("a", "2")
    restore = f"put a --ttl 60 --from-revision {first} --if-revision"
    assert kvctl(f"{restore} {first}").status == 75
    assert kvctl(f"{restore} {second}").status == 0
    (kv,) = json.loads(kvctl("get a -w json").out)["kvs"]
    assert (kv["value"], "lease" in kv) == ("MQ==", True)


@pytest.mark.parametrize("value", [bytes(range(256)), b"line\r\n\n", b"\xed\xa0\x80"])
def test_raw_value_has_exactly_the_stored_bytes(value):
    kvctl("put a", stdin=value)
    assert kvctl("get a --raw").out.encode("utf-8", ERROR_HANDLER) == value


def test_raw_read_tells_an_empty_value_from_a_missing_key():
    run_kvctl("--endpoints", "m1", "put", "a", "")
    assert kvctl("get a --raw") == (0, "", "")
    assert kvctl("get b --raw")[:2] == (1, "")


def test_raw_read_takes_a_past_revision():
    first, _ = put("a", "1"), put("a", "2")
    assert kvctl(f"get a --raw --rev {first}").out == "1"


@pytest.mark.parametrize(
    "words", ["b", "--prefix", "--from-key", "--keys-only", "-w json"]
)
def test_raw_read_rejects_anything_but_one_value(words):
    put("a", "1")
    assert kvctl(f"get a --raw {words}")[:2] == (128, "")
