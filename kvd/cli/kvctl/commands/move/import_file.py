"""Validates an export file in a first pass, and reads its records in a second."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import BinaryIO, Final

from kvd.base.gocompat.strings import printable
from kvd.cli.kvctl.commands.move.records import (
    LINE_BYTES_MAX,
    EndMarker,
    Header,
    MalformedLine,
    Record,
    decode,
)
from kvd.cli.kvctl.errors import CommandError

PROBLEMS_MAX: Final = 20


class InvalidExportFile(CommandError):
    """
    The file cannot be imported.

    :ivar problems: up to ``PROBLEMS_MAX`` error messages, with line numbers.
    """

    def __init__(self, problems: Sequence[str]) -> None:
        super().__init__("\n".join(map(printable, problems)))
        self.problems = tuple(problems)


def validate_file(file: BinaryIO, api: str = "2") -> tuple[Header, int]:
    """
    Validate the whole file and rewind it. Return its header and record count.

    :param api: the API version that the file must be for.
    :raises InvalidExportFile: with the errors of all lines.
    """
    start = file.tell()
    validator = _FileValidator(api)
    for number, data in _numbered_lines(file):
        try:
            validator.check_line(data)
        except MalformedLine as error:
            validator.problems.append(f"line {number}: {error}")
        if len(validator.problems) >= PROBLEMS_MAX:
            validator.problems.append(
                "too many errors; the rest of the file was not checked"
            )
            break
    else:
        validator.finish()
    if validator.problems or validator.header is None:
        raise InvalidExportFile(validator.problems)
    file.seek(start)
    return validator.header, validator.count


def read_records(file: BinaryIO, api: str = "2") -> Iterator[tuple[int, Record]]:
    """
    Yield the line number and record of each key in a validated file.

    :raises InvalidExportFile: if the file has changed since it was validated.
    """
    for number, data in _numbered_lines(file):
        record = _decode_record(number, data, api)
        if record is not None:
            yield number, record


def records_in_creation_order(file: BinaryIO, api: str) -> Iterator[tuple[int, Record]]:
    """
    Like :func:`read_records`, but yield the keys in creation order.

    Values are not kept in memory for sorting.
    """
    positions, offset = [], file.tell()
    for number, data in _numbered_lines(file):
        record = _decode_record(number, data, api)
        if record is not None:
            positions.append((record.revisions.created, number, offset))
        offset += len(data)
    for _, number, offset in sorted(positions):
        file.seek(offset)
        record = _decode_record(number, file.readline(LINE_BYTES_MAX + 1), api)
        if record is None:
            raise InvalidExportFile(
                [f"line {number}: the file changed during the import"]
            )
        yield number, record


def _decode_record(number: int, data: bytes, api: str) -> Record | None:
    try:
        line = decode(data, api)
    except MalformedLine as error:
        raise InvalidExportFile([f"line {number}: {error}"]) from None
    return line if isinstance(line, Record) else None


def _numbered_lines(file: BinaryIO) -> Iterator[tuple[int, bytes]]:
    number = 0
    while data := file.readline(LINE_BYTES_MAX + 1):
        number += 1
        yield number, data
        while len(data) > LINE_BYTES_MAX and not data.endswith(b"\n"):
            data = file.readline(LINE_BYTES_MAX + 1)


class _FileValidator:
    """Validates an export file line by line, and collects the errors."""

    def __init__(self, api: str) -> None:
        self.api = api
        self.header: Header | None = None
        self.count = 0
        self.problems: list[str] = []
        self._end: EndMarker | None = None
        # Hashes of the keys seen so far, to detect duplicates. Keys whose invalid UTF-8
        # was replaced are excluded, because distinct ones can look identical.
        self._seen: set[int] = set()

    def finish(self) -> None:
        """Check that the file had a header and a matching end marker."""
        if self.header is None and not self.problems:
            self.problems.append("line 1: expected the header of an export")
        elif self._end is None:
            self.problems.append(
                "the end marker is missing: the export did not finish, or the file "
                "is truncated"
            )
        elif self._end.count != self.count and not self.problems:
            self.problems.append(
                f"the end marker counts {self._end.count} keys, but the file has "
                f"{self.count}"
            )

    def check_line(self, data: bytes) -> None:
        """
        Validate the next line.

        :raises MalformedLine: if the line is invalid or out of place.
        """
        if len(data) > LINE_BYTES_MAX:
            raise MalformedLine(f"the line is longer than {LINE_BYTES_MAX} bytes")
        if self._end is not None:
            raise MalformedLine("unexpected data after the end marker")
        line = decode(data, self.api)
        if isinstance(line, Header):
            if line.api != self.api:
                other = f"kvctl --api {line.api} import"
                raise InvalidExportFile(
                    [f"the file contains v{line.api} keys; use {other}"]
                )
            if self.header is not None or self.count:
                raise MalformedLine(
                    "unexpected header; only the first line may be a header"
                )
            self.header = line
            return
        if self.header is None:
            # Report the missing header once, and keep validating the remaining lines.
            self.header = Header(prefix="/", index=0)
            raise MalformedLine("expected the header of an export on the first line")
        if isinstance(line, EndMarker):
            self._end = line
            return
        self.count += 1
        self._check_key(line, self.header)

    def _check_key(self, record: Record, header: Header) -> None:
        key, prefix = record.key, header.prefix.encode("utf-8", "surrogateescape")
        if self.api == "2":
            key, prefix = (path.rstrip(b"/") + b"/" for path in (key, prefix))
        if not key.startswith(prefix):
            raise MalformedLine(
                f"the key is outside the exported prefix {header.prefix}"
            )
        if self.api == "2" and key == b"/":
            raise MalformedLine("the root directory cannot be imported as a key")
        if not record.lossy:
            mark = hash(key)
            if mark in self._seen:
                raise MalformedLine(
                    "duplicate key: it already appears earlier in the file"
                )
            self._seen.add(mark)
