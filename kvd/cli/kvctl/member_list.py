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
    Parse an answer with all members, which are sorted by id.

    :raises BadAnswer: it has another status, or no such list.
    """
    documents.check_status(response, 200)
    listed = documents.list_field(
        documents.parse_object(response.body), "members", dict
    )
    return [parse_member(document) for document in listed]


def _parse_v3_id(document: dict[str, Any]) -> str:  # JSON
    """
    The id of a member as the v3 API writes it: decimal; empty if there is none.

    :raises BadAnswer: it is no number.
    """
    text = documents.text_field(document, "ID")
    try:
        return f"{int(text):x}" if text else ""
    except ValueError:
        raise InvalidResponse("a member ID in the response is not a number") from None


def parse_member(document: dict[str, Any]) -> Member:  # JSON
    """
    Parse a member.

    :raises BadAnswer: it is none.
    """
    return Member(
        documents.text_field(document, "id") or _parse_v3_id(document),
        documents.text_field(document, "name"),
        tuple(documents.list_field(document, "peerURLs", str)),
        tuple(documents.list_field(document, "clientURLs", str)),
        learner=document.get("isLearner") is True if "ID" in document else None,
    )
