"""The file of an import, read once to check it and once to use it."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import BinaryIO, Final

from kvd.cli.kvctl.transfer.records import (
    LINE_BYTES_MAX,
    End,
    Header,
    Malformed,
    Record,
    decode,
)

PROBLEMS_MAX: Final = 20


class BrokenFile(Exception):
    """
    The file cannot be imported.

    :ivar problems: a line for each, with its number; at most ``PROBLEMS_MAX``.
    """

    def __init__(self, problems: Sequence[str]) -> None:
        super().__init__("\n".join(problems))
        self.problems = tuple(problems)


def check(file: BinaryIO, api: str = "2") -> tuple[Header, int]:
    """
    Check the whole file, and then go back to where it began; returns its header and the number
    of its records.

    :param api: the API that its keys have to be of.
    :raises BrokenFile: the problems of all its lines.
    """
    start = file.tell()
    checking = _FileCheck(api)
    for number, data in _lines(file):
        try:
            checking.take(data)
        except Malformed as error:
            checking.problems.append(f"line {number}: {error}")
        if len(checking.problems) >= PROBLEMS_MAX:
            checking.problems.append(
                "too many errors; the rest of the file was not checked"
            )
            break
    else:
        checking.finish()
    if checking.problems or checking.header is None:
        raise BrokenFile(checking.problems)
    file.seek(start)
    return checking.header, checking.count


def records(file: BinaryIO, api: str = "2") -> Iterator[tuple[int, Record]]:
    """
    Read the records of a file that was checked, with their line numbers.

    :raises BrokenFile: it is not what it was at that time.
    """
    for number, data in _lines(file):
        record = _record_of(number, data, api)
        if record is not None:
            yield number, record


def records_in_creation_order(file: BinaryIO, api: str) -> Iterator[tuple[int, Record]]:
    """Like :func:`records`, but oldest key first. No values are kept in memory."""
    places, offset = [], file.tell()
    for number, data in _lines(file):
        record = _record_of(number, data, api)
        if record is not None:
            places.append((record.revisions.created, number, offset))
        offset += len(data)
    for _, number, offset in sorted(places):
        file.seek(offset)
        record = _record_of(number, file.readline(LINE_BYTES_MAX + 1), api)
        if record is None:
            raise BrokenFile([f"line {number}: the file changed during the import"])
        yield number, record


def _record_of(number: int, data: bytes, api: str) -> Record | None:
    try:
        line = decode(data, api)
    except Malformed as error:
        raise BrokenFile([f"line {number}: {error}"]) from None
    return line if isinstance(line, Record) else None


def _lines(file: BinaryIO) -> Iterator[tuple[int, bytes]]:
    number = 0
    while data := file.readline(LINE_BYTES_MAX + 1):
        number += 1
        yield number, data
        while len(data) > LINE_BYTES_MAX and not data.endswith(b"\n"):
            data = file.readline(LINE_BYTES_MAX + 1)


class _FileCheck:
    """The state of a check: problems, header and keys so far."""

    def __init__(self, api: str) -> None:
        self.api = api
        self.header: Header | None = None
        self.count = 0
        self.problems: list[str] = []
        self._end: End | None = None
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

    def take(self, data: bytes) -> None:
        """:raises Malformed: the line is not what has to come."""
        if len(data) > LINE_BYTES_MAX:
            raise Malformed(f"the line is longer than {LINE_BYTES_MAX} bytes")
        if self._end is not None:
            raise Malformed("unexpected data after the end marker")
        line = decode(data, self.api)
        if isinstance(line, Header):
            if line.api != self.api:
                other = f"kvctl --api {line.api} import"
                raise BrokenFile([f"the file contains v{line.api} keys; use {other}"])
            if self.header is not None or self.count:
                raise Malformed(
                    "unexpected header; only the first line may be a header"
                )
            self.header = line
            return
        if self.header is None:
            # Said once; the others are looked at all the same.
            self.header = Header(prefix="/", index=0)
            raise Malformed("expected the header of an export on the first line")
        if isinstance(line, End):
            self._end = line
            return
        self.count += 1
        self._check_key(line, self.header)

    def _check_key(self, record: Record, header: Header) -> None:
        key, prefix = record.key, header.prefix.encode("utf-8", "surrogateescape")
        if self.api == "2":
            key, prefix = (each.rstrip(b"/") + b"/" for each in (key, prefix))
        if not key.startswith(prefix):
            raise Malformed(f"the key is outside the exported prefix {header.prefix}")
        if self.api == "2" and key == b"/":
            raise Malformed("the root directory cannot be imported as a key")
        if not record.lossy:
            mark = hash(key)
            if mark in self._seen:
                raise Malformed("duplicate key: it already appears earlier in the file")
            self._seen.add(mark)
