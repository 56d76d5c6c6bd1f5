"""
The commands of kvctl, declared as help shows them; parsing, help and completion are made of
that.

::

    get <key>                 show the value of a key
        --quorum, -q          read through the leader and a majority: never stale

        More than a line about the command, for its own help.
    member                    list, add, remove and update members
    member add <name> <url>   add a new member, before it is started
"""

from __future__ import annotations

import re
import textwrap
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import ExitStack
from functools import cached_property
from typing import TYPE_CHECKING, NamedTuple, TypeVar

from kvd import __version__
from kvd.cli.kvctl.errors import CommandError
from kvd.cli.kvctl.flags import Flag, FlagValue, parse_flag_declarations
from kvd.cli.kvctl.streams import Streams

if TYPE_CHECKING:
    from kvd.cli.kvctl.cluster import Cluster


CommandHandler = Callable[["Context"], int | None]
"""Carries a command out; returns its exit status, None for 0."""
T = TypeVar("T")


class Command(NamedTuple):
    """
    One command, or a group of them.

    :ivar name: the word that is typed.
    :ivar help: one line.
    :ivar run: function that carries it out, or raises
        :class:`kvd.cli.kvctl.errors.CommandError`; None for a group.
    :ivar arguments: arguments as its usage shows them, such as ``<key> <value>``.
    :ivar flags: its own, beside ``--help``.
    :ivar subcommands: commands of a group.
    :ivar about: more than a line, for its own help.
    :ivar aliases: other words for it.
    """

    name: str
    help: str
    run: CommandHandler | None = None
    arguments: str = ""
    flags: tuple[Flag, ...] = ()
    subcommands: tuple[Command, ...] = ()
    about: str = ""
    aliases: tuple[str, ...] = ()

    def is_named(self, word: str) -> bool:
        """True if the word is the command's name or an alias."""
        return word == self.name or word in self.aliases


def parse_commands(text: str, run: Mapping[str, CommandHandler]) -> tuple[Command, ...]:
    """
    Parse declarations of commands, a group before its own.

    :param run: functions that carry them out, by all of its words.
    """
    found: dict[str, Command] = {}
    for declaration in re.split(r"\n(?=\S)", text.strip()):
        first, _, below = declaration.partition("\n")
        usage, help_text = re.split("  +", first, maxsplit=1)
        words = [part for part in usage.split() if part[0] not in "<["]
        lines = textwrap.dedent(below).splitlines()
        command = Command(
            words[-1],
            help_text,
            run.get(" ".join(words)),
            " ".join(usage.split()[len(words) :]),
            parse_flag_declarations(part for part in lines if part.startswith("-")),
            about="\n".join(part for part in lines if not part.startswith("-")).strip(),
        )
        if len(words) > 1:
            group = found[words[0]]
            command = group._replace(subcommands=(*group.subcommands, command))
        found[words[0]] = command
    return tuple(found.values())


def format_help(path: Sequence[Command]) -> str:
    """
    The help of the program, of a group of commands, or of one command.

    :param path: the commands from the program to this one.
    """
    command, name = path[-1], " ".join(subcommand.name for subcommand in path)
    version = f" {__version__}" if len(path) == 1 else ""
    flags = " [flags]" if command.flags else ""
    arguments = command.arguments
    if command.subcommands:
        arguments = "command [flags] [arguments]"
    sections = {
        "usage": [f"{name}{flags} {arguments}".rstrip()],
        "commands": align_columns(
            (", ".join((subcommand.name, *subcommand.aliases)), subcommand.help)
            for subcommand in command.subcommands
        ),
        "flags": align_columns(map(_flag_help_row, command.flags)),
        "about": command.about.strip().splitlines(),
    }
    lines = [f"{name}{version}: {command.help}"]
    for title, section in sections.items():
        if section:
            lines += ["", f"{title}:", *(f"  {line}".rstrip() for line in section)]
    return "\n".join(lines) + "\n"


def _flag_help_row(flag: Flag) -> tuple[str, str]:
    names = f"{', '.join(flag.dashed_names)} {flag.placeholder}".rstrip()
    default = f" (default: {flag.default})" if flag.default else ""
    return names, f"{flag.help}{default}"


def align_columns(rows: Iterable[Sequence[str]]) -> list[str]:
    """The lines of a table; two blanks stand between its columns."""
    rows = list(rows)
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    return ["  ".join(map(str.ljust, cells, widths)).rstrip() for cells in rows]


class Context:
    """
    The context of one command that was typed.

    :param path: the commands from the program to this one, its name last.
    :param args: the words behind the flags.
    :param values: values of the command's flags and of the global ones, by first names.
    :param environ: environment of the process.
    :param connect: connects to the cluster; its second argument is ``sync``.
    :ivar closing: has what the command's end closes, however it ends.
    """

    def __init__(
        self,
        path: Sequence[Command],
        args: Sequence[str],
        values: Mapping[str, FlagValue],
        streams: Streams,
        environ: Mapping[str, str],
        connect: Callable[[Context, bool], Cluster],
    ) -> None:
        self.path = tuple(path)
        self.args = tuple(args)
        self.streams = streams
        self.environ = environ
        self._values = values
        self._connect = connect
        self.closing = ExitStack()

    def arguments(self, count: int, expected: str) -> tuple[str, ...]:
        """
        The command's arguments, if there are so many.

        :param expected: message for any other number of them.
        :raises Failed: there are more, or fewer.
        """
        if len(self.args) != count:
            raise CommandError(expected)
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

    def is_set(self, flag: str) -> bool:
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
        return self._connect(self, sync)

    def print_lines(self, *lines: str) -> None:
        """Print lines of the result."""
        self.streams.out.writelines(f"{line}\n" for line in lines)

    def warn(self, line: str) -> None:
        """Print a line to standard error."""
        self.streams.warn(line)
