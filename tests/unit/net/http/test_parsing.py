"""The limits and message boundaries that kvd adds to llhttp."""

import weakref
from itertools import combinations

import pytest

from kvd.net.http.chunked_body import TOO_LARGE, ChunkedBody, _next_possible_end
from kvd.net.http.headers import BadRequestError, HeaderBlockCache


def test_chunked_body_rejects_an_overlong_chunk_size_line_or_trailer_section():
    body = ChunkedBody()
    assert body.feed(b"1;" + b"x" * 70_000, limit=9) == b""
    assert body.problem == "chunk extensions or trailers are too large"
    body = ChunkedBody()
    assert body.feed(b"0\r\n" + b"a: b\r\n" * 20_000, limit=9) == b""
    assert body.problem == "chunk extensions or trailers are too large"
    body = ChunkedBody()
    assert body.feed(b"0\r\na: b\r\n\r\nnext", limit=9) == b"next"
    assert body.complete


def test_http_header_cache_is_bounded_and_skips_large_or_http_1_0_header_blocks():
    blocks = HeaderBlockCache()
    first = blocks.parse(b"Host: a", False)
    assert blocks.known == {b"Host: a": first}
    blocks.parse(b"Host: b", True)
    assert len(blocks.known) == 1
    for number in range(3_000):
        blocks.parse(b"Host: a\r\nX: %d" % number, False)
    assert len(blocks.known) <= 1_024
    size = len(blocks.known)
    blocks.parse(b"Host: a\r\nX: " + b"x" * 3_000, False)
    assert len(blocks.known) == size


def test_rejected_header_block_is_not_cached():
    blocks = HeaderBlockCache()
    for _ in range(2):
        with pytest.raises(BadRequestError):
            blocks.parse(b"Host: a\r\nHost: a", False)
    assert not blocks.known


@pytest.mark.parametrize("digits", ["9223372036854775808", "9" * 20])
def test_content_length_beyond_63_bits_is_rejected(digits):
    with pytest.raises(BadRequestError):
        HeaderBlockCache().parse(f"Host: a\r\nContent-Length: {digits}".encode(), False)


def test_chunked_body_size_limit_applies_to_the_total_of_all_chunks():
    body = ChunkedBody()
    for _ in range(4):
        assert body.feed(b"1\r\na\r\n2\r\nbc\r\n", limit=9) == b""
    assert body.problem == TOO_LARGE
    assert len(body.data) == 12


def test_chunked_body_ends_at_the_same_byte_however_it_is_split():
    following = b"GET / HTTP/1.1\r\n\r\n"
    data = b"5\r\n0\r\n\r\n\r\n0\r\nA: b\r\n\r\n" + following
    for first, second in combinations(range(len(data)), 2):
        body = ChunkedBody()
        reads = data[:first], data[first:second], data[second:]
        assert b"".join(body.feed(read, limit=9) for read in reads) == following
        assert body.data == b"0\r\n\r\n"


def test_one_byte_chunks_stay_within_the_overhead_limit():
    body = ChunkedBody()
    body.feed(b"00000001\r\na\r\n" * 50_000 + b"0\r\n\r\n", limit=50_000)
    assert body.complete and not body.problem


@pytest.mark.source_only("inspects a compiled object")
def test_chunked_body_is_freed_without_the_garbage_collector():
    body = ChunkedBody()
    body.feed(b"1\r\na\r\nzz", limit=9)
    content = weakref.ref(body._content)
    del body
    assert content() is None


def test_header_block_cannot_hide_fields_after_a_blank_line():
    block = b"Host: a\r\nContent-Length: 99\r\n\r\nOrigin: b"
    with pytest.raises(BadRequestError):
        HeaderBlockCache().parse(block, False)


def test_repeated_fields_keep_the_first_value_or_form_a_list():
    block = b"Host: a\r\nOrigin: b \r\norigin: c\r\nConnection: x\r\nConnection: Close"
    headers = HeaderBlockCache().parse(block, False)
    assert (headers.origin, headers.keep_alive) == (b"b", False)


def test_blank_lines_in_a_chunk_take_at_most_one_parser_call_per_five_bytes():
    data = b"\r\n" * 500
    at = calls = 0
    while at < len(data):
        at = _next_possible_end(data, at)
        calls += 1
    assert calls <= len(data) // 5


@pytest.mark.parametrize("content", [b"\n", b"\r\n", b"\n\r\n", b"\r\n" * 4])
def test_chunked_body_can_end_right_after_blank_lines_in_its_content(content):
    data = b"%x\r\n%b\r\n0\r\n\r\nnext" % (len(content), content)
    for cut in range(len(data)):
        body = ChunkedBody()
        rest = body.feed(data[:cut], limit=9) + body.feed(data[cut:], limit=9)
        assert (body.data, rest) == (content, b"next")
