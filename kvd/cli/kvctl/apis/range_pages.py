"""Reads a range of v3 keys with their values, in pages of a bounded size."""

from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

from pybase64 import b64decode

from kvd.cli.kvctl.apis.gateway import Message
from kvd.cli.kvctl.errors import CommandError
from kvd.net.page_size import PageSize

PAGE_BYTES_MAX: Final = 8 << 20
"""A larger response with several keys is abandoned, and requested in smaller pages."""
_PAGE_BYTES: Final = 3 << 20


class Page(NamedTuple):
    """
    Consecutive keys of a range.

    :ivar kvs: the gateway's ``KeyValue`` messages. The list is cleared before the next
        page is read.
    :ivar remaining: the number of keys from the start of this page to the range's end.
    """

    kvs: list[Message]
    remaining: int


def read_pages(
    read: Callable[[Message, int], Message], request: Message, keys_max: int
) -> Iterator[Page]:
    """
    Yield the pages of a range request, starting with a single key.

    :param read: sends a range request. It also receives the maximum size of the
        response, or 0 for the usual one.
    :raises CommandError: if a request for a single key fails.
    """
    start, size = request["key"], PageSize(1, keys_max, _PAGE_BYTES)
    while True:
        bytes_max = PAGE_BYTES_MAX if size.keys > 1 else 0
        try:
            response = read(request | {"key": start, "limit": size.keys}, bytes_max)
        except CommandError:
            # The page may have run into much larger values. That can also show as a
            # timeout, or as a request that the member sheds.
            if size.on_too_large():
                continue
            raise
        if not (kvs := response.get("kvs")):
            return
        yield Page(kvs, int(response.get("count", 0)))
        if not response.get("more"):
            return
        start = b64decode(kvs[-1]["key"]) + b"\0"
        size.on_page(len(kvs), content_bytes(kvs))
        kvs.clear()


def content_bytes(kvs: list[Message]) -> int:
    """Return about the decoded size of the keys and values of raw messages."""
    return sum(len(kv["key"]) + len(kv.get("value", "")) for kv in kvs) * 3 // 4
