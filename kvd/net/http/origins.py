"""Origins of requests: tells the pages of other sites, which may not write."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Final

_DEFAULT_PORTS: Final = {b"http": b":80", b"https": b":443"}
_SITE: Final = b"sec-fetch-site"

CROSS_ORIGIN_MESSAGE: Final = (
    "Cross-origin writes without a user's password are not allowed. To allow a site, "
    "add its origin to the cors option."
)


class OriginPolicy:
    """
    Judges the ``Origin`` that browsers add to each write, and other clients to none.

    Without it any page that an operator opens could write to a member that asks for no
    password, or that knows the browser by its certificate: a form needs no permission.

    :param cors: origins whose pages may write; ``*`` names none of them.
    """

    def __init__(self, cors: Sequence[str]) -> None:
        self._allowed_origins = frozenset(origin.encode("utf-8") for origin in cors) - {
            b"*"
        }

    def is_cross_origin(
        self, origin: bytes, host: bytes, fields: Collection[tuple[bytes, bytes]]
    ) -> bool:
        """
        True if a request comes from a page of another site that ``cors`` does not name.

        :param host: host that was asked, with its port.
        :param fields: fields of the request, with names in lower case. Where browsers say
            in one of them whether a page is of the same site, that counts: a proxy may
            change ``Host``, and ``http://kvd`` may be another's who asks ``https://kvd``.
        """
        if not origin or origin in self._allowed_origins:
            return False
        for name, value in fields:
            if name == _SITE:
                return value != b"same-origin"
        scheme, _, site = origin.lower().partition(b"://")
        own = {site, site + _DEFAULT_PORTS.get(scheme, b"")}
        return not site or host.lower() not in own
