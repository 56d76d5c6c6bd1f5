"""Decides which of the advertised client URLs can identify a member."""

from collections.abc import Collection, Iterable

from kvd.health.member import Member
from kvd.net.endpoint import is_among, is_remote_loopback


def is_shared(url: str, members: Iterable[Member]) -> bool:
    """
    Return whether several members advertise a URL, so that any of them may respond.

    Examples are the URL of a load balancer, and ``127.0.0.1`` on separate machines.
    """
    return sum(is_among(url, member.client_urls) for member in members) > 1


def own_urls(member: Member, members: Collection[Member]) -> tuple[str, ...]:
    """Return the client URLs that a member shares with no other."""
    return tuple(url for url in member.client_urls if not is_shared(url, members))


def urls_to_check(
    member: Member, members: Collection[Member], configured: Collection[str]
) -> tuple[str, ...]:
    """
    Return a member's own URLs that a client may use, or else the shared ones.

    :param configured: the client's endpoints, which decide whether loopback URLs count.
    """
    usable = tuple(
        url for url in member.client_urls if not is_remote_loopback(url, configured)
    )
    return own_urls(member._replace(client_urls=usable), members) or usable
