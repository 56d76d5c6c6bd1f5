"""Tests for validating an export file before anything is imported."""

from io import StringIO

import pytest

from kvd.cli.kvctl.transfer import import_file
from kvd.cli.kvctl.transfer.import_file import (
    PROBLEMS_MAX,
    InvalidExportFile,
    read_records,
    validate_file,
)
from kvd.cli.kvctl.transfer.records import EndMarker, Header, Record, encode

HEADER = Header(prefix="/p", index=1)
A, B = Record(b"/p/a", b"1"), Record(b"/p/b", b"2")


def export_file(*lines):
    return StringIO(
        b"".join(
            line if isinstance(line, bytes) else encode(line) for line in lines
        ).decode()
    )


def problems(*lines):
    with pytest.raises(InvalidExportFile) as raised:
        validate_file(export_file(*lines))
    return list(raised.value.problems)


def test_validating_an_import_file_counts_its_records():
    file = export_file(HEADER, A, B, EndMarker(2))
    assert validate_file(file) == (HEADER, 2)
    file.seek(0)
    assert list(read_records(file)) == [(2, A), (3, B)]


def test_import_file_may_contain_the_key_that_equals_the_export_prefix():
    one = Record(b"/p", b"")
    assert validate_file(export_file(HEADER, one, EndMarker(1))) == (HEADER, 1)


def test_truncated_file_is_invalid():
    assert problems(HEADER, A) == [
        "the end marker is missing: the export did not finish, or the file is truncated"
    ]
    assert problems(HEADER, A, b'{"key":"/p/b","val') == [
        "line 3: expected one JSON object per line",
        (
            "the end marker is missing: the export did not finish, or the file is "
            "truncated"
        ),
    ]


def test_file_that_ends_inside_its_header_is_called_truncated():
    assert "truncated" in problems(encode(HEADER)[:30])[-1]


def test_wrong_record_count_is_invalid():
    assert problems(HEADER, A, EndMarker(2)) == [
        "the end marker counts 2 keys, but the file has 1"
    ]


def test_empty_file_is_invalid():
    assert problems() == ["the file is empty"]


def test_every_invalid_line_is_reported_with_its_number():
    bad = b'{"key":"x","value":""}\n'
    found = problems(
        HEADER, bad, A, HEADER, A, Record(b"/q/", b""), b"x\n", EndMarker(1), B
    )
    assert [item.partition(":")[0] for item in found] == [
        f"line {number}" for number in (2, 4, 5, 6, 7, 9)
    ]
    assert "duplicate key" in found[2]
    assert "outside the exported prefix /p" in found[3]
    assert "after the end marker" in found[5]


def test_missing_header_is_reported_once():
    found = problems(A, B, EndMarker(2))
    assert found == [
        "line 1: expected the header of an export, as kvctl export writes it"
    ]


def test_key_pa_is_rejected_as_outside_the_exported_directory_p():
    assert (
        "outside the exported prefix /p"
        in problems(HEADER, Record(b"/pa", b""), EndMarker(1))[0]
    )


def test_root_directory_record_is_rejected():
    everything = Header(prefix="/", index=1)
    assert (
        "the root" in problems(everything, b'{"key":"/","dir":true}\n', EndMarker(1))[0]
    )


def test_keys_that_look_equal_after_replacing_invalid_utf8_are_not_duplicates():
    same = Record("/p/\ufffd".encode(), b"", lossy=True)
    assert validate_file(export_file(HEADER, same, same, EndMarker(2))) == (HEADER, 2)


def test_number_of_reported_problems_is_limited():
    found = problems(HEADER, *[b"x\n"] * (PROBLEMS_MAX + 5))
    assert len(found) == PROBLEMS_MAX + 1
    assert found[-1] == "too many errors; the rest of the file was not checked"


def test_overlong_line_ends_the_validation(monkeypatch):
    monkeypatch.setattr(import_file, "LINE_CHARACTERS_MAX", 200)
    long = Record(b"/p/long", b"x" * 1000)
    assert problems(HEADER, long, b"x\n", EndMarker(1)) == [
        "line 2: the line is longer than 200 characters"
    ]


def test_import_file_that_changes_after_validation_is_detected():
    with pytest.raises(InvalidExportFile, match="line 2: expected one JSON object"):
        list(read_records(export_file(HEADER, b"x\n")))
