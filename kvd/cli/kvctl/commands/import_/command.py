"""``kvctl import``: writes the keys in an export file to a cluster."""

import shlex
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from kvd.base.gocompat.strings import printable
from kvd.base.utf8 import to_bytes
from kvd.cli.kvctl.command import Context
from kvd.cli.kvctl.commands.import_.importer import Importer, ImportOutcome
from kvd.cli.kvctl.errors import CommandError
from kvd.cli.kvctl.progress import progress_bar
from kvd.cli.kvctl.transfer.file_transfer import connect_end, into_own_part_error
from kvd.cli.kvctl.transfer.import_file import (
    ValidExport,
    open_export,
    read_records,
    records_in_creation_order,
)
from kvd.cli.kvctl.transfer.v2_store import normalize_prefix

EXIT_INCOMPLETE: Final = 1
_OUTCOME: Final = "nothing was imported"
_OTHER_FORMAT_HINT: Final = (
    "kvd restore reads backups and etcd's snapshots, and kvctl apply --format reads "
    "JSON, YAML and TOML"
)


def run(context: Context) -> int:
    """
    Import the file, and return exit status 0, or 1 for conflicts or omitted records.
    """
    on_conflict = _parse_conflict_policy(context)
    api, prefix = context.string_flag("api"), context.string_flag("prefix")
    if prefix and api == "2":
        prefix = normalize_prefix(prefix)
    ordered = not (context.is_set("unordered") or context.is_set("dry-run"))
    with open_export(context, context.args[0], _OUTCOME, _OTHER_FORMAT_HINT) as export:
        file, header, count = export
        if prefix and prefix != header.prefix:
            if api == "3":
                _check_slashes(export, prefix)
            _reject_own_part(export, prefix)
        end = connect_end(context)
        importer = Importer(
            clients=end.clients,
            header=header,
            prefix=prefix or header.prefix,
            otherwise=on_conflict,
            lossy=context.is_set("lossy"),
            dry=context.is_set("dry-run"),
        )
        if ordered:
            start = file.tell()
            end.run(importer.keep_queue_order(read_records(file, api)))
            file.seek(start)
        records = (records_in_creation_order if ordered else read_records)(file, api)
        jobs = context.int_flag("jobs")
        with (
            _report_afterward(context, importer, count),
            progress_bar(context, "import", count) as advance,
        ):
            end.run(importer.run(records, jobs=jobs, ordered=ordered, advance=advance))
    counts = importer.counts
    is_incomplete = counts[ImportOutcome.CONFLICT] or counts[ImportOutcome.LEFT_OUT]
    return EXIT_INCOMPLETE if is_incomplete else 0


def _check_slashes(export: ValidExport, new: str) -> None:
    """Reject a v3 prefix that would lose or double the slash after the old one."""
    old = export.header.prefix
    if old.endswith("/") and new[-1].isalnum():
        raise CommandError(
            printable(f"{_OUTCOME}: {old}KEY would become {new}KEY"),
            hint=f"pass --prefix {shlex.quote(new + '/')}",
        )
    if old.endswith("/") or not new.endswith("/"):
        return
    if old[-1:].isalnum() or _has_key_with(export, f"{old}/"):
        raise CommandError(
            printable(f"{_OUTCOME}: {old}/KEY would become {new}/KEY"),
            hint=printable(f"export again, with --prefix {shlex.quote(old + '/')}"),
        )


def _reject_own_part(export: ValidExport, new: str) -> None:
    """
    Reject a prefix that seems meant to select some of the keys.

    It would receive all the others too, and reveal them to its readers. A prefix that
    the export does not use is a new namespace, and is fine.
    """
    old, part = export.header.prefix, new
    if export.header.api == "2":
        old, part = (f"{path.rstrip('/')}/" for path in (old, new))
    if part != old and part.startswith(old) and _has_key_with(export, part):
        raise into_own_part_error(_OUTCOME, old, new)


def _has_key_with(export: ValidExport, prefix: str) -> bool:
    """Search the export for a key with a prefix, and rewind it."""
    start = to_bytes(prefix)
    records = read_records(export.file, export.header.api)
    # A v2 key has no final slash, and can also be the prefix itself.
    slash = b"/" if export.header.api == "2" else b""
    is_found = any((record.key + slash).startswith(start) for _, record in records)
    export.file.seek(0)
    return is_found


@contextmanager
def _report_afterward(
    context: Context, importer: Importer, count: int
) -> Iterator[None]:
    """Print how many keys were created, replaced or skipped, even after an error."""
    is_interrupted = False
    try:
        yield
    except KeyboardInterrupt:
        is_interrupted = True
        raise
    finally:
        counts = importer.counts.copy()  # The library's thread may still be counting.
        may_be_short = is_interrupted or importer.has_lost_response
        is_exact = not may_be_short or counts.total() == count
        _print_summary(context, counts, count, is_exact=is_exact)
        for note in importer.notes:
            context.warn(f"kvctl: {note}")
        if counts.total() < count and not context.is_set("dry-run"):
            if counts[ImportOutcome.CONFLICT] and not is_interrupted:
                step = "add --overwrite or --skip"
            elif may_be_short:
                step = "run the command again"
            else:
                step = "correct the error and run the command again"
            context.warn(
                f"kvctl: the import stopped; {step} to resume (keys that were already "
                "imported are left unchanged)"
            )


def _print_summary(
    context: Context, counts: Counter[ImportOutcome], records: int, *, is_exact: bool
) -> None:
    """
    Print the number of records with each outcome.

    :param is_exact: False if writes without a response may be missing from the counts.
    """
    is_dry = context.is_set("dry-run")
    if context.output == "json":
        totals = {it.name.lower(): counts[it] for it in ImportOutcome}
        context.print_json(
            {**totals, "records": records, "dry_run": is_dry, "exact": is_exact}
        )
        return
    bound, would = "" if is_exact else "at least ", "would be " if is_dry else ""
    summary = ", ".join(
        f"{bound}{counts[it]} {would}{it.value}" for it in ImportOutcome if counts[it]
    )
    nothing = "nothing imported" if is_exact or is_dry else "nothing confirmed"
    context.print_lines(f"{summary or nothing}; {records} in the file")


def _parse_conflict_policy(context: Context) -> ImportOutcome:
    """
    Validate the flags, and return what to do if a key exists with other content.

    :raises CommandError: if the flags are invalid.
    """
    if context.is_set("overwrite") and context.is_set("skip"):
        raise CommandError("--overwrite and --skip are mutually exclusive")
    if context.is_set("overwrite"):
        return ImportOutcome.REPLACED
    return ImportOutcome.SKIPPED if context.is_set("skip") else ImportOutcome.CONFLICT
