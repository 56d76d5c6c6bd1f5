"""Reads and extends ``releases.txt``, the list of earlier releases."""

import os
from pathlib import Path
from typing import NamedTuple

_FILE = Path(__file__).with_suffix(".txt")


class Release(NamedTuple):
    version: str
    commit: str
    feature_level: int


def _read() -> dict[str, Release]:
    lines = _FILE.read_text().splitlines()
    rows = (line.split() for line in lines if not line.startswith("#"))
    return {name: Release(name, commit, int(level)) for name, commit, level in rows}


RELEASES = _read()
"""The releases by version, oldest first."""
PREVIOUS = list(RELEASES)[-1]
"""The version of the last release."""


def versions_since(first: str) -> list[str]:
    """Return the version ``first`` and all later ones."""
    versions = list(RELEASES)
    return versions[versions.index(first) :]


def upgrade_sources() -> list[str]:
    """
    Return the versions from which a rolling upgrade must work.

    With ``UPGRADE_FROM=previous``, return only the last one.
    """
    is_narrowed = os.environ.get("UPGRADE_FROM") == "previous"
    return versions_since(PREVIOUS if is_narrowed else "27.2.5")


def add_release(release: Release) -> None:
    with _FILE.open("a") as file:
        print(*release, file=file)
