"""The value that an operator has given for an option, and errors that quote it."""

from __future__ import annotations

from collections.abc import Mapping

import attrs

from kvd.base.gocompat.strings import printable

FILE_BYTES_MAX = 64 << 10
"""The size limit of a configuration file."""

_LOGGED_CHARS_MAX = 100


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
    :ivar is_default: True if the value came from a ``KVD_DEFAULT_*`` variable.
    :ivar is_repeated: True if the file sets the option again, which is an error.
    """

    text: str
    where: str
    nested: bool = False
    flag: bool = False
    number: str = ""
    is_default: bool = False
    is_repeated: bool = False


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
