"""``kvctl export``: exports a tree to a file, whole or not at all."""

from __future__ import annotations

import os
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import lru_cache
from typing import TYPE_CHECKING, BinaryIO, Final

import attrs

from kvd.cli.kvctl.errors import SERVER_ERROR, BadAnswer, ClusterError, Failed, failed
from kvd.cli.kvctl.gateway import ERROR
from kvd.cli.kvctl.other_api import tell_left_out
from kvd.cli.kvctl.progress import bar
from kvd.cli.kvctl.transfer.cluster_side import cluster_of, each_of, result_of, side_of
from kvd.cli.kvctl.transfer.records import End, Header, Record, encode
from kvd.cli.kvctl.transfer.side import Side
from kvd.cli.kvctl.transfer.v2_store import V2Store
from kvd.cli.kvctl.transfer.v3_store import Leases, V3Store
from kvd.cli.kvctl.wire import error_text
from kvd.client import ClientError
from kvd.client.v3 import prefix as keys_of

if TYPE_CHECKING:
    from kvd.cli.kvctl.command import Context

LEASES_MAX: Final = 100_000
"""Maximum number of leases whose time an export remembers; that of others is asked for again."""
_TELL_EVERY: Final = 1000  # records

Write = Callable[[bytes], object]


def run(context: Context) -> None:
    """
    Read the tree, and then write it; values that could not be read exactly are
    reported.
    """
    (path,) = context.arguments(
        1, "export: expected one file, or - for standard output"
    )
    is_v3 = context.text("api") == "3"
    try:
        header, records = _exported(context)
        with _written(context, path) as write:
            count, lossy = _write(context, write, header, records)
    except (ClusterError, ClientError) as error:
        if isinstance(error, BadAnswer) and not is_v3:
            hint = "kvctl: try --piecewise, which reads one directory per request"
            raise Failed(f"{error}\n{hint}", SERVER_ERROR) from None
        raise failed(error, ERROR if is_v3 else SERVER_ERROR) from None
    context.warn(
        f"kvctl: exported {count} records under {header.prefix or 'the root'} at "
        f"index {header.index}"
    )
    if lossy:
        context.warn(
            f"kvctl: {lossy} records are marked as lossy: they contain U+FFFD, which "
            "the v2 API substitutes for bytes that are not valid UTF-8; use a backup "
            "to preserve those bytes"
        )


def _exported(context: Context) -> tuple[Header, Iterator[Record]]:
    """
    The keys that are asked for, read while they are taken.

    :raises ClusterError: no endpoint answers; so does the iterator.
    :raises ClientError: a refusal.
    """
    api, prefix, in_pieces = context.text("api"), context.text("prefix"), False
    cluster, auth = cluster_of(context)
    if api == "3":
        side, first = side_of(cluster, auth), prefix.encode("utf-8", "surrogateescape")
        # A user may have no right to other keys.
        index = result_of(side.ask(side.v3.range, keys_of(first), limit=1)).revision
        store = V3Store(side, Leases(side, side), first, index)
        records = with_times(side, each_of(store.records()))
    else:
        prefix, in_pieces = prefix_of(prefix), context.on("piecewise")
        side = side_of(cluster, seconds=context.seconds("wait"))
        asked = side.ask(side.v2.get, prefix, recursive=not in_pieces, quorum=True)
        found = result_of(asked)
        index, top = found.etcd_index, None if in_pieces else found.node
        tree = V2Store(side, prefix, in_pieces, implied=False, ages=False)
        records = each_of(tree.records(top=top))
    tell_left_out(context, cluster, prefix)
    return Header(prefix=prefix, index=index, piecewise=in_pieces, api=api), records


def with_times(side: Side, records: Iterator[Record]) -> Iterator[Record]:
    """Add the time to live that keys have by their leases."""

    @lru_cache(LEASES_MAX)
    def ttl_of(lease_id: int) -> int:
        """The seconds that a lease has left; 0 or less: it has ended, and its keys with it."""
        asked = side.call("lease/timetolive", ID=lease_id)
        return int(result_of(asked).get("TTL", 0))

    for each in records:
        if not each.lease:
            yield each
        elif (ttl := ttl_of(each.lease)) > 0:
            yield attrs.evolve(each, ttl=ttl)


def prefix_of(text: str) -> str:
    """
    Normalize a prefix: with a slash at its start and none at its end.

    :raises Failed: no key is written so.
    """
    names = text.strip("/").split("/")
    if names != [""] and any(name in {"", ".", ".."} for name in names):
        raise Failed(f"--prefix {text} must not have an empty, . or .. path component")
    try:
        text.encode("utf-8")
    except UnicodeEncodeError:
        raise Failed("--prefix must be valid UTF-8") from None
    return "/" + "/".join(names)


def _write(
    context: Context, write: Write, header: Header, records: Iterator[Record]
) -> tuple[int, int]:
    """Write the records; returns how many there are, and how many of them are lossy."""
    count = lossy = 0
    with bar(context, "export", None) as advance:
        write(encode(header))
        for record in records:
            write(encode(record, header.api))
            count += 1
            lossy += record.lossy
            if count % _TELL_EVERY == 0:
                advance(count)
        write(encode(End(count)))
    return count, lossy


@contextmanager
def _written(context: Context, path: str) -> Iterator[Write]:
    """
    Open the output; a file appears once it is complete and durable.

    :raises Failed: it cannot be written.
    """
    if path == "-":
        yield lambda data: context.streams.out.write(data.decode("utf-8"))
        return
    try:
        if os.path.exists(path) and not os.path.isfile(path):
            with open(path, "wb") as special:  # a pipe, a device: it stays what it is
                yield special.write
            return
        with _replaced(os.path.realpath(path)) as file:
            yield file.write
    except OSError as error:
        raise Failed(f"export: {path}: {error_text(error)}") from None


@contextmanager
def _replaced(path: str) -> Iterator[BinaryIO]:
    """
    Write a temporary file that replaces the old one at the end.

    :raises OSError: it cannot be written; nothing has changed then.
    """
    # Values may be secret: a new file, for its owner alone.
    opened, unfinished = tempfile.mkstemp(".tmp", ".export-", os.path.dirname(path))
    try:
        with open(opened, "wb") as file:
            yield file
            file.flush()
            os.fsync(file.fileno())
        os.replace(unfinished, path)
    except BaseException:
        with suppress(OSError):
            os.unlink(unfinished)
        raise
