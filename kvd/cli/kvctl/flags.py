"""
Parses flags as etcdctl does, following Go's ``flag`` package and ``urfave/cli``.

A flag starts with one or two dashes. Its value follows an ``=`` or is the next word,
but a boolean flag takes a value only with ``=``. Parsing stops at the first positional
argument or after ``--``. A command's own flags may also follow its arguments, because
they are first moved to the front.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Final, NamedTuple

from kvd.base.gocompat.flags import (
    FlagError,
    parse_duration_seconds,
    pop_flag,
    undefined_flag_error,
)
from kvd.base.gocompat.strings import quote
from kvd.cli.kvctl.errors import CommandError

FlagValue = bool | str | int | float | tuple[str, ...]


_INTEGER_PLACEHOLDERS: Final = frozenset(
    {"bytes", "days", "index", "number", "seconds"}
)
_DECLARATION: Final = re.compile(
    r"(-[^\s,]+(?:, -[^\s,]+)*)(?: ([^\s=]+)(?:=(\S+))?)?  +(\S.*)"
)


class Flag(NamedTuple):
    """
    A command-line flag.

    :ivar names: names without dashes. Commands look the flag up by the first (primary)
        name.
    :ivar help: one-line description.
    :ivar placeholder: the value's name in help, which also determines its type. It is
        empty for a boolean flag, and ends with ``...`` for a repeatable flag.
    :ivar default: the default value as it would be typed. If empty, the default is the
        type's zero value.
    """

    names: tuple[str, ...]
    help: str
    placeholder: str = ""
    default: str = ""

    @property
    def name(self) -> str:
        return self.names[0]

    @property
    def dashed_names(self) -> tuple[str, ...]:
        """The flag's names as they are typed, with leading dashes."""
        return tuple(f"-{n}" if len(n) == 1 else f"--{n}" for n in self.names)

    @property
    def kind(self) -> type[FlagValue]:
        """The Python type of the flag's value. A duration is a float, in seconds."""
        if not self.placeholder:
            return bool
        if self.placeholder.endswith("..."):
            return tuple
        if self.placeholder == "duration":
            return float
        return int if self.placeholder in _INTEGER_PLACEHOLDERS else str

    @property
    def default_value(self) -> FlagValue:
        """The flag's value if it does not appear on the command line."""
        return _PARSERS[self.kind](self.default) if self.default else self.kind()


def parse_flag_declarations(lines: Iterable[str]) -> tuple[Flag, ...]:
    """
    Parse flag declarations, which use the same layout as the help output.

    ::

        --recursive, -r          list subdirectories, too
        --timeout duration=2s    timeout for each request to an endpoint
    """
    flags = []
    for line in lines:
        declared = _DECLARATION.fullmatch(line)
        if declared is None:
            raise ValueError(
                f"malformed flag declaration, expected a flag and its help text: {line}"
            )
        names, placeholder, default, help_text = declared.groups("")
        without_dashes = tuple(re.findall("-+([^ ,]+)", names))
        flags.append(Flag(without_dashes, help_text, placeholder, default))
    return tuple(flags)


def parse(
    flags: Sequence[Flag],
    words: Sequence[str],
    before: Mapping[str, FlagValue] | None = None,
) -> tuple[dict[str, FlagValue], list[str]]:
    """
    Parse flags up to the first positional argument.

    :param before: values of flags that appeared earlier on the command line.
    :return: the values of all flags keyed by primary name, and the remaining words.
    :raises CommandError: if a flag is unknown or has an invalid value.
    """
    known = {name: flag for flag in flags for name in flag.names}
    values = {flag.name: flag.default_value for flag in flags} | dict(before or {})
    rest = list(words)

    def takes_value(name: str) -> bool:
        if name not in known:
            raise undefined_flag_error(name)
        return bool(known[name].placeholder)

    while rest and len(rest[0]) >= 2 and rest[0][0] == "-":
        if rest[0] == "--":
            del rest[0]
            break
        try:
            name, text = pop_flag(rest, takes_value)
        except FlagError as error:
            raise CommandError(str(error)) from None
        flag = known[name]
        value = True if text is None else _parse_value(flag, name, text)
        earlier = values[flag.name]
        if isinstance(value, tuple) and isinstance(earlier, tuple):
            value = earlier + value
        values[flag.name] = value
    return values, rest


