"""The value that an operator has given for an option, and errors that quote it."""

import re
import unicodedata
from collections.abc import Mapping

import attrs

from kvd.base.gocompat.strings import printable

FILE_BYTES_MAX = 64 << 10
"""The size limit of a configuration file."""

SECRET_OPTIONS = frozenset({"auth-token", "discovery-password", "discovery-user"})
"""The options whose values can contain a password, and are never quoted."""

DEFAULT_PREFIX = "KVD_DEFAULT_"
"""The prefix of the environment variables that replace an option's default."""

VARIABLE = "environment variable"
"""How :attr:`Setting.where` starts if the source is the environment."""

_LOGGED_CHARS_MAX = 100
# A shorter piece of a password is not hidden, because it would match ordinary words.
_HIDDEN_PIECE_CHARS_MIN = 4
_SEPARATOR = re.compile(r"[\s,/?#@:=]")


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
    :ivar is_repeated: True if the file sets the option again, to another value.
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
    if (source or option) in SECRET_OPTIONS:
        return f"{option}: {message} ({setting.where})"
    if credentials := _credentials_in(setting.text):
        message = message.replace(f"{credentials}@", "...@")
        # A parser that splits the value inside the password quotes a piece of it.
        for piece in _SEPARATOR.split(credentials.partition(":")[2]):
            if len(piece) >= _HIDDEN_PIECE_CHARS_MIN:
                message = message.replace(piece, "...")
    return f"{option}: {message} (got {quote_for_log(setting.text)}, {setting.where})"


def _credentials_in(text: str) -> str:
    """
    Return the ``user:password`` of a URL that need not be valid, or else "".

    A password may contain any character, so this extends to the last ``@``.
    """
    before = text.rpartition("@")[0]
    start, scheme, _ = before.partition("@")[0].rpartition("://")
    credentials = before[len(start + scheme) :]
    return credentials if scheme or ":" in credentials else ""


def quote_for_log(text: str) -> str:
    """Quote and truncate text for a log message, without the credentials of a URL."""
    if credentials := _credentials_in(text):
        text = text.replace(f"{credentials}@", "...@")
    cut = text if len(text) <= _LOGGED_CHARS_MAX else text[:_LOGGED_CHARS_MAX] + "..."
    return f'"{printable(cut)}"'


def describe_character(character: str) -> str:
    """Return a character's code point and name, such as ``U+00A0 (no-break space)``."""
    unnamed = "tab" if character == "\t" else "no visible character"
    return f"U+{ord(character):04X} ({unicodedata.name(character, unnamed).lower()})"
