"""Bars: on a terminal, and nowhere else."""

from __future__ import annotations

import io

from kvd.cli.kvctl.progress import progress_bar
from tests.cli.kvctl.fake_transport import context_of


class Terminal(io.StringIO):
    def isatty(self):
        return True


def shown(err, total):
    context = context_of("export -")
    context.streams = context.streams._replace(err=err)
    with progress_bar(context, "export", total) as advance:
        advance(1)
        advance(2)
    return err.getvalue()


def test_a_script_sees_no_bar():
    assert shown(io.StringIO(), 2) == ""


def test_a_terminal_sees_one_and_then_it_is_gone():
    for total in (2, None):
        text = shown(Terminal(), total)
        assert "export" in text
        assert text.endswith("\x1b[2K")
        assert "\x1b[?25h" in text


def test_lines_that_are_written_meanwhile_stay_above_it():
    context = context_of("export -")
    err = Terminal()
    streams = context.streams = context.streams._replace(err=err)
    with progress_bar(context, "export", 2) as advance:
        advance(1, 3, "v2 /[/a]")
        context.warn("waiting")
    assert context.streams is streams
    before, after = err.getvalue().split("waiting\n")
    assert before.endswith("\x1b[2K")  # the bar is gone, and comes again below
    assert "v2 /[/a]" in after
