"""The decoder of header blocks, beside the library hpack."""

from __future__ import annotations

import re

import pytest
from hpack import Decoder, Encoder, HPACKError
from hypothesis import given, settings
from hypothesis import strategies as st

from kvd.net.http2.header_decoder import HeaderBlockError, HeaderDecoder

TEXT = st.text("abcdefgh-019", min_size=1, max_size=12).map(str.encode)
NAMES = st.one_of(st.sampled_from([b":path", b"cookie", b"a", b"x" * 1000]), TEXT)
VALUES = st.one_of(
    st.sampled_from([b"", b"/", b"y" * 1500]), TEXT, st.binary(max_size=9)
)
FIELDS = st.lists(st.tuples(NAMES, VALUES, st.booleans()), max_size=6)


def decoder(list_bytes_max: int = 1 << 20) -> HeaderDecoder:
    return HeaderDecoder(list_bytes_max)


@settings(max_examples=100, deadline=None)
@given(st.lists(st.tuples(FIELDS, st.sampled_from([None, 0, 100, 4096])), max_size=8))
def test_blocks_of_an_encoder_are_understood_in_their_order(blocks):
    encoder, ours = Encoder(), decoder()
    for fields, table_bytes in blocks:
        if table_bytes is not None:
            encoder.header_table_size = table_bytes
        sent = encoder.encode(fields, huffman=len(fields) % 2 == 0)
        assert ours.decode(sent) == [(name, value) for name, value, _ in fields]


PIECES = st.one_of(
    st.binary(max_size=6),
    st.sampled_from([b"\x82", b"\xbe", b"\x40\1a\1b", b"\x00\1a\1b", b"\x3f\xe1\x1f"]),
    st.sampled_from([b"\x20", b"\xff\x00", b"\x7f\x00\1a", b"\x41\x8c" + b"\xff" * 12]),
)


# More sizes of the table than RFC 7541, 4.2 has a use for.
RESIZED_OFTEN = re.compile(rb"(?:[ ->]|\?[\x80-\xff]*[\0-\x7f]){3}")


@settings(max_examples=200, deadline=None)
@given(st.lists(st.lists(PIECES, max_size=6).map(b"".join), max_size=4))
def test_random_blocks_are_judged_like_by_the_library(blocks):
    ours, library = decoder(), Decoder(max_header_list_size=1 << 20)
    for each in blocks:
        if RESIZED_OFTEN.match(each):
            return
        try:
            expected = [tuple(field) for field in library.decode(each, raw=True)]
        except (HPACKError, IndexError):
            with pytest.raises(HeaderBlockError):
                ours.decode(each)
            return
        assert ours.decode(each) == [(bytes(a), bytes(b)) for a, b in expected]


def test_a_table_counts_its_changes_but_not_its_uses():
    ours = decoder()
    ours.decode(b"\x82\x00\1a\1b")
    assert ours.changes == 0
    ours.decode(b"\x40\1a\1b")
    changes = ours.changes
    assert changes > 0
    assert ours.decode(b"\xbe") == [(b"a", b"b")]
    assert ours.changes == changes


def test_a_small_block_of_many_bytes_is_not_kept():
    # One entry of the table again and again: megabytes of fields in a kilobyte.
    ours = decoder(32 << 10)
    fill = b"\x40\1a\x7f\xa1\x1e" + b"b" * 4000
    assert ours.decode(fill + b"\xbe" * 10) is None
    assert ours.decode(b"\xbe") == [(b"a", b"b" * 4000)]
    with pytest.raises(HeaderBlockError, match="header list is too large"):
        ours.decode(b"\xbe" * 1000)


def test_a_table_is_resized_only_before_fields_and_not_too_often():
    for wrong in (b"\x82\x20", b"\x20\x20\x20", b"\x3f\xe2\x1f"):
        with pytest.raises(HeaderBlockError):
            decoder().decode(wrong)
