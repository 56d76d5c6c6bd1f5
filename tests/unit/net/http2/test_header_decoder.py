"""Tests that compare the HPACK decoder with the hpack library."""

import re

import pytest
from hpack import Decoder, Encoder, HPACKError
from hypothesis import given, settings
from hypothesis import strategies as st

from kvd.net.http2.header_decoder import HeaderBlockError, HeaderDecoder
from tests.support.sizes import random_runs

TEXT = st.text("abcdefgh-019", min_size=1, max_size=12).map(str.encode)
NAMES = st.one_of(st.sampled_from([b":path", b"cookie", b"a", b"x" * 1000]), TEXT)
VALUES = st.one_of(
    st.sampled_from([b"", b"/", b"y" * 1500]), TEXT, st.binary(max_size=9)
)
FIELDS = st.lists(st.tuples(NAMES, VALUES, st.booleans()), max_size=6)


def decoder(list_bytes_max: int = 1 << 20) -> HeaderDecoder:
    return HeaderDecoder(list_bytes_max)


@pytest.mark.slow
@settings(max_examples=100, deadline=None)
@given(st.lists(st.tuples(FIELDS, st.sampled_from([None, 0, 100, 4096])), max_size=8))
def test_decoder_round_trips_blocks_from_the_hpack_encoder(blocks):
    encoder, ours = Encoder(), decoder()
    for fields, table_bytes in blocks:
        if table_bytes is not None:
            encoder.header_table_size = table_bytes
        sent = encoder.encode(fields, huffman=len(fields) % 2 == 0)
        assert ours.decode(sent) == [(name, value) for name, value, _ in fields]


FRAGMENTS = st.one_of(
    st.binary(max_size=6),
    st.sampled_from([b"\x82", b"\xbe", b"\x40\1a\1b", b"\x00\1a\1b", b"\x3f\xe1\x1f"]),
    st.sampled_from([b"\x20", b"\xff\x00", b"\x7f\x00\1a", b"\x41\x8c" + b"\xff" * 12]),
)


# Matches more table size updates than RFC 7541 4.2 needs, which kvd rejects.
RESIZED_OFTEN = re.compile(rb"(?:[ ->]|\?[\x80-\xff]*[\0-\x7f]){3}")


@settings(max_examples=random_runs(200), deadline=None)
@given(st.lists(st.lists(FRAGMENTS, max_size=6).map(b"".join), max_size=4))
def test_decoder_agrees_with_hpack_on_random_blocks(blocks):
    ours, library = decoder(), Decoder(max_header_list_size=1 << 20)
    for block in blocks:
        if RESIZED_OFTEN.match(block):
            return
        try:
            expected = [tuple(field) for field in library.decode(block, raw=True)]
        except HPACKError, IndexError:
            with pytest.raises(HeaderBlockError):
                ours.decode(block)
            return
        assert ours.decode(block) == [(bytes(a), bytes(b)) for a, b in expected]


def test_change_counter_increases_only_when_the_dynamic_table_is_modified():
    ours = decoder()
    ours.decode(b"\x82\x00\1a\1b")
    assert ours.changes == 0
    ours.decode(b"\x40\1a\1b")
    changes = ours.changes
    assert changes > 0
    assert ours.decode(b"\xbe") == [(b"a", b"b")]
    assert ours.changes == changes


def test_hpack_bomb_is_discarded_or_rejected():
    # Repeating one large table entry expands a kilobyte into megabytes of fields.
    ours = decoder(32 << 10)
    fill = b"\x40\1a\x7f\xa1\x1e" + b"b" * 4000
    assert ours.decode(fill + b"\xbe" * 10) is None
    assert ours.decode(b"\xbe") == [(b"a", b"b" * 4000)]
    with pytest.raises(HeaderBlockError, match="header list is too large"):
        ours.decode(b"\xbe" * 1000)


def test_invalid_table_size_updates_are_rejected():
    for wrong in (b"\x82\x20", b"\x20\x20\x20", b"\x3f\xe2\x1f"):
        with pytest.raises(HeaderBlockError):
            decoder().decode(wrong)
