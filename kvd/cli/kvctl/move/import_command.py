"""``kvctl import``: writes the keys in an export file to a cluster."""

from __future__ import annotations

import shutil
import tempfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from copy import copy
from typing import TYPE_CHECKING, BinaryIO, Final, cast

from kvd.base.gocompat.strings import printable
from kvd.cli.kvctl.errors import SERVER_ERROR, ClusterError, CommandError, command_error
from kvd.cli.kvctl.gateway import connect_gateway
from kvd.cli.kvctl.move.export_command import normalize_prefix
from kvd.cli.kvctl.move.import_file import (
    InvalidExportFile,
    read_records,
    records_in_creation_order,
    validate_file,
)
from kvd.cli.kvctl.move.import_run import ImportRun, ImportStopped
from kvd.cli.kvctl.move.keyspaces import V2Keyspace, V3Keyspace
from kvd.cli.kvctl.move.record_writer import ImportOutcome, Keyspace, RecordWriter
from kvd.cli.kvctl.move.records import Header
from kvd.cli.kvctl.progress import progress_bar
from kvd.cli.kvctl.transport import error_text

if TYPE_CHECKING:
    from kvd.cli.kvctl.command import Context

EXIT_INCOMPLETE: Final = 1


def run(context: Context) -> int:
    """
    Import the file, and return exit status 0, or 1 for conflicts or omitted records.
    """
    on_conflict = _parse_conflict_policy(context)
    with _open_input(context) as file:
        try:
            header, count = validate_file(file, context.string_flag("api"))
        except InvalidExportFile as broken:
            lines = "\n".join(
                f"{context.args[0]}: {printable(item)}" for item in broken.problems
            )
            raise CommandError(f"{lines}\nkvctl: nothing was imported") from None
        return _import(context, file, header, count, on_conflict)


def _import(
    context: Context,
    file: BinaryIO,
    header: Header,
    count: int,
    on_conflict: ImportOutcome,
) -> int:
    writer = _make_writer(context, header, on_conflict)
    jobs = context.int_flag("jobs")
    ordered = not (context.is_set("unordered") or context.is_set("dry-run"))
    read = records_in_creation_order if ordered else read_records
    with (
        ThreadPoolExecutor(jobs, thread_name_prefix="kvctl") as executor,
        progress_bar(context, "import", count) as advance,
    ):
        import_run = ImportRun(
            writer,
            executor,
            jobs=jobs,
            stop_at_conflict=on_conflict is ImportOutcome.CONFLICT
            and not context.is_set("dry-run"),
            done=advance,
            ordered=ordered,
        )
        stopped: BaseException | None = None
        try:
            import_run.run(read(file, context.string_flag("api")))
        except (
            ImportStopped,
            ClusterError,
            InvalidExportFile,
            KeyboardInterrupt,
        ) as end:
            stopped = end
    return _print_report(context, import_run, count, stopped)


def _make_writer(
    context: Context, header: Header, on_conflict: ImportOutcome
) -> RecordWriter:
    """
    Create the record writer for the selected API version.

    :raises CommandError: if the cluster is unreachable or the prefix is invalid.
    """
    gateway = None
    if header.api == "3":
        gateway = connect_gateway(context)
        gateway.authenticate()
    cluster = gateway.cluster if gateway else context.cluster

    def connect_keyspace() -> Keyspace:
        """Create the client for one thread, with its own random endpoint order."""
        own_cluster, own_gateway = copy(cluster), copy(gateway)
        own_cluster.reshuffle()
        if own_gateway is None:
            return V2Keyspace(own_cluster)
        own_gateway.cluster = own_cluster
        return V3Keyspace(own_gateway)

    prefix = context.string_flag("prefix")
    if prefix and header.api == "2":
        prefix = normalize_prefix(prefix)
    return RecordWriter(
        connect_keyspace,
        header,
        prefix or header.prefix,
        on_conflict,
        lossy=context.is_set("lossy"),
        dry=context.is_set("dry-run"),
    )


def _print_report(
    context: Context, import_run: ImportRun, count: int, stopped: BaseException | None
) -> int:
    """
    Print how many keys were created, replaced or skipped, and return the exit status.

    :raises CommandError: if an error or conflict stopped the import.
    :raises KeyboardInterrupt: if the import was interrupted.
    """
    would, counts = "would be " if context.is_set("dry-run") else "", import_run.counts
    summary = ", ".join(
        f"{counts[item]} {would}{item.value}" for item in ImportOutcome if counts[item]
    )
    context.print_lines(f"{summary or 'nothing imported'}; {count} in the file")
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
            raise command_error(stopped, SERVER_ERROR)
        is_rejected = not counts[ImportOutcome.CONFLICT]
        status = SERVER_ERROR if is_rejected else EXIT_INCOMPLETE
        raise CommandError(printable(str(stopped)), status)
    missing = counts[ImportOutcome.CONFLICT] + counts[ImportOutcome.LEFT_OUT]
    return EXIT_INCOMPLETE if missing else 0


def _parse_conflict_policy(context: Context) -> ImportOutcome:
    """
    Validate the flags, and return what to do if a key exists with other content.

    :raises CommandError: if the flags are invalid.
    """
    if context.is_set("overwrite") and context.is_set("skip"):
        raise CommandError("import: --overwrite and --skip are mutually exclusive")
    if context.is_set("overwrite"):
        return ImportOutcome.REPLACED
    return ImportOutcome.SKIPPED if context.is_set("skip") else ImportOutcome.CONFLICT


@contextmanager
def _open_input(context: Context) -> Iterator[BinaryIO]:
    """
    Open the input as a seekable file, because it is read twice.

    A pipe is first copied to a temporary file.

    :raises CommandError: if the input cannot be opened.
    """
    path = context.args[0]
    try:
        if path == "-":
            file = _spool_to_temporary_file(context.streams.stdin)
        else:
            file = open(path, "rb")  # noqa: SIM115 -- closed below
            if not file.seekable():
                with file as pipe:
                    file = _spool_to_temporary_file(pipe)
    except OSError as error:
        raise CommandError(f"import: {path}: {error_text(error)}") from None
    with file:
        yield file


def _spool_to_temporary_file(source: BinaryIO) -> BinaryIO:
    """Copy an unseekable stream to an anonymous temporary file."""
    file = cast(BinaryIO, tempfile.TemporaryFile())  # noqa: SIM115 -- closed by the caller
    shutil.copyfileobj(source, file)
    file.seek(0)
    return file
