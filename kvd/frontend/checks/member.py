"""A member list entry. It needs no attrs, so that kvctl starts quickly."""

from __future__ import annotations

from typing import NamedTuple


class Member(NamedTuple):
    """
    A member in the cluster's list.

    :ivar member_id: hexadecimal.
    :ivar name: empty until it has started for the first time.
    :ivar learner: None if it is not known: ``/v2/members`` does not tell.
    """

    member_id: str
    name: str = ""
    peer_urls: tuple[str, ...] = ()
    client_urls: tuple[str, ...] = ()
    learner: bool | None = None

    @property
    def started(self) -> bool:
        return bool(self.name)

    @property
    def shown(self) -> str:
        return self.name or self.member_id
