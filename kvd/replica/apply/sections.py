"""
Encodes snapshot content as a stream of frames, one section per state machine.

Each frame's CRC-32 continues from the previous frame's, so the reader detects a
corrupt, missing, repeated or reordered frame immediately. Field sizes are in bytes
(``docs/design/disk-format.rst``)::

    frame   kind:1 payload_bytes:4 payload crc:4

    1 head     "kvd-snap" format:2 applied_index:8      first, once
    2 begin    version:2 name
    3 data     1 to 64 KiB of the section
    4 end      bytes of data in the section:8
    5 finish   number of sections:4                      last, once
"""

import struct
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from zlib_ng.zlib_ng import crc32

from kvd.errors import StorageError
from kvd.store.state_machine import ChunkReader, SnapshotSection

_MAGIC = b"kvd-snap"
_FORMAT = 1
_FRAME = struct.Struct(">BI")
_CRC = struct.Struct(">I")
_HEAD = struct.Struct(">8sHQ")
_BEGIN = struct.Struct(">H")
_END = struct.Struct(">Q")
_FINISH = struct.Struct(">I")
_HEAD_KIND, _BEGIN_KIND, _DATA_KIND, _END_KIND, _FINISH_KIND = 1, 2, 3, 4, 5
_OVERHEAD = _FRAME.size + _CRC.size
PAYLOAD_MAX = 64 << 10
# The maximum payload of one snapshot frame, chosen so that the frame fits in 64 KiB
# together with its header and CRC.
DATA_MAX = PAYLOAD_MAX - _OVERHEAD


def encode_sections(
    *, applied_index: int, sections: Iterable[SnapshotSection]
) -> Iterator[bytes]:
    """
    Encode each state machine's snapshot data lazily, yielding one frame at a time.
    """
    crc = 0

    def encode_frame(kind: int, payload: bytes) -> bytes:
        nonlocal crc
        header = _FRAME.pack(kind, len(payload))
        crc = crc32(payload, crc32(header, crc))
        return b"".join((header, payload, _CRC.pack(crc)))

    yield encode_frame(_HEAD_KIND, _HEAD.pack(_MAGIC, _FORMAT, applied_index))
    count = 0
    for section in sections:
        yield encode_frame(
            _BEGIN_KIND, _BEGIN.pack(section.version) + section.name.encode()
        )
        size = 0
        for chunk in section.chunks:
            size += len(chunk)
            for at in range(0, len(chunk), DATA_MAX):
                yield encode_frame(_DATA_KIND, chunk[at : at + DATA_MAX])
        yield encode_frame(_END_KIND, _END.pack(size))
        count += 1
    yield encode_frame(_FINISH_KIND, _FINISH.pack(count))


class StoredSection(NamedTuple):
    """
    One state machine's part of a snapshot that is being read.

    Its chunks must be consumed before the next part is read.
    """

    name: str
    version: int
    chunks: Iterator[bytes]


class SectionReader:
    """
    Decodes the output of :func:`encode_sections` from arbitrarily split chunks.

    Data is returned only after its CRC was verified. Invalid input raises
    ``StorageError``.
    """

    def __init__(self, chunks: Iterable[bytes]) -> None:
        self._source = ChunkReader(chunks)
        self._crc = 0
        kind, payload = self._read_frame()
        if kind != _HEAD_KIND or len(payload) != _HEAD.size:
            raise StorageError("the data is not a kvd snapshot")
        magic, version, self.applied_index = _HEAD.unpack(payload)
        if magic != _MAGIC or version != _FORMAT:
            raise StorageError("the snapshot has an unknown format or version")

    def sections(self) -> Iterator[StoredSection]:
        """
        Yield each state machine's part of the snapshot, in stored order. Call only
        once.
        """
        count = 0
        while True:
            kind, payload = self._read_frame()
            if kind != _BEGIN_KIND:
                break
            count += 1
            name_bytes = payload[_BEGIN.size :]
            if not name_bytes or not name_bytes.isascii():
                raise StorageError("a snapshot section has a missing or invalid name")
            name = name_bytes.decode("ascii")
            chunks = self._read_section(name)
            yield StoredSection(name, _BEGIN.unpack_from(payload)[0], chunks)
            for _ in chunks:
                raise StorageError(
                    f"snapshot section {name} has unexpected trailing data"
                )
        if kind != _FINISH_KIND or payload != _FINISH.pack(count):
            raise StorageError("the snapshot's final record is missing or invalid")
        if self._source.has_remaining():
            raise StorageError(
                "the snapshot has unexpected data after its final record"
            )

    def _read_section(self, name: str) -> Iterator[bytes]:
        size = 0
        while True:
            kind, payload = self._read_frame()
            if kind != _DATA_KIND:
                break
            size += len(payload)
            yield payload
        if kind != _END_KIND or payload != _END.pack(size):
            raise StorageError(f"snapshot section {name} is incomplete")

    def _read_frame(self) -> tuple[int, bytes]:
        header = self._source.take(_FRAME.size)
        kind, size = _FRAME.unpack(header)
        if size > PAYLOAD_MAX:
            raise StorageError("a snapshot frame exceeds the maximum size")
        payload = self._source.take(size)
        self._crc = crc32(payload, crc32(header, self._crc))
        if self._source.take(_CRC.size) != _CRC.pack(self._crc):
            raise StorageError("checksum mismatch in a snapshot frame")
        return kind, payload
