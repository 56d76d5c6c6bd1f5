"""Finds the offsets of the records in a WAL segment."""

from kvd.replica.storage.records import (
    RECORD_HEADER_BYTES,
    SEGMENT_HEADER_BYTES,
    decode_record_header,
    decode_segment_header,
)


def offsets(data):
    """Return the offset of each record in a WAL segment, and of the end of the last."""
    _, salt = decode_segment_header(bytes(data[:SEGMENT_HEADER_BYTES]))
    found, at = [], SEGMENT_HEADER_BYTES
    while at < len(data):
        header = decode_record_header(bytes(data[at : at + RECORD_HEADER_BYTES]), salt)
        found.append(at)
        at += RECORD_HEADER_BYTES + header.length
    return [*found, at]
