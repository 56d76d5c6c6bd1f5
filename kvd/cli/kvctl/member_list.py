"""Parses the member lists of the v2 and v3 APIs."""

from __future__ import annotations

from typing import Any, Final

from kvd.cli.kvctl import documents
from kvd.cli.kvctl.errors import (
    InvalidResponse,
)
from kvd.cli.kvctl.transport import EndpointResponse
from kvd.frontend.checks.member import Member

MEMBERS_PATH: Final = "/v2/members"
V3_MEMBERS_PATH: Final = "/v3/cluster/member/list"


def parse_members(response: EndpointResponse) -> list[Member]:
    """
    Parse a member list response. The server sorts members by ID.

    :raises InvalidResponse: if the status is not 200 or the list is malformed.
    """
    documents.check_status(response, 200)
    listed = documents.list_field(
        documents.parse_object(response.body), "members", dict
    )
    return [parse_member(document) for document in listed]


def _parse_v3_id(document: dict[str, Any]) -> str:  # JSON
    """
    Convert the decimal ``ID`` of a v3 member to hexadecimal, or return "" if absent.

    :raises InvalidResponse: if the ID is not a number.
    """
    text = documents.text_field(document, "ID")
    try:
        return f"{int(text):x}" if text else ""
    except ValueError:
        raise InvalidResponse("a member ID in the response is not a number") from None


def parse_member(document: dict[str, Any]) -> Member:  # JSON
    """
    Parse one member of a v2 or v3 member list.

    :raises InvalidResponse: if a field has the wrong type.
    """
    return Member(
        documents.text_field(document, "id") or _parse_v3_id(document),
        documents.text_field(document, "name"),
        tuple(documents.list_field(document, "peerURLs", str)),
        tuple(documents.list_field(document, "clientURLs", str)),
        learner=document.get("isLearner") is True if "ID" in document else None,
    )
