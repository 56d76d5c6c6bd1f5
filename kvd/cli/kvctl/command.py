"""
Command declarations, help output, and the context in which a command runs.

Commands are declared in the same layout as their help. Parsing, help and shell
completion are all derived from the declaration::

    get <key>                 show the value of a key
        --quorum, -q          use a linearizable read, which is never stale
        A longer description, shown in the command's own help.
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
"""The function that implements a command. It returns the exit status, or None for 0."""
T = TypeVar("T")


class Command(NamedTuple):
    """
    A kvctl command, or a group of subcommands.

    :ivar name: the command's name on the command line.
    :ivar help: one-line summary.
    :ivar run: the handler, which may raise :class:`kvd.cli.kvctl.errors.CommandError`.
        None for a group.
    :ivar arguments: positional arguments as shown in the usage line, such as
        ``<key> <value>``.
    :ivar flags: the command's own flags, excluding ``--help``.
    :ivar subcommands: the commands in a group.
    :ivar about: longer description, shown in the command's own help.
    :ivar aliases: alternative names.
    """

    name: str
    help: str
    run: CommandHandler | None = None
    arguments: str = ""
    flags: tuple[Flag, ...] = ()
    subcommands: tuple[Command, ...] = ()
    about: str = ""
    aliases: tuple[str, ...] = ()

    def find(self, word: str) -> Command | None:
        """Return the subcommand that has this name or alias, if there is one."""
        return next((it for it in self.subcommands if word in it.names), None)

    @property
    def names(self) -> tuple[str, ...]:
        """The command's name, followed by its aliases."""
        return self.name, *self.aliases


def parse_commands(text: str, run: Mapping[str, CommandHandler]) -> tuple[Command, ...]:
    """
    Parse command declarations. A group must be declared before its subcommands.

    :param run: handlers keyed by full command name, such as ``member add``.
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
    Format the help text of the program, a command group or a single command.

    :param path: the commands from the root command to this one.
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
            (", ".join(it.names), it.help) for it in command.subcommands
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
    """Format table rows as lines with aligned columns, separated by two spaces."""
    rows = list(rows)
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    return ["  ".join(map(str.ljust, cells, widths)).rstrip() for cells in rows]


class Context:
    """
    The arguments, flags, streams and cluster connection of one command invocation.

    :param path: the commands from the root command to the one being run.
    :param args: the positional arguments.
    :param values: values of the command's flags and the global flags, keyed by primary
        name.
    :param environ: the process environment.
    :param connect: connects to the cluster. Its second argument is ``sync``.
    :ivar closing: cleanup callbacks that run when the command exits, even on error.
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

    def require_arguments(self, count: int, expected: str) -> tuple[str, ...]:
        """
        Return the positional arguments, checking that there are exactly ``count``.

        :param expected: the error message for any other number of arguments.
        :raises CommandError: if the number of arguments is wrong.
        """
        if len(self.args) != count:
            raise CommandError(expected)
        return self.args

    def string_flag(self, flag: str) -> str:
        """Return the value of a string flag, given its primary name without dashes."""
        return self._flag_value(flag, str)

    def int_flag(self, flag: str) -> int:
        """Return the value of an integer flag."""
        return self._flag_value(flag, int)

    def duration_flag(self, flag: str) -> float:
        """Return the value of a duration flag, in seconds."""
        return self._flag_value(flag, float)

    def is_set(self, flag: str) -> bool:
        """Return the value of a boolean flag."""
        return self._flag_value(flag, bool)

    def repeated_flag(self, flag: str) -> tuple[str, ...]:
        """Return all values of a repeatable flag."""
        return self._flag_value(flag, tuple)

    def _flag_value(self, flag: str, kind: type[T]) -> T:
        value = self._values[flag]
        if type(value) is not kind:
            raise TypeError(f"the value of --{flag} is not of type {kind.__name__}")
        return value

    @property
    def output(self) -> str:
        """The value of ``--output``, normally ``simple``, ``extended`` or ``json``."""
        return self.string_flag("output")

    @cached_property
    def cluster(self) -> Cluster:
        """
        The cluster client. The first access connects and discovers the members' URLs.

        Like etcdctl, commands access it before they validate their arguments.

        :raises CommandError: if the cluster is unreachable.
        """
        return self.connect()

    def connect(self, *, sync: bool = True) -> Cluster:
        """
        Open a new connection to the cluster, independent of :attr:`cluster`.

        etcdctl also creates a new client per request for some commands.

        :raises CommandError: if the flags are invalid or the cluster is unreachable.
        """
        return self._connect(self, sync)

    def print_lines(self, *lines: str) -> None:
        """Print lines to standard output."""
        self.streams.out.writelines(f"{line}\n" for line in lines)

    def warn(self, line: str) -> None:
        """Print a line to standard error."""
        self.streams.warn(line)
