"""Export files as editors and shells save them, and input that is far too large."""

import io
import json

import pytest

from kvd.cli.kvctl.transfer import import_file
from kvd.cli.kvctl.transfer.records import Record, Revisions
from tests.unit.cli.kvctl.fake_transport import make_context, run_command
from tests.unit.cli.kvctl.transfer.files import export_file

VALUES = {"/p/é".encode(): "späť\r\n\u2028😀".encode(), b"/p/z": b"1"}
TEXT = export_file(
    *(
        Record(key, value, revisions=Revisions(9 - number))
        for number, (key, value) in enumerate(VALUES.items())
    ),
    prefix="/p/",
    api="3",
).decode()
FORMS = {
    "clean": TEXT.encode(),
    "BOM": TEXT.encode("utf-8-sig"),
    "CRLF": TEXT.replace("\n", "\r\n").encode(),
    "CR": TEXT.replace("\n", "\r").encode(),
    "PowerShell": TEXT.replace("\n", "\r\n").encode("utf-16"),
    "UTF-16 without a BOM": TEXT.encode("utf-16-be"),
    "blank lines": ("\n" + TEXT.replace("\n", "\n \t\n")).encode(),
    "no final newline": TEXT.rstrip().encode(),
}


class Endless(io.RawIOBase):
    def __init__(self, pattern):
        self._pattern = pattern

    def readable(self):
        return True

    def readinto(self, buffer):
        buffer[:] = (self._pattern * len(buffer))[: len(buffer)]
        return len(buffer)


@pytest.mark.parametrize("command", ["import {}", "apply {} /p/"])
@pytest.mark.parametrize("is_piped", [False, True])
@pytest.mark.parametrize("form", FORMS)
def test_saved_export_has_the_same_keys(transfers, tmp_path, form, is_piped, command):
    (tmp_path / "keys").write_bytes(FORMS[form])
    line = command.format("-" if is_piped else tmp_path / "keys")
    result = transfers.run(f"--api 3 {line}", FORMS[form])
    assert (result.status, transfers.v3_values()) == (0, VALUES), result.err


@pytest.mark.parametrize(
    ("data", "message"),
    [
        (TEXT.encode("cp1252", "ignore"), "line 2: byte 0xe9 is not UTF-8; save"),
        (TEXT.encode("utf-16")[:-1], "the file is not valid utf-16"),
    ],
    ids=["Windows-1252", "truncated UTF-16"],
)
def test_export_in_another_encoding_is_rejected(transfers, data, message):
    result = transfers.run("--api 3 import -", data)
    assert (result.status, message in result.err) == (1, True), result.err
    assert transfers.v3_values() == {}


@pytest.mark.parametrize(
    ("pattern", "message"),
    [(b"x", "line 1: the line is longer"), (b"y\n", "not an export")],
)
def test_import_rejects_endless_input(monkeypatch, pattern, message):
    monkeypatch.setattr(import_file, "LINE_CHARACTERS_MAX", 100_000)
    context = make_context("import -")
    context.streams = context.streams._replace(stdin=Endless(pattern))
    assert message in run_command(context).err


def test_import_rejects_endless_blank_lines(transfers):
    limit = 1000
    spaced = FORMS["clean"].replace(b"\n", b"\n" * (1 + limit))
    assert transfers.run("--api 3 import -", spaced).status == 0
    result = transfers.run("--api 3 import -", spaced + b"\n" * limit)
    assert "consecutive blank lines" in result.err
    assert "the rest of the file was not checked" in result.err


def test_import_prints_its_counts_as_json(transfers):
    found = json.loads(transfers.run("--api 3 -w json import -", FORMS["clean"]).out)
    assert (found["created"], found["replaced"], found["records"]) == (2, 0, 2)
