"""Types that describe a configuration option and a value given for it."""

from __future__ import annotations

from collections.abc import Mapping

import attrs

from kvd.base.gocompat.strings import printable
from kvd.config import Config
from kvd.server.options.values import Boolean, Integer, ValueType

_LOGGED_CHARS_MAX = 100


@attrs.frozen
class Option:
    """
    A configuration option, set as ``name`` in a file, ``--name`` or ``KVD_NAME``.

    :ivar default: the default to document, if it depends on other options.
    :ivar kvd_only: True if etcd has no such option, so no ``ETCD_`` variable sets it.
    :ivar difference: how the option differs from etcd 3.4, or an empty string.
    :ivar old_names: the option's names in older etcd versions.
    :ivar reached: for a limit, what happens and what clients see when it is reached.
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
    def config_field(self) -> str:
        """
        The name of the :class:`kvd.config.Config` attribute that holds this option.
        """
        return self.name.replace("-", "_")

    @property
    def boolean(self) -> bool:
        """True if the flag ``--name`` may be given without a value, meaning true."""
        return isinstance(self.kind, Boolean)

    @property
    def default_text(self) -> str:
        return self.default or self.kind.format(getattr(Config(), self.config_field))


def kvd_option(
    name: str, kind: ValueType, meaning: str, *, reached: str = ""
) -> Option:
    """Define an option that exists only in kvd, not in etcd."""
    return Option(name, kind, meaning, kvd_only=True, reached=reached)


def bytes_type(minimum: int, maximum: int) -> Integer:
    return Integer(minimum, maximum, "bytes")


def milliseconds_type(minimum: int, maximum: int) -> Integer:
    return Integer(minimum, maximum, "ms")


@attrs.frozen
class Setting:
    """
    The unparsed value of an option, and its source.

    :ivar where: the source for messages, such as ``kvd.yml:3`` or
        ``environment variable KVD_NAME``.
    :ivar nested: True if the value was a YAML mapping, which no kvd option accepts.
    :ivar flag: True if the value came from the command line.
    :ivar number: the value in plain digits if it was an integer in a file, otherwise an
        empty string.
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
    Format a one-line error with the option, the message, the value and its source.

    :param source: the option whose value to show, if it is not ``option``.
    """
    setting = given.get(source or option)
    if setting is None:
        return f"{option}: {message}"
    return f"{option}: {message} (got {quote_for_log(setting.text)}, {setting.where})"


def quote_for_log(text: str) -> str:
    """Quote and truncate text for a log message, and escape its control characters."""
    start, scheme, rest = text.partition("s3://")
    if "@" in rest:  # Hide credentials that were put into an S3 URL by mistake.
        text = f"{start}{scheme}...@{rest.rpartition('@')[2]}"
    cut = text if len(text) <= _LOGGED_CHARS_MAX else text[:_LOGGED_CHARS_MAX] + "..."
    return f'"{printable(cut)}"'
