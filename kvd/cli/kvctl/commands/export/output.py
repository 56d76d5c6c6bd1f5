"""The file and the messages of an export, for both APIs."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from kvd.base.atomic_file import atomic_writer
from kvd.base.disk import RealDisk
from kvd.cli.kvctl.command import Context
from kvd.cli.kvctl.connection.transport import error_text
from kvd.cli.kvctl.errors import CommandError
from kvd.cli.kvctl.transfer.records import Header

Write = Callable[[bytes], object]
"""Appends one or more complete lines."""


@contextmanager
def open_output(context: Context, path: str) -> Iterator[Write]:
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


def print_totals(context: Context, header: Header, count: int, lossy: int = 0) -> None:
    """Report how many records were exported, and how many of them are lossy."""
    context.warn(
        f"kvctl: exported {count} records under {header.prefix or 'the root'} at "
        f"index {header.index}"
    )
    if context.output == "json" and context.args[0] != "-":
        context.print_json({"records": count, "lossy": lossy, "index": header.index})
