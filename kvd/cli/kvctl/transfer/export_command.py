"""``kvctl export``: writes the keys under a prefix to a file, atomically."""

from __future__ import annotations

import os
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import lru_cache
from typing import TYPE_CHECKING, BinaryIO, Final

import attrs

from kvd.cli.kvctl.errors import (
    SERVER_ERROR,
    ClusterError,
    CommandError,
    InvalidResponse,
    V2Disabled,
    etcdctl_error,
)
from kvd.cli.kvctl.gateway import ERROR, as_bytes
from kvd.cli.kvctl.other_api import warn_about_unexported_keys
from kvd.cli.kvctl.progress import progress_bar
from kvd.cli.kvctl.transfer.blocking_clients import (
    connect_cluster,
    iterate_blocking,
    make_blocking_clients,
    run_blocking,
)
from kvd.cli.kvctl.transfer.clients import ClusterClients
from kvd.cli.kvctl.transfer.records import EndMarker, Header, Record, encode
from kvd.cli.kvctl.transfer.v2_store import V2Store
from kvd.cli.kvctl.transfer.v3_store import LeaseMirror, V3Store
from kvd.cli.kvctl.transport import error_text
from kvd.client import ClientError
from kvd.client.v3 import prefix as keys_of

if TYPE_CHECKING:
    from kvd.cli.kvctl.command import Context

LEASES_MAX: Final = 100_000
"""Maximum number of lease TTLs that an export caches to avoid repeated queries."""
_PROGRESS_EVERY_RECORDS: Final = 1000

Write = Callable[[bytes], object]


def run(context: Context) -> None:
    """Export the keys, and warn about values that could not be read exactly."""
    (path,) = context.args
    is_v3 = context.string_flag("api") == "3"
    try:
        header, records = _read_export(context)
        with _open_output(context, path) as write:
            count, lossy = _write_records(context, write, header, records)
    except (ClusterError, ClientError) as error:
        is_invalid = isinstance(error, InvalidResponse)
        if is_invalid and not is_v3 and not isinstance(error, V2Disabled):
            hint = "kvctl: try --piecewise, which reads one directory per request"
            raise CommandError(f"{error}\n{hint}", SERVER_ERROR) from None
        raise etcdctl_error(error, ERROR if is_v3 else SERVER_ERROR) from None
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


def _read_export(context: Context) -> tuple[Header, Iterator[Record]]:
    """
    Return the export's header and a lazy iterator over the selected keys.

    :raises ClusterError: if no endpoint responds. The iterator may raise it too.
    :raises ClientError: if the cluster rejects a request.
    """
    api, prefix, piecewise = (
        context.string_flag("api"),
        context.string_flag("prefix"),
        False,
    )
    cluster, auth = connect_cluster(context)
    if api == "3":
        clients, first = make_blocking_clients(cluster, auth), as_bytes(prefix)
        # Get the current revision with a read inside the prefix, since the user may
        # lack permission for other keys.
        index = run_blocking(
            clients.send(clients.v3.range, keys_of(first), limit=1)
        ).revision
        store = V3Store(clients, LeaseMirror(clients, clients), first, index)
        records = with_lease_ttls(clients, iterate_blocking(store.records()))
    else:
        prefix, piecewise = normalize_prefix(prefix), context.is_set("piecewise")
        clients = make_blocking_clients(cluster, seconds=context.duration_flag("wait"))
        request = clients.send(
            clients.v2.get, prefix, recursive=not piecewise, quorum=True
        )
        found = run_blocking(request)
        index, top = found.etcd_index, None if piecewise else found.node
        tree = V2Store(clients, prefix, piecewise, implied=False, ages=False)
        records = iterate_blocking(tree.records(top=top))
    warn_about_unexported_keys(context, cluster, prefix)
    return Header(prefix=prefix, index=index, piecewise=piecewise, api=api), records


def with_lease_ttls(
    clients: ClusterClients, records: Iterator[Record]
) -> Iterator[Record]:
    """
    Add the lease's remaining TTL to each key that has one, and skip keys whose lease
    has expired.
    """

    @lru_cache(LEASES_MAX)
    def remaining_ttl(lease_id: int) -> int:
        """Return a lease's remaining seconds, or 0 or less if it has expired."""
        request = clients.call("lease/timetolive", ID=lease_id)
        return int(run_blocking(request).get("TTL", 0))

    for record in records:
        if not record.lease:
            yield record
        elif (ttl := remaining_ttl(record.lease)) > 0:
            yield attrs.evolve(record, ttl=ttl)


def normalize_prefix(text: str) -> str:
    """
    Normalize a v2 prefix to have a leading slash and no trailing slash.

    :raises CommandError: if the prefix is not a valid key.
    """
    names = text.strip("/").split("/")
    if names != [""] and any(name in {"", ".", ".."} for name in names):
        raise CommandError(
            f"--prefix {text} must not have an empty, . or .. path component"
        )
    try:
        text.encode("utf-8")
    except UnicodeEncodeError:
        raise CommandError("--prefix must be valid UTF-8") from None
    return "/" + "/".join(names)


def _write_records(
    context: Context, write: Write, header: Header, records: Iterator[Record]
) -> tuple[int, int]:
    """
    Write the export file. Return the counts of all keys and of possibly altered keys.

    The v2 API alters a key or value that is not valid UTF-8.
    """
    count = lossy = 0
    with progress_bar(context, "export", None) as advance:
        write(encode(header))
        for record in records:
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
        yield lambda data: context.streams.out.write(data.decode("utf-8"))
        return
    try:
        if os.path.exists(path) and not os.path.isfile(path):
            # Write directly to a pipe or device, instead of replacing it with a file.
            with open(path, "wb") as special:
                yield special.write
            return
        with _atomic_file(os.path.realpath(path)) as file:
            yield file.write
    except OSError as error:
        raise CommandError(f"export: {path}: {error_text(error)}") from None


@contextmanager
def _atomic_file(path: str) -> Iterator[BinaryIO]:
    """
    Yield a temporary file that atomically replaces ``path`` on success.

    :raises OSError: if writing fails. ``path`` is then unchanged.
    """
    # Values may be secret, so create a new file that only its owner can read.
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
