"""Detects cross-origin browser requests, to prevent cross-site request forgery."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Final

from kvd.net.http.headers import HeaderBlock

_DEFAULT_PORTS: Final = {b"http": b":80", b"https": b":443"}
_SITE: Final = b"sec-fetch-site"

CROSS_ORIGIN_MESSAGE: Final = (
    "Cross-origin writes without a user's password are not allowed. To allow a site, "
    "add its origin to the cors option."
)


class OriginPolicy:
    """
    Checks the ``Origin`` header, which browsers send with every write.

    Submitting an HTML form needs no CORS permission. Without this check, any page that
    an operator opens could write to a member that requires no password, or that
    authenticates the browser by its certificate.

    :param cors: the origins that may write. ``*`` does not grant write access.
    """

    def __init__(self, cors: Sequence[str]) -> None:
        self._allowed_origins = frozenset(map(str.encode, cors)) - {b"*"}

    def is_cross_origin(
        self, origin: bytes, host: bytes, fields: Collection[tuple[bytes, bytes]]
    ) -> bool:
        """
        Return whether a request is cross-origin and not allowed by the ``cors`` option.

        ``Sec-Fetch-Site`` takes precedence over comparing the origin with the host. A
        proxy may rewrite ``Host``, and ``http://kvd`` is a different origin from
        ``https://kvd``.

        :param host: the requested host, including its port.
        :param fields: the request's header fields, with lowercase names.
        """
        if not origin or origin in self._allowed_origins:
            return False
        for name, value in fields:
            if name == _SITE:
                return value != b"same-origin"
        scheme, _, site = origin.lower().partition(b"://")
        own = {site, site + _DEFAULT_PORTS.get(scheme, b"")}
        return not site or host.lower() not in own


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
        return fields[_SITE] not in {b"same-origin", b"none"}
    return fields.get(b"user-agent", b"").startswith(b"Mozilla/")
