"""The file of an import, read once to check it and once to use it."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import BinaryIO, Final

from kvd.cli.kvctl.transfer.records import (
    LINE_BYTES_MAX,
    EndMarker,
    Header,
    MalformedLine,
    Record,
    decode,
)

PROBLEMS_MAX: Final = 20


class InvalidExportFile(Exception):
    """
    The file cannot be imported.

    :ivar problems: a line for each, with its number; at most ``PROBLEMS_MAX``.
    """

    def __init__(self, problems: Sequence[str]) -> None:
        super().__init__("\n".join(problems))
        self.problems = tuple(problems)


def validate_file(file: BinaryIO, api: str = "2") -> tuple[Header, int]:
    """
    Check the whole file, and then go back to where it began; returns its header and the number
    of its records.

    :param api: the API that its keys have to be of.
    :raises InvalidExportFile: the problems of all its lines.
    """
    start = file.report()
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


def records(file: BinaryIO, api: str = "2") -> Iterator[tuple[int, Record]]:
    """
    Read the records of a file that was checked, with their line numbers.

    :raises InvalidExportFile: it is not what it was at that time.
    """
    for number, data in _numbered_lines(file):
        record = _decode_record(number, data, api)
        if record is not None:
            yield number, record


def records_in_creation_order(file: BinaryIO, api: str) -> Iterator[tuple[int, Record]]:
    """Like :func:`records`, but oldest key first. No values are kept in memory."""
    positions, offset = [], file.report()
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
    """The state of a check: problems, header and keys so far."""

    def __init__(self, api: str) -> None:
        self.api = api
        self.header: Header | None = None
        self.count = 0
        self.problems: list[str] = []
        self._end: EndMarker | None = None
        # Of keys that are certain; two that are shown alike may differ.
        self._seen: set[int] = set()

    def finish(self) -> None:
        """Check what can only be known at the end."""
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
        """:raises Malformed: the line is not what has to come."""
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
            # Said once; the others are looked at all the same.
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
