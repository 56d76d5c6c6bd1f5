"""``kvctl import``: imports a file of an export into a cluster."""

from __future__ import annotations

import shutil
import tempfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from copy import copy
from typing import TYPE_CHECKING, BinaryIO, Final, cast

from kvd.cli.kvctl.errors import SERVER_ERROR, ClusterError, Failed, failed
from kvd.cli.kvctl.progress import bar
from kvd.cli.kvctl.transfer.cluster_side import cluster_of, side_of
from kvd.cli.kvctl.transfer.export_command import prefix_of
from kvd.cli.kvctl.transfer.import_file import (
    BrokenFile,
    check,
    records,
    records_in_creation_order,
)
from kvd.cli.kvctl.transfer.import_run import ImportRun, Stopped
from kvd.cli.kvctl.transfer.record_writer import Outcome, RecordWriter, Store
from kvd.cli.kvctl.transfer.records import Header
from kvd.cli.kvctl.transfer.v2_store import V2Store
from kvd.cli.kvctl.transfer.v3_store import Leases, V3Store
from kvd.cli.kvctl.tree import printable
from kvd.cli.kvctl.wire import error_text

if TYPE_CHECKING:
    from kvd.cli.kvctl.command import Context

JOBS: Final = (1, 256)
NOT_ALL: Final = 1


def run(context: Context) -> int:
    """Import the file: 0, or 1 if a record is not in the cluster as the file has it."""
    otherwise = _otherwise(context)
    with _file(context) as file:
        try:
            header, count = check(file, context.text("api"))
        except BrokenFile as broken:
            lines = "\n".join(
                f"{context.args[0]}: {printable(each)}" for each in broken.problems
            )
            raise Failed(f"{lines}\nkvctl: nothing was imported") from None
        return _import(context, file, header, count, otherwise)


def _import(
    context: Context, file: BinaryIO, header: Header, count: int, otherwise: Outcome
) -> int:
    writer = _writer(context, header, otherwise)
    jobs = context.number("jobs")
    ordered = not (context.on("unordered") or context.on("dry-run"))
    read = records_in_creation_order if ordered else records
    with (
        ThreadPoolExecutor(jobs, thread_name_prefix="kvctl") as executor,
        bar(context, "import", count) as advance,
    ):
        import_run = ImportRun(
            writer,
            executor,
            jobs=jobs,
            stop_at_conflict=otherwise is Outcome.CONFLICT
            and not context.on("dry-run"),
            done=advance,
            ordered=ordered,
        )
        stopped: BaseException | None = None
        try:
            import_run.run(read(file, context.text("api")))
        except (Stopped, ClusterError, BrokenFile, KeyboardInterrupt) as end:
            stopped = end
    return _report(context, import_run, count, stopped)


def _writer(context: Context, header: Header, otherwise: Outcome) -> RecordWriter:
    """
    The writer of records for the API that is chosen.

    :raises Failed: the cluster cannot be reached, or the prefix is no key.
    """
    cluster, auth = cluster_of(context)

    def connect() -> Store:
        """Begin with another member in each thread."""
        own = copy(cluster)
        own.reorder()
        side = side_of(own, auth)
        return V2Store(side) if header.api == "2" else V3Store(side, Leases(side, side))

    prefix = context.text("prefix")
    if prefix and header.api == "2":
        prefix = prefix_of(prefix)
    return RecordWriter(
        connect,
        header,
        prefix or header.prefix,
        otherwise,
        lossy=context.on("lossy"),
        dry=context.on("dry-run"),
    )


def _report(
    context: Context,
    import_run: ImportRun,
    count: int,
    stopped: BaseException | None,
) -> int:
    """
    Print what was done, and how far the import came.

    :raises Failed: it did not come to its end because of the cluster.
    :raises KeyboardInterrupt: or because it was interrupted.
    """
    would, counts = "would be " if context.on("dry-run") else "", import_run.counts
    told = ", ".join(
        f"{counts[each]} {would}{each.value}" for each in Outcome if counts[each]
    )
    context.say(f"{told or 'nothing imported'}; {count} in the file")
    for note in import_run.notes:
        context.warn(f"kvctl: {printable(note)}")
    if stopped is not None:
        context.warn(
            f"kvctl: the import stopped after line {import_run.line}; run the command "
            "again to resume (keys that were already imported are left unchanged)"
        )
        if isinstance(stopped, KeyboardInterrupt):
            raise stopped
        if isinstance(stopped, ClusterError):
            raise failed(stopped)
        is_refused = not counts[Outcome.CONFLICT]
        status = SERVER_ERROR if is_refused else NOT_ALL
        raise Failed(f"kvctl: {printable(str(stopped))}", status)
    missing = counts[Outcome.CONFLICT] + counts[Outcome.LEFT_OUT]
    return NOT_ALL if missing else 0


def _otherwise(context: Context) -> Outcome:
    """
    The outcome for keys that exist with other content, after all flags were checked.

    :raises Failed: they cannot be meant.
    """
    context.arguments(1, "import: expected one file, or - for standard input")
    if not JOBS[0] <= context.number("jobs") <= JOBS[1]:
        raise Failed(f"import: --jobs must be between {JOBS[0]} and {JOBS[1]}")
    if context.on("overwrite") and context.on("skip"):
        raise Failed("import: --overwrite and --skip are mutually exclusive")
    if context.on("overwrite"):
        return Outcome.REPLACED
    return Outcome.SKIPPED if context.on("skip") else Outcome.CONFLICT


@contextmanager
def _file(context: Context) -> Iterator[BinaryIO]:
    """
    Open the file, which is read twice; a stream is copied into a temporary file for
    that.

    :raises Failed: it cannot be opened.
    """
    path = context.args[0]
    try:
        if path == "-":
            kept = _spooled(context.streams.stdin)
        else:
            kept = open(path, "rb")  # noqa: SIM115 -- closed below
            if not kept.seekable():
                with kept as pipe:
                    kept = _spooled(pipe)
    except OSError as error:
        raise Failed(f"import: {path}: {error_text(error)}") from None
    with kept:
        yield kept


def _spooled(source: BinaryIO) -> BinaryIO:
    """Copy a stream that can be read but once into a file without a name."""
    kept = cast(BinaryIO, tempfile.TemporaryFile())  # noqa: SIM115 -- by who uses it
    shutil.copyfileobj(source, kept)
    kept.seek(0)
    return kept