def move_flags_to_front(
    flags: Sequence[Flag], words: Sequence[str], *, strictly: bool = False
) -> list[str]:
    """
    Move the command's flags before its positional arguments, as urfave/cli 1.22 does.

    The word after a flag moves with it, even after a boolean flag. ``--`` is placed
    before the remaining words.

    :param strictly: True for etcdctl 3's rules: a boolean flag does not take the next
        word with it, and unknown flags are moved too.
    """
    names = {name for flag in flags for name in flag.names}
    switches = {name for flag in flags if not flag.placeholder for name in flag.names}
    moved: list[str] = []
    stay: list[str] = []
    may_be_text = False
    for number, word in enumerate(words):
        name = _flag_name(word)
        known = bool(name) if strictly else name in names
        if may_be_text and (strictly or not known):
            may_be_text = False
            moved.append(word)
        elif word == "--":
            stay = ["--", *stay, *words[number + 1 :]]
            break
        elif known:
            moved.append(word)
            may_be_text = "=" not in word and not (strictly and name in switches)
        else:
            stay.append(word)
    return moved + stay


def _flag_name(word: str) -> str:
    """Return the flag name in a word, or an empty string if the word is not a flag."""
    if not word.startswith("-"):
        return ""
    return word.removeprefix("--").removeprefix("-").partition("=")[0]


def _parse_value(flag: Flag, name: str, text: str) -> FlagValue:
    try:
        return _PARSERS[flag.kind](text)
    except ValueError:
        shown = quote(text.encode("utf-8", "surrogateescape"))
        expected = flag.placeholder or "true or false"
        text = f"invalid value {shown} for flag -{name}: expected {expected}"
        raise CommandError(text) from None


def _parse_bool(text: str) -> bool:
    if text.lower() not in {"1", "t", "true", "0", "f", "false"}:
        raise ValueError(text)
    return text.lower() in {"1", "t", "true"}


def _parse_int64(text: str) -> int:
    """Parse a signed 64-bit integer in decimal, ``0x``, ``0o`` or ``0b`` notation."""
    value = int(text, 0)
    if not -(2**63) <= value < 2**63:
        raise ValueError(text)
    return value


# The parser for each type of flag value. Each raises ValueError for invalid input.
_PARSERS: Final[dict[type[FlagValue], Callable[[str], FlagValue]]] = {
    bool: _parse_bool,
    str: str,
    tuple: lambda text: (text,),
    int: _parse_int64,
    float: parse_duration_seconds,
}


GLOBAL_FLAGS: Final = parse_flag_declarations(
    """\
--api version               API version: 2 or 3 (default: KVCTL_API, ETCDCTL_API, or 2)
--debug                     print each request to standard error, as a curl command line
--no-sync                   use only the given endpoints; do not discover the members' client URLs
--output, -o, --write-out, -w format=simple  output format: simple, extended (v2 only) or json
--discovery-srv, -D domain  find the endpoints in this domain's DNS SRV records
--insecure-discovery        also use SRV records of endpoints without TLS
--peers, -C urls            deprecated alias of --endpoints
--endpoint urls             deprecated alias of --endpoints
--endpoints urls            comma-separated client URLs of the members (default: http://127.0.0.1:2379,http://127.0.0.1:4001)
--cert-file, --cert file            client certificate
--key-file, --key file             private key of the client certificate
--ca-file, --cacert file              CA certificates that verify the servers' certificates
--username, -u, --user name[:password]  user name and password; kvctl prompts for a missing password
--timeout duration=2s       timeout for each request to an endpoint
--total-timeout, --command-timeout duration=5s  timeout for the whole command; does not apply to watches
--response-bytes-max bytes=1073741824  maximum size of a response""".splitlines()  # noqa: E501
)
