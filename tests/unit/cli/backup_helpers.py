"""Runs ``kvd backup`` in the test's own process."""

import io
from functools import partial

from kvd.cli import backup
from kvd.cli.kvctl.command import CliCommand
from kvd.cli.kvctl.program import run_kvd_subcommand
from kvd.cli.kvctl.streams import Streams


class BackupRunner:
    """Runs the backup command in-process and captures its output."""

    def __init__(self, directory):
        self.directory = directory
        self.out = ""
        self.err = ""

    def path(self, name):
        return str(self.directory / name)

    def run(self, *arguments, **others):
        made = CliCommand("backup", partial(backup.run, **others), "", *backup._OPTIONS)
        out, err = io.StringIO(), io.StringIO()
        status = run_kvd_subcommand(made, arguments, Streams(io.BytesIO(), out, err))
        self.out, self.err = out.getvalue(), err.getvalue()
        return status

    def backup(self, *arguments, data="d", to="b", **others):
        directories = ("--data-dir", self.path(data), "--backup-dir", self.path(to))
        return self.run(*directories, *arguments, **others)
