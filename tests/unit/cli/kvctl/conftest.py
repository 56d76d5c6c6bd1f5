"""Helpers that run kvctl in-process and capture its output."""

from __future__ import annotations

import io
from typing import NamedTuple

import pytest

from kvd.cli.kvctl import program
from kvd.cli.kvctl.streams import Streams


class CommandResult(NamedTuple):
    status: int
    out: str
    err: str


def run_kvctl(
    *words: str,
    stdin: bytes = b"",
    environ: dict[str, str] | None = None,
    is_etcdctl: bool = False,
):
    """Run a kvctl command line, and return its exit status and output."""
    streams = Streams(io.BytesIO(stdin), io.StringIO(), io.StringIO())
    status = program.run(words, environ or {}, streams, is_etcdctl=is_etcdctl)
    return CommandResult(status, streams.out.getvalue(), streams.err.getvalue())


@pytest.fixture
def kvctl():
    return run_kvctl


def all_commands(api):
    """Yield the words and the declaration of each command and group of an API."""
    root = program.Program({})
    root.make_context("kvctl", ["--api", api])
    waiting = [(("--api", api), root)]
    for words, command in waiting:
        yield words, command
        for name, child in getattr(command, "commands", {}).items():
            waiting.append(((*words, name), child))
