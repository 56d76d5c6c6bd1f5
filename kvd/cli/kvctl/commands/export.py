"""``kvctl export``: copies the keys under a prefix to a file, atomically."""

from __future__ import annotations

import os
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import contextmanager
from typing import Final

import attrs

from kvd.base.atomic_file import atomic_writer
from kvd.base.disk import RealDisk
from kvd.cli.kvctl.apis.gateway import as_bytes
from kvd.cli.kvctl.apis.other_api import warn_about_unexported_keys
from kvd.cli.kvctl.command import Context
from kvd.cli.kvctl.connection.transport import error_text
from kvd.cli.kvctl.errors import CommandError, is_compacted
from kvd.cli.kvctl.progress import ProgressCallback, progress_bar
from kvd.cli.kvctl.transfer.clients import ClusterClients
from kvd.cli.kvctl.transfer.file_transfer import connect_end
from kvd.cli.kvctl.transfer.hidden_keys import why_unlisted
from kvd.cli.kvctl.transfer.records import EndMarker, Header, Record, encode
from kvd.cli.kvctl.transfer.v2_store import V2Store, normalize_prefix
from kvd.cli.kvctl.transfer.v3_store import LeaseMirror, V3Store
from kvd.client import BadResponse

LEASES_MAX: Final = 100_000
"""Maximum number of lease TTLs that an export caches to avoid repeated queries."""
_PROGRESS_EVERY_RECORDS: Final = 1000
_COMPACTED_HINT: Final = (
    "an export reads one revision, and a busy store that is nearly full keeps little "
    "history; export smaller parts with --prefix, raise quota-backend-bytes, or use "
    "kvctl backup, which a compaction does not disturb"
)

Write = Callable[[bytes], object]


def run(context: Context) -> None:
    """Export the keys, and warn about values that could not be read exactly."""
    prefix, is_v2 = context.string_flag("prefix"), context.string_flag("api") == "2"
    if is_v2:
        # Keep a trailing slash, because "/a/*" grants access to "/a/" but not to "/a".
        slash = "/" if prefix.endswith("/") else ""
        prefix = normalize_prefix(prefix).rstrip("/") + slash or "/"
    end = connect_end(context, context.duration_flag("wait") if is_v2 else 0)
    try:
        header, records = end.run(
            read_v2(
                end.clients,
                prefix,
                piecewise=context.is_set("piecewise"),
                with_hidden=not context.is_set("no-hidden"),
            )
            if is_v2
            else read_v3(end.clients, prefix, context.int_flag("rev"))
        )
    except CommandError as failure:
        if is_v2 and isinstance(failure.__cause__, BadResponse):
            failure.hint = "try --piecewise, which reads one directory per request"
        raise
    warn_about_unexported_keys(context, end.cluster, prefix)
    with (
        _open_output(context, context.args[0]) as write,
        progress_bar(context, "export", None) as advance,
    ):
        try:
            count, lossy = end.run(_write_records(write, header, records, advance))
        except CommandError as failure:
            if is_compacted(failure):
                failure.hint = _COMPACTED_HINT
            raise
    context.warn(
        f"kvctl: exported {count} records under {header.prefix or 'the root'} at "
        f"index {header.index}"
    )
    if context.output == "json" and context.args[0] != "-":
        context.print_json({"records": count, "lossy": lossy, "index": header.index})
    if lossy:
        context.warn(
            f"kvctl: {lossy} records are marked as lossy: they contain U+FFFD, which "
            "the v2 API substitutes for bytes that are not valid UTF-8; use a backup "
            "to preserve those bytes"
        )


async def read_v2(
    clients: ClusterClients,
    prefix: str,
    *,
    piecewise: bool = False,
    with_hidden: bool = True,
) -> tuple[Header, AsyncIterator[Record]]:
    """
    Start to read a v2 tree, without the directories that their contents imply.

    :raises CommandError: if hidden keys are wanted, but cannot be listed.
    """
    reason = await why_unlisted(clients) if with_hidden else ""
    store = V2Store(clients, prefix, lists_hidden=with_hidden and not reason)
    if reason and (await clients.send(clients.v2.get, prefix)).node.dir:
        raise CommandError(
            f"{prefix} may have hidden keys, whose names start with _, but {reason}",
            hint="pass --no-hidden to export the other keys",
        )
    index, records = await store.snapshot(piecewise=piecewise)

    async def without_implied_directories() -> AsyncIterator[Record]:
        directory = None
        async for record in records:
            if directory is not None and not record.key.startswith(directory.key):
                yield directory
            is_implied = record.key.endswith(b"/") and record.ttl is None
            directory = record if is_implied else None
            if not is_implied:
                yield record
        if directory is not None:
            yield directory

    header = Header(prefix=normalize_prefix(prefix), index=index, piecewise=piecewise)
    return header, without_implied_directories()


async def read_v3(
    clients: ClusterClients, prefix: str, revision: int = 0
) -> tuple[Header, AsyncIterator[Record]]:
    """
    Start to read v3 keys at one revision, with the remaining TTL of each lease.

    :param revision: 0 for the latest.
    """
    store = V3Store(clients, LeaseMirror(clients, clients), as_bytes(prefix))
    revision, records = await store.snapshot(revision)

    async def with_ttls() -> AsyncIterator[Record]:
        ttls: dict[int, int] = {}
        async for record in records:
            if not record.lease:
                yield record
                continue
            if record.lease not in ttls:
                if len(ttls) == LEASES_MAX:
                    ttls.clear()
                found = await clients.call("lease/timetolive", ID=record.lease)
                ttls[record.lease] = int(found.get("TTL", 0))
            if ttls[record.lease] > 0:
                yield attrs.evolve(record, ttl=ttls[record.lease])

    return Header(prefix=prefix, index=revision, api="3"), with_ttls()


async def _write_records(
    write: Write,
    header: Header,
    records: AsyncIterator[Record],
    advance: ProgressCallback,
) -> tuple[int, int]:
    """Write the export file. Return the counts of all records and of lossy ones."""
    count = lossy = 0
    write(encode(header))
    async for record in records:
        write(encode(record, header.api))
        count += 1
        lossy += record.lossy
        if count % _PROGRESS_EVERY_RECORDS == 0:
            advance(count)
    write(encode(EndMarker(count)))
    return count, lossy


@contextmanager
def _open_output(context: Context, path: str) -> Iterator[Write]:
    """
    Open the output. A regular file appears only once it is complete and fsynced.

    :raises CommandError: if the output cannot be written.
    """
    if path == "-":
        yield lambda data: context.print_text(data.decode().removesuffix("\n"))
        return
    try:
        if os.path.exists(path) and not os.path.isfile(path):
            # Write directly to a pipe or device, instead of replacing it with a file.
            with open(path, "wb") as special:
                yield special.write
            return
        with atomic_writer(RealDisk(), os.path.realpath(path), is_shared=True) as write:
            yield write
    except OSError as error:
        raise CommandError(f"cannot write {path}: {error_text(error)}") from None
