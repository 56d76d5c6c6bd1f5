"""Resolves the former names of etcd's options, and suggests names for typos."""

from __future__ import annotations

import difflib
from typing import Final

from kvd.config.options import BY_NAME, OLD_NAMES
from kvd.server.options.unsupported_options import UNSUPPORTED_BY_NAME

FILE_FLAGS: Final = ("config", "config-file")
_EXPERIMENTAL: Final = "experimental-"


def current_option_name(name: str) -> str:
    """
    Return the current name of an option that may have been renamed.

    For example, etcd 3.6 dropped the ``experimental-`` prefix from most options. An
    unknown name is returned unchanged.
    """
    name = OLD_NAMES.get(name, name)
    plain = name.removeprefix(_EXPERIMENTAL)
    option = BY_NAME.get(plain)
    is_known = plain in UNSUPPORTED_BY_NAME or (
        option is not None and not option.kvd_only
    )
    return plain if is_known else name


def closest_option_name(name: str) -> str:
    """Return the option that a misspelled name most resembles, or an empty string."""
    # Suggest only options that kvd supports.
    names = [*BY_NAME, *OLD_NAMES, *FILE_FLAGS]
    return next(iter(difflib.get_close_matches(name, names, n=1, cutoff=0.75)), "")
