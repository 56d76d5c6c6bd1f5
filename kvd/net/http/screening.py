"""
Keeps the pages of other sites from writing, and from using a browser's credentials.

``docs/design/http.rst`` explains the rules.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Final

from kvd.net.http.exchange import AnyResponse, ClientIdentity
from kvd.net.http.headers import HeaderBlock

_DEFAULT_PORTS: Final = {b"http": b":80", b"https": b":443"}
_SITE: Final = b"sec-fetch-site"
# "none" means that the user typed the address or chose a bookmark.
_OWN_SITES: Final = (b"same-origin", b"none")
_PRIVATE: Final = (
    b"Cache-Control: no-store\r\n"
    b"Cross-Origin-Resource-Policy: same-origin\r\n"
    b"X-Frame-Options: SAMEORIGIN\r\n"
)

CROSS_ORIGIN_MESSAGE: Final = (
    "This cross-origin request is not allowed. To allow a site, add its origin to the "
    "cors option by name."
)


class OriginPolicy:
    """
    Recognizes the requests that a browser sends for a page of another origin.

    :param cors: the origins that count as the member's own. ``*`` names none.
    """

    def __init__(self, cors: Sequence[str]) -> None:
        self._allowed_origins = frozenset(map(str.encode, cors)) - {b"*", b""}

    def is_cross_origin(
        self,
        origin: bytes,
        host: bytes,
        fields: Collection[tuple[bytes, bytes]],
        *,
        is_https: bool = False,
    ) -> bool:
        """
        Return whether a request is cross-origin and not allowed by the ``cors`` option.

        ``Sec-Fetch-Site`` takes precedence over comparing the origin with the host. A
        proxy may rewrite ``Host``, and ``http://kvd`` is a different origin from
        ``https://kvd``.

        :param origin: the ``Origin`` header, which links and images do not have.
        :param host: the requested host, including its port.
        :param fields: the request's header fields, with lowercase names.
        :param is_https: true if only an HTTPS page can have the member's origin.
        """
        if origin in self._allowed_origins:
            return False
        for name, value in fields:
            if name == _SITE:
                return value != b"same-origin" if origin else value not in _OWN_SITES
        if not origin:
            return False
        scheme, _, site = origin.lower().partition(b"://")
        if is_https and scheme != b"https":
            return True
        own = {site, site + _DEFAULT_PORTS.get(scheme, b"")}
        return not site or host.lower() not in own


def has_ambient_credentials(
    client: ClientIdentity, fields: Collection[tuple[bytes, bytes]]
) -> bool:
    """
    Return whether a request has credentials that a browser may have added by itself.

    They count even if the member ignores them, because a host application or a reverse
    proxy may have admitted the request for them. Only a script can add a token.
    """
    if client.names or client.login:
        return True
    for name, value in fields:
        if name == b"cookie":
            return True
        if name == b"authorization":
            scheme, _, parameters = value.partition(b" ")
            if parameters and scheme.lower() != b"bearer":
                return True
    return False


def make_private(response: AnyResponse) -> AnyResponse:
    """
    Keep other sites from embedding a response, or reading it from the browser's cache.

    A response without CORS headers keeps its own policy, as the web UI's files do.
    """
    if not response.cors:
        return response
    return response._replace(headers=_PRIVATE + response.headers)


def may_be_forged_get(headers: HeaderBlock) -> bool:
    """
    Return whether another site may have caused a GET that has no ``Origin`` to check.

    Browsers omit that header for links and images. They send ``Sec-Fetch-Site`` only
    over HTTPS and to localhost, so elsewhere any request from a browser is suspect.
    """
    if headers.origin:
        return False
    fields = dict(headers.fields)
    if _SITE in fields:
        return fields[_SITE] not in _OWN_SITES
    return headers.is_from_browser
