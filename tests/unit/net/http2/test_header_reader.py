"""The caches of parsed request headers serve ordinary clients, and stay small."""

import tracemalloc

import pytest
from hpack import Encoder, NeverIndexedHeaderTuple

from kvd.net.http2.header_reader import HeaderReader

pytestmark = pytest.mark.parametrize("timeout", [{}, {"grpc-timeout": "5S"}])


def mark_as_frequent(headers):
    headers.is_frequent = True


def header_block(number, fields):
    path = f"/etcdserverpb.KV/Method{number}"
    fields = {":method": "POST", ":scheme": "http", ":path": path} | fields
    return Encoder().encode([NeverIndexedHeaderTuple(*it) for it in fields.items()])


def test_headers_of_a_client_that_uses_many_methods_are_parsed_once(timeout):
    reader = HeaderReader(mark_as_frequent)
    fields = {"content-type": "application/grpc", "user-agent": "grpc-go/1.75.0"}
    fields |= {"te": "trailers", "client-api-version": "3.7", "token": "t" * 24}
    blocks = [header_block(number, fields | timeout) for number in range(20)]
    parsed = [reader.read(block) for block in blocks]
    assert all(parsed)
    assert [reader.read(block) for block in blocks] == parsed


def test_headers_with_many_fields_do_not_accumulate(timeout):
    reader = HeaderReader(mark_as_frequent)
    fields = {f"a{number}": "bc" for number in range(44)}
    blocks = [header_block(number, fields | timeout) for number in range(32)]
    tracemalloc.start()
    try:
        assert all(reader.read(block) for block in blocks)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 64 << 10
