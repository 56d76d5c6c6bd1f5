"""The context of a running command: arguments, flags, streams and the cluster."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from functools import cached_property
from typing import TYPE_CHECKING, TypeVar

from kvd.kvctl.command import Command
from kvd.kvctl.errors import Failed
from kvd.kvctl.flags import Value
from kvd.kvctl.streams import Streams

if TYPE_CHECKING:
    from kvd.kvctl.cluster import Cluster

T = TypeVar("T")


class Context:
    """
    The context of one command that was typed.

    :param path: the commands from the program to this one, its name last.
    :param args: the words behind the flags.
    :param values: values of the command's flags and of the global ones, by first names.
    :param environ: environment of the process.
    :ivar closing: has what the command's end closes, however it ends.
    """

    def __init__(
        self,
        path: Sequence[Command],
        args: Sequence[str],
        values: Mapping[str, Value],
        streams: Streams,
        environ: Mapping[str, str],
    ) -> None:
        self.path = tuple(path)
        self.args = tuple(args)
        self.streams = streams
        self.environ = environ
        self._values = values
        self.closing = ExitStack()

    def arguments(self, count: int, expected: str) -> tuple[str, ...]:
        """
        The command's arguments, if there are so many.

        :param expected: message for any other number of them.
        :raises Failed: there are more, or fewer.
        """
        if len(self.args) != count:
            raise Failed(expected)
        return self.args

    def text(self, flag: str) -> str:
        """A flag's text; flags are looked up by their first name, without dashes."""
        return self._value(flag, str)

    def number(self, flag: str) -> int:
        """A flag's whole number."""
        return self._value(flag, int)

    def seconds(self, flag: str) -> float:
        """A flag's duration."""
        return self._value(flag, float)

    def on(self, flag: str) -> bool:
        """True if a switch is given."""
        return self._value(flag, bool)

    def texts(self, flag: str) -> tuple[str, ...]:
        """All texts of a flag that may be given several times."""
        return self._value(flag, tuple)

    def _value(self, flag: str, kind: type[T]) -> T:
        value = self._values[flag]
        if type(value) is not kind:
            raise TypeError(f"the value of --{flag} is not of type {kind.__name__}")
        return value

    @property
    def output(self) -> str:
        """
        The output format: ``simple``, ``extended``, ``json``, or another word that was
        given.
        """
        return self.text("output")

    @cached_property
    def cluster(self) -> Cluster:
        """
        The cluster, connected and synced at its first use: as etcdctl's commands do
        that first, even before they check their arguments.

        :raises Failed: there is none to be reached.
        """
        return self.connect()

    def connect(self, *, sync: bool = True) -> Cluster:
        """
        Connect to the cluster once more; etcdctl makes some of its commands' clients
        for each request.

        :raises Failed:
        """
        from kvd.kvctl.cluster_access import connect  # noqa: PLC0415 -- help needs none

        return connect(self, sync=sync)

    def say(self, *lines: str) -> None:
        """Print lines of the result."""
        self.streams.out.writelines(f"{line}\n" for line in lines)

    def warn(self, line: str) -> None:
        """Print a line to standard error."""
        self.streams.warn(line)
