"""A persistent shell and background processes for running documented commands."""

import os
import re
import signal
import subprocess
from collections.abc import Mapping, Sequence
from itertools import count
from pathlib import Path

import attrs

from tests.support.forked_member import ForkedMember
from tests.support.pages import Line
from tests.support.polling import until


@attrs.define
class BackgroundProcess:
    """A documented command that runs in the background, and its log file."""

    line: Line
    process: subprocess.Popen[bytes] | ForkedMember
    log: Path

    @classmethod
    def start(
        cls,
        line: Line,
        directory: Path,
        environment: Mapping[str, str],
        log: Path,
        shell: Sequence[str] = ("bash",),
    ) -> BackgroundProcess:
        """Start a command in its own process group, which :func:`kill` ends."""
        with log.open("wb") as output:
            process = subprocess.Popen(
                [*shell, "-c", f"exec {line.command}"],
                cwd=directory,
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                start_new_session=True,
            )
        return cls(line, process, log)

    def output(self) -> str:
        return self.log.read_text()

    def wait_for_output(self, text: str) -> None:
        """Wait until the output contains ``text``. Fail if the process exits first."""

        def output() -> bool:
            ended = self.process.poll() is not None
            found = text in self.output()
            assert found or not ended, self.output()
            return found

        until(output, self.output)

    def wait_for_documented_output(self) -> None:
        """Wait until the output matches the documented output."""
        pattern = self.line.pattern()
        until(
            lambda: pattern.fullmatch(trimmed(self.output())) is not None,
            lambda: f"$ {self.line.command}\n{self.output()}\nnot\n{self.line.shown}",
        )


def trimmed(text: str) -> str:
    """
    Strip trailing whitespace from each line, and leading and trailing blank lines.
    """
    lines = "\n".join(line.rstrip() for line in text.splitlines()).strip("\n")
    return f"{lines}\n" if lines else ""


class Terminal:
    """
    A shell whose variables, functions and working directory persist between commands.

    :param shell: the command that starts the shell.
    """

    def __init__(
        self,
        directory: Path,
        environment: dict[str, str],
        log: Path,
        shell: Sequence[str] = ("bash",),
    ) -> None:
        self.log = log
        self.status = 0
        self._numbers = count(1)
        self._read = 0
        with open(log, "wb") as out:
            self.process = subprocess.Popen(
                shell,
                cwd=directory,
                env=environment,
                stdin=subprocess.PIPE,
                stdout=out,
                stderr=out,
                start_new_session=True,
            )

    def type(self, command: str) -> str:
        """Run a command to completion, save its exit status, and return its output."""
        mark = f"end of line {next(self._numbers)}"
        assert self.process.stdin is not None
        self.process.stdin.write(
            f"(exit {self.status})\n{{ {command}\n}} < /dev/null\n"
            f"printf '\\n-- %s: %d\\n' '{mark}' $?\n".encode()
        )
        self.process.stdin.flush()
        end = re.compile(rf"\n-- {mark}: (\d+)\n")
        until(
            lambda: end.search(self._output()) is not None,
            lambda: f"$ {command}\n{self._output()}",
        )
        output = self._output()
        found = end.search(output)
        assert found is not None
        self._read += len(output[: found.end()].encode())
        self.status = int(found[1])
        return output[: found.start()]

    def close(self) -> None:
        """Kill the shell and its background jobs."""
        assert self.process.stdin is not None
        kill(self.process)
        self.process.stdin.close()

    def _output(self) -> str:
        return self.log.read_bytes()[self._read :].decode()


def kill(process: subprocess.Popen[bytes] | ForkedMember) -> None:
    if process.poll() is None:
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()
