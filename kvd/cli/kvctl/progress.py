"""A progress bar, on a terminal and nowhere else."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, TextIO, cast

if TYPE_CHECKING:
    from kvd.cli.kvctl.command import Context

ProgressCallback = Callable[..., object]
"""
Takes the amount that is done so far; then the total and the text before the bar, if they are
others now.
"""


@contextmanager
def progress_bar(
    context: Context, label: str, total: float | None
) -> Iterator[ProgressCallback]:
    """
    Show a progress bar on standard error, so that the result may go elsewhere. Lines that the
    command writes there meanwhile appear above it.

    :param total: None if it is unknown.
    """
    streams = context.streams
    if not streams.err.isatty():
        yield lambda *_: None
        return
    from rich.console import Console  # noqa: PLC0415 -- on a terminal only
    from rich.file_proxy import FileProxy  # noqa: PLC0415
    from rich.markup import escape  # noqa: PLC0415
    from rich.progress import Progress  # noqa: PLC0415

    console = Console(file=streams.err)
    # Some are shown for days: four pictures a second take little processor time.
    with Progress(console=console, transient=True, refresh_per_second=4) as progress:
        task = progress.add_task(label, total=total)
        above = cast(TextIO, FileProxy(console, streams.err))
        context.streams = streams._replace(err=above)
        try:
            yield lambda done, total=None, label=label: progress.update(
                task, completed=done, total=total, description=escape(label)
            )
        finally:
            context.streams = streams
