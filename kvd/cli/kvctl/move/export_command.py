"""``kvctl export``: writes the keys under a prefix to a file, atomically."""

from __future__ import annotations

import os
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, BinaryIO, Final

from kvd.base.fsync import fsync
from kvd.cli.kvctl.errors import (
    SERVER_ERROR,
    ClusterError,
    CommandError,
    InvalidResponse,
    KeysApiError,
    command_error,
)
from kvd.cli.kvctl.gateway import connect_gateway
from kvd.cli.kvctl.move.keyspaces import V2Keyspace, V3Keyspace
from kvd.cli.kvctl.move.records import EndMarker, Header, Record, encode
from kvd.cli.kvctl.other_api import warn_about_unexported_keys
from kvd.cli.kvctl.progress import progress_bar
from kvd.cli.kvctl.transport import error_text

if TYPE_CHECKING:
    from kvd.cli.kvctl.command import Context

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
    except (ClusterError, KeysApiError) as error:
        # Its subclasses stand for responses that could be read.
        if type(error) is InvalidResponse and not is_v3:
            hint = "kvctl: try --piecewise, which reads one directory per request"
            raise CommandError(f"{error}\n{hint}", SERVER_ERROR) from None
        raise command_error(error, 1 if is_v3 else SERVER_ERROR) from None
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
    :raises KeysApiError: if the cluster rejects a request.
    """
    prefix = context.string_flag("prefix")
    if context.string_flag("api") == "3":
        gateway = connect_gateway(context)
        cluster = gateway.cluster
        export = V3Keyspace(gateway).export(prefix)
    else:
        cluster, prefix = context.cluster, normalize_prefix(prefix)
        keyspace = V2Keyspace(cluster, context.duration_flag("wait"))
        export = keyspace.export(prefix, piecewise=context.is_set("piecewise"))
    warn_about_unexported_keys(context, cluster, prefix)
    return export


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
            fsync(file.fileno())
        os.replace(unfinished, path)
    except BaseException:
        with suppress(OSError):
            os.unlink(unfinished)
        raise
