"""
Authenticates root users while only one of the two APIs has authentication enabled.

Each API has its own users and keys. Any client could make itself root in the
unprotected API and change the membership, which both APIs share. Writes through that
API are therefore restricted to the root users of the other.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from twisted.internet.defer import Deferred

from kvd.frontend.admin.member_context import MemberContext
from kvd.frontend.v2.authentication import Authentication
from kvd.net.http.exchange import Credential
from kvd.store.mvcc.machine import V3
from kvd.store.v2.accounts import ROOT
from kvd.store.v2.commands import V2Identity


def password_hash_in_v3(v3: V3, name: str) -> str:
    """
    Return a v3 user's password hash, or ``""`` if the user or its password is missing.
    """
    user = v3.accounts.users.get(name)
    return "" if user is None else user.password_hash


class RootUsers:
    """
    The users with the root role: in v2 if its authentication is enabled, otherwise in
    v3.

    :param authenticate: builds the password checker, given a function that looks up
        hashes.
    """

    def __init__(
        self,
        member: MemberContext,
        authenticate: Callable[[Callable[[str], str]], Authentication],
    ) -> None:
        self._auth: Final = member.auth
        self._v3: Final = member.v3
        self._authentication: Final = authenticate(self.password_hash)

    def password_hash(self, name: str) -> str:
        """Return a root user's password hash, or ``""`` for any other name."""
        if not self._is_root(name):
            return ""
        if self._auth.enabled:
            return self._auth.password_hash(name)
        return password_hash_in_v3(self._v3, name)

    def authenticate_root(
        self, credential: Credential, address: str
    ) -> V2Identity | Deferred[V2Identity | None] | None:
        """
        Return the root user that made a request, or None if it was not made by one.

        :raises Unavailable: via the Deferred, if too many password checks are queued.
        """
        if isinstance(credential, bytes):
            return self._authentication.authenticate(
                credential, address, lambda _: None
            )
        return (
            V2Identity(credential) if credential and self._is_root(credential) else None
        )

    def _is_root(self, name: str) -> bool:
        users = self._v3.accounts.users
        user = self._auth.user(name) if self._auth.enabled else users.get(name)
        return user is not None and ROOT in (user.roles or ())
