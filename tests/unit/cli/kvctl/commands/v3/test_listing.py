"""Tests for the paginated reads and trees of ``kvctl --api 3 ls``."""

from base64 import b64decode, b64encode
from bisect import bisect_left
from types import SimpleNamespace

import pytest

from kvd.cli.kvctl.apis.gateway import prefix_range_end
from kvd.cli.kvctl.commands.v3.listing import DEPTH_MAX, build_tree, scan_prefix
from kvd.cli.kvctl.errors import CommandError
from kvd.cli.kvctl.tree import draw_tree
from kvd.net.client_protocol import ErrorKind


def kvs(*keys, value="1"):
    return [
        {name: b64encode(text.encode()).decode() for name, text in pair.items()}
        for pair in ({"key": key, "value": value} for key in keys)
    ]


class PagingGateway:
    """A fake gateway that returns one key per page, with an increasing revision."""

    def __init__(self, *keys):
        self.kvs = kvs(*keys)
        self.sent = []

    def call(self, method, message, *, reads, raw):
        assert (method, reads) == ("kv/range", True)
        self.sent.append((message["key"], message["revision"]))
        found = self.kvs[len(self.sent) - 1]
        header = {"revision": 6 + len(self.sent)}
        return {"header": header, "kvs": [found], "more": found is not self.kvs[-1]}


def test_paged_listing_reads_every_page_at_the_revision_of_the_first_page():
    pages = PagingGateway("/a", "/b", "/c")
    assert list(scan_prefix(pages, b"/", values=True)) == pages.kvs
    assert pages.sent == [(b"/", 0), (b"/a\0", 7), (b"/b\0", 7)]


def test_pages_are_small_only_while_most_of_their_keys_are_skipped():
    skipped = [f"/{name}/{number:04}" for name in "abc" for number in range(2000)]
    keys = skipped + [f"/d{number:04}" for number in range(1500)]
    limits = []

    def call(_method, message, **_options):
        limits.append(message["limit"])
        rest = keys[bisect_left(keys, message["key"].decode()) :]
        page = kvs(*rest[: message["limit"]])
        return {"header": {"revision": "1"}, "kvs": page, "more": len(page) < len(rest)}

    def next_key(key):
        return prefix_range_end(key[:3]) if key[2:3] == b"/" else key + b"\0"

    gateway = SimpleNamespace(call=call)
    found = list(scan_prefix(gateway, b"/", values=False, next_key=next_key))
    assert limits == [1000, 100, 100, 100, 1000, 1000]
    assert [b64decode(kv["key"]).decode() for kv in found[-1500:]] == keys[-1500:]


def test_paged_listing_continues_at_the_latest_revision_after_a_compaction():
    class CompactingGateway(PagingGateway):
        def call(self, method, message, *, reads, raw):
            if message["revision"] == 7:
                raise CommandError("gone", causes=[ErrorKind.COMPACTED])
            return super().call(method, message, reads=reads, raw=raw)

    pages = CompactingGateway("/a", "/b", "/c")
    assert list(scan_prefix(pages, b"/", values=True)) == pages.kvs
    assert pages.sent == [(b"/", 0), (b"/a\0", 0), (b"/b\0", 8)]


@pytest.mark.parametrize(
    ("prefix", "end"),
    [(b"/a/", b"/a0"), (b"a\xff\xff", b"b"), (b"\xff", b"\0"), (b"", b"\0")],
)
def test_range_end_of_a_prefix_is_the_smallest_key_after_all_keys_with_that_prefix(
    prefix, end
):
    assert prefix_range_end(prefix) == end


def test_key_tree_listing_is_limited_in_size_and_depth():
    with pytest.raises(CommandError, match="--response-bytes-max"):
        build_tree("/", kvs("/a", "/b", value="x" * 100), 200)
    deep = "/" + "a/" * 5 * DEPTH_MAX
    assert (
        len(list(draw_tree(build_tree("", kvs(deep), 10_000), "ascii")))
        == DEPTH_MAX + 1
    )


@pytest.mark.parametrize(
    ("directory", "lines"),
    [("", ["/", "`-- a/ = 1", "    `-- b = 1"]), ("a/", ["a/ = 1", "`-- b = 1"])],
)
def test_key_with_a_trailing_slash_is_shown_as_its_directory(directory, lines):
    tree = build_tree(directory, kvs("a/", "a/b"), 100)
    assert list(draw_tree(tree, "ascii", values=True)) == lines
