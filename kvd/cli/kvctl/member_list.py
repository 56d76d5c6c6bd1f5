"""Parses the member lists of the v2 and v3 APIs."""

from __future__ import annotations

import re
from typing import Any, Final

from kvd.cli.kvctl import documents
from kvd.cli.kvctl.errors import InvalidResponse
from kvd.health.member import Member

MEMBERS_PATH: Final = "/v2/members"
_ID_PATTERN: Final = re.compile("[0-9a-f]{0,16}")


def parse_members(document: dict[str, Any]) -> list[Member]:
    """
    Parse a member list response. The server sorts members by ID.

    :raises InvalidResponse: if the list is malformed.
    """
    return list(map(parse_member, documents.list_field(document, "members", dict)))


def _parse_id(document: dict[str, Any]) -> str:
    """Return the hexadecimal ``id`` of a v2 member or the ``ID`` of a v3 member."""
    found = document.get("ID", documents.text_field(document, "id"))
    text = f"{found:x}" if isinstance(found, int) else str(found)
    if not _ID_PATTERN.fullmatch(text):
        raise InvalidResponse(f"the response has an invalid member ID: {text!r:.100}")
    return text


def parse_member(document: dict[str, Any]) -> Member:
    """
    Parse one member of a v2 or v3 member list.

    :raises InvalidResponse: if a field has the wrong type.
    """
    return Member(
        _parse_id(document),
        documents.text_field(document, "name"),
        tuple(documents.list_field(document, "peerURLs", str)),
        tuple(documents.list_field(document, "clientURLs", str)),
        learner=document.get("isLearner") is True if "ID" in document else None,
    )
