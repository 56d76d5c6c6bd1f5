"""The endpoints of a cluster, and the order in which they are tried."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import suppress
from urllib.parse import urlsplit

from kvd.client.limits import Limits


def normalize_endpoint(url: str) -> str:
    """
    Normalize an endpoint's URL for comparison; without a scheme it is http, as for
    etcdctl.

    :raises ValueError: it leads nowhere that HTTP can be spoken to.
    """
    text = url.strip()
    if "://" not in text:
        text = f"http://{text}"
    parts = urlsplit(text)
    beyond = parts.path.strip("/") or parts.query or parts.fragment or parts.username
    if parts.scheme not in {"http", "https"} or not parts.hostname or beyond:
        raise ValueError(f"{url!r} is not of the form http[s]://host:port")
    try:
        port = parts.port or (443 if parts.scheme == "https" else 80)
        host = parts.hostname.encode("idna").decode("ascii")
    except ValueError:
        raise ValueError(f"endpoint {url!r} has an invalid host or port") from None
    authority_host = f"[{host}]" if ":" in host else host
    return f"{parts.scheme}://{authority_host}:{port}"


def normalize_endpoints(urls: Iterable[str]) -> tuple[str, ...]:
    """Normalize a member's URLs, each once; those that are no endpoints are left out."""
    found: dict[str, None] = {}
    for url in urls:
        with suppress(ValueError):  # a socket in the file system, for example
            found[normalize_endpoint(url)] = None
    return tuple(found)


class Endpoints:
    """
    The endpoints of a cluster, given and discovered; the last that answered comes
    first.

    A client stays with a member, so that it reads what it wrote. The given endpoints
    are never dropped: those that members advertise may not be reachable from here.

    :raises ValueError: none, too many, or one that is not a URL.
    """

    def __init__(self, configured: Sequence[str], limits: Limits) -> None:
        if isinstance(configured, str):
            raise TypeError(
                f"endpoints must be a list of URLs, such as [{configured!r}]"
            )
        self._configured = tuple(dict.fromkeys(map(normalize_endpoint, configured)))
        self._max = limits.endpoints_max
        if not self._configured:
            raise ValueError("at least one endpoint is required")
        if len(self._configured) > self._max:
            raise ValueError(
                f"more than {self._max} endpoints; raise Limits.endpoints_max"
            )
        self._order = list(self._configured)
        self._secure = all(each.startswith("https:") for each in self._configured)

    @property
    def in_order(self) -> tuple[str, ...]:
        """All endpoints, in the order in which they are tried."""
        return tuple(self._order)

    def mark_responsive(self, endpoint: str) -> None:
        """Move an endpoint that answered to the front."""
        if endpoint in self._order and self._order[0] != endpoint:
            self._order.remove(endpoint)
            self._order.insert(0, endpoint)

    def mark_failed(self, endpoint: str) -> None:
        """Move an endpoint that failed to the end."""
        if endpoint in self._order and self._order[-1] != endpoint:
            self._order.remove(endpoint)
            self._order.append(endpoint)

    def set_discovered(self, urls: Iterable[str]) -> None:
        """
        Replace the discovered endpoints; the given ones stay.

        An endpoint without TLS is left out if all that were given have it: a member
        must not be able to have secrets sent in clear text.
        """
        found = [
            each
            for each in normalize_endpoints(urls)
            if each.startswith("https:") or not self._secure
        ]
        kept = [each for each in self._order if each in (*found, *self._configured)]
        new = [each for each in found if each not in kept]
        self._order = (kept + new)[: self._max]
