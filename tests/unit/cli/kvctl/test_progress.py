"""Tests for the progress bar, which appears only on a terminal."""

import io

from kvd.cli.kvctl.progress import progress_bar
from tests.unit.cli.kvctl.fake_transport import Terminal, make_context


def render_bar(err, total):
    context = make_context("export -")
    context.streams = context.streams._replace(err=err)
    with progress_bar(context, "export", total) as advance:
        advance(1)
        advance(2)
    return err.getvalue()


def test_no_progress_bar_without_a_terminal():
    assert render_bar(io.StringIO(), 2) == ""


def test_progress_bar_is_shown_and_erased_on_a_terminal():
    for total in (2, None):
        text = render_bar(Terminal(), total)
        assert "export" in text
        assert text.endswith("\x1b[2K")
        assert "\x1b[?25h" in text


def test_warnings_are_printed_above_the_progress_bar():
    context = make_context("export -")
    err = Terminal()
    streams = context.streams = context.streams._replace(err=err)
    with progress_bar(context, "export", 2) as advance:
        advance(1, 3, "v2 /[/a]")
        context.warn("waiting")
    assert context.streams is streams
    before, after = err.getvalue().split("waiting\n")
    assert before.endswith("\x1b[2K")  # the bar is erased and redrawn below
    assert "v2 /[/a]" in after
