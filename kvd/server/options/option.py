"""The description of an option."""

from __future__ import annotations

from collections.abc import Mapping

import attrs

from kvd.config import Config
from kvd.server.options.values import Boolean, Integer, ValueType

_LOGGED_CHARS_MAX = 100


@attrs.frozen
class Option:
    """
    One option; the same name in a file, as ``--name`` and as ``KVD_NAME``.

    :ivar default: shown, where it follows from other options.
    :ivar kvd_only: kvd's own, so ``ETCD_`` variables do not set it.
    :ivar difference: difference from etcd 3.4, empty when there is none.
    :ivar old_names: names of the option in older versions of etcd.
    :ivar reached: effect of reaching a limit, and what clients see of it.
    """

    name: str
    kind: ValueType
    meaning: str
    default: str = ""
    kvd_only: bool = False
    difference: str = ""
    old_names: tuple[str, ...] = ()
    reached: str = ""

    @property
    def field(self) -> str:
        """The attribute of :class:`kvd.config.Config` for this option."""
        return self.name.replace("-", "_")

    @property
    def boolean(self) -> bool:
        """True if ``--name`` alone means true."""
        return isinstance(self.kind, Boolean)

    @property
    def default_text(self) -> str:
        return self.default or self.kind.show(getattr(Config(), self.field))


def kvd_option(
    name: str, kind: ValueType, meaning: str, *, reached: str = ""
) -> Option:
    """Describe an option that etcd does not have."""
    return Option(name, kind, meaning, kvd_only=True, reached=reached)


def in_bytes(minimum: int, maximum: int) -> Integer:
    return Integer(minimum, maximum, "bytes")


def in_milliseconds(minimum: int, maximum: int) -> Integer:
    return Integer(minimum, maximum, "ms")


@attrs.frozen
class Setting:
    """
    The text of an option with its source.

    :ivar where: origin, for the operator: ``kvd.yml:3``, ``environment variable KVD_NAME``.
    :ivar nested: a mapping stood there, for which no option of ours has a use.
    :ivar flag: true if it is from the command line.
    :ivar number: the digits of a whole number in a file, however it was written;
        empty for anything else.
    """

    text: str
    where: str
    nested: bool = False
    flag: bool = False
    number: str = ""


def format_problem(
    given: Mapping[str, Setting], option: str, message: str, *, source: str = ""
) -> str:
    """
    Describe a problem in one line: the option, what was expected, what was found, and
    where.

    :param source: the option that was found, if it is another one.
    """
    setting = given.get(source or option)
    if setting is None:
        return f"{option}: {message}"
    return f"{option}: {message} (got {quote_for_log(setting.text)}, {setting.where})"


def quote_for_log(text: str) -> str:
    """Quote a text for a log line, without control characters and shortened."""
    cut = text if len(text) <= _LOGGED_CHARS_MAX else text[:_LOGGED_CHARS_MAX] + "..."
    return '"' + "".join(c if c.isprintable() else ascii(c)[1:-1] for c in cut) + '"'
