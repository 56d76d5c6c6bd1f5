"""Parses the member lists of the v2 and v3 APIs."""

from __future__ import annotations

from typing import Any, Final

from kvd.cli.kvctl import documents
from kvd.cli.kvctl.errors import (
    BadAnswer,
)
from kvd.cli.kvctl.wire import Answer
from kvd.frontend.checks.member import Member

MEMBERS: Final = "/v2/members"
V3_MEMBERS: Final = "/v3/cluster/member/list"


def members_of(answer: Answer) -> list[Member]:
    """
    Parse an answer with all members, which are sorted by id.

    :raises BadAnswer: it has another status, or no such list.
    """
    documents.check_status(answer, 200)
    listed = documents.listed(documents.read(answer.body), "members", dict)
    return [member_of(each) for each in listed]


def _id_of_v3(document: dict[str, Any]) -> str:  # JSON
    """
    The id of a member as the v3 API writes it: decimal; empty if there is none.

    :raises BadAnswer: it is no number.
    """
    text = documents.text(document, "ID")
    try:
        return f"{int(text):x}" if text else ""
    except ValueError:
        raise BadAnswer("a member ID in the response is not a number") from None


def member_of(document: dict[str, Any]) -> Member:  # JSON
    """
    Parse a member.

    :raises BadAnswer: it is none.
    """
    return Member(
        documents.text(document, "id") or _id_of_v3(document),
        documents.text(document, "name"),
        tuple(documents.listed(document, "peerURLs", str)),
        tuple(documents.listed(document, "clientURLs", str)),
        learner=document.get("isLearner") is True if "ID" in document else None,
    )
