"""``kvd salvage``: builds a backup from what is intact in a corrupt data directory."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from functools import partial
from typing import Final

from kvd.cli import backup
from kvd.cli.kvctl.command import Command, Context
from kvd.cli.kvctl.flags import flag
from kvd.cli.kvctl.program import run_kvd_subcommand
from kvd.cli.kvctl.streams import Streams
from kvd.cli.kvctl.table import DIRECTORY_OPTIONS
from kvd.replica.storage.salvage import read_intact_data

_EPILOG: Final = """
    The backup holds the newest intact snapshot and the log up to the first lost
    entry. The report lists what was left out. Use this command only if there is
    no healthy member to recover from.

    With --skip-lost-entries, later writes are applied without the lost ones. That
    saves more data, but can produce a state that the cluster never had.
"""


def main(arguments: Sequence[str], streams: Streams | None = None) -> int:
    """Run ``kvd salvage``."""
    command = Command(
        "salvage",
        run,
        "Build a backup from a corrupt data directory.",
        *DIRECTORY_OPTIONS,
        flag("--skip-lost-entries", "Also include log entries that follow lost ones."),
        epilog=_EPILOG,
    )
    return run_kvd_subcommand(command, arguments, streams)


def run(context: Context) -> None:
    """
    Build a backup from the intact data, and report which data could not be saved.

    :raises CommandError: with a line for each problem.
    """
    directories = backup.parse_directory_flags(context)
    read = partial(read_intact_data, skip_lost=context.is_set("skip-lost-entries"))
    done = backup.write_backup(context, directories, read=read)
    for note in done.notes:
        context.print_lines(note)
    context.print_lines(backup.format_report(done, directories["backup-dir"]))


if __name__ == "__main__":
    raise SystemExit(main(sys.argv[1:]))
