"""
An entry in the cluster's member list. It avoids importing attrs, so that kvctl starts
quickly.
"""

from typing import NamedTuple

from kvd.base.gocompat.url_parts import split_url


class Member(NamedTuple):
    """
    An entry in the cluster's member list.

    :ivar member_id: the ID in hexadecimal.
    :ivar name: empty until the member has started for the first time.
    :ivar learner: None if unknown, because ``/v2/members`` does not report it.
    """

    member_id: str
    name: str = ""
    peer_urls: tuple[str, ...] = ()
    client_urls: tuple[str, ...] = ()
    learner: bool | None = None

    @property
    def has_started(self) -> bool:
        return bool(self.name)

    @property
    def display_name(self) -> str:
        """The member's name, or its peer address if it has not started yet."""
        addresses = (split_url(url).address for url in self.peer_urls)
        return self.name or next(addresses, self.member_id)
