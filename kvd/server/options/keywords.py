"""Builds a configuration from the keyword arguments of an embedding application."""

import os
from collections.abc import Mapping
from typing import Any, Final

import attrs
from twisted.logger import Logger

from kvd.config import Config as PlainConfig
from kvd.config import TokenSigning
from kvd.config.options import BY_NAME
from kvd.config.values import Boolean, InitialCluster, Text, ValueType
from kvd.errors import ConfigError
from kvd.server.options.load import load
from kvd.server.options.names import (
    FILE_FLAGS,
    closest_option_name,
    current_option_name,
)
from kvd.server.options.unsupported_options import UNSUPPORTED_BY_NAME

_log: Final = Logger(__name__)


class Config(PlainConfig):
    """
    The configuration of an embedded member or proxy.

    ::

        Config(name="shop", data_dir="/var/lib/shop/kvd")
        Config(config_file="kvd.yml", election_timeout=2000)

    Each :doc:`option </reference/configuration>` is a keyword argument and a read-only
    attribute, with underscores instead of hyphens. Defaults are derived and values are
    checked as for a configuration file, except that no port is opened by default.
    Environment variables are ignored. Warnings go to Twisted's log.

    :param options: each value is either the text that a file would contain, or a Python
        value: a ``bool``, an ``int`` (milliseconds for a duration), a path, a list, or
        a ``dict`` for an option of ``name=value`` pairs. They override ``config_file``.
    :raises ConfigError: with one line for each problem.
    """

    __slots__ = ()

    # The options are typed as Any, because each has its own type.
    def __init__(self, **options: Any) -> None:  # noqa: ANN401
        flags, problems = [], []
        for keyword, value in options.items():
            name = keyword.replace("_", "-")
            try:
                flags.append((name, _as_text(name, value)))
            except ValueError as error:
                problems.append(f"{name}: {error}")
        if problems:
            raise ConfigError(problems)
        loaded = load(flags=flags, environ={}, is_embedded=True)
        for line in loaded.warnings:
            _log.warn("{line}", line=line)
        super().__init__(**attrs.asdict(loaded.config, recurse=False))


def _as_text(name: str, value: object) -> str:
    """
    Return an argument as the text that would be in a configuration file.

    :raises ValueError: the option does not exist, or cannot have a value of this type.
    """
    option = BY_NAME.get(current_option_name(name))
    if option is None and name not in FILE_FLAGS and name not in UNSUPPORTED_BY_NAME:
        near = closest_option_name(name).replace("-", "_")
        raise ValueError("unknown option" + (f", did you mean {near}?" if near else ""))
    if isinstance(value, str | bytes | os.PathLike):
        if "\0" in (text := os.fsdecode(value)):
            raise ValueError("expected text without null characters")
        return text
    if name in FILE_FLAGS:
        raise ValueError(f"expected a path, not {type(value).__name__}")
    if option is None:
        return str(value)
    kind, default = option.kind, getattr(PlainConfig(), option.config_field)
    try:
        if isinstance(default, tuple) and isinstance(value, list | tuple | Mapping):
            return kind.format(_as_tuple(kind, value))
        # A flag would otherwise become a name, as in trusted_ca_file=False.
        is_misplaced = isinstance(value, bool) and isinstance(kind, Text)
        is_scalar = isinstance(value, int | TokenSigning) and not is_misplaced
        if is_scalar and not isinstance(default, tuple):
            return str(value) if isinstance(kind, Boolean) else kind.format(value)
        if value is None and default is None:
            return kind.format(value)
    except TypeError, ValueError:
        pass
    raise ValueError(
        f"cannot use a value of type {type(value).__name__} in this form; pass the "
        f"text that a configuration file would contain ({kind.metavar})"
    )


def _as_tuple(kind: ValueType, value: Any) -> tuple[object, ...]:  # noqa: ANN401 -- unchecked
    items = tuple(value.items() if isinstance(value, Mapping) else value)
    if not isinstance(kind, InitialCluster):
        return items
    return tuple(
        (name, (urls,) if isinstance(urls, str) else urls) for name, urls in items
    )
