"""
Decides which API's root users administer the cluster, and authenticates them.

Each API has its own users and keys. Any client could make itself root in the
unprotected API and change the membership, which both APIs share. Writes through that
API are therefore restricted to the root users of the other.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from twisted.internet.defer import Deferred

from kvd.config import Config
from kvd.frontend.admin.member_context import MemberContext
from kvd.frontend.v2.authentication import Authentication
from kvd.net.http.exchange import Credential
from kvd.store.mvcc.machine import V3
from kvd.store.v2.accounts import ROOT
from kvd.store.v2.auth import AuthStore
from kvd.store.v2.commands import V2Identity


def password_hash_in_v3(v3: V3, name: str) -> str:
    """
    Return a v3 user's password hash, or ``""`` if the user or its password is missing.
    """
    user = v3.accounts.users.get(name)
    return "" if user is None else user.password_hash


def are_v2_users_in_effect(config: Config, v2: AuthStore, v3: V3) -> bool:
    """
    Return whether v2 users can log in. If so, they decide who is root.

    Turning off the v2 API retires them, unless they are the cluster's only protection.
    """
    return v2.enabled and (config.enable_v2 or not v3.accounts.enabled)


class RootUsers:
    """
    The users with the root role: in v2 while its users are in effect, otherwise in v3.

    :param authenticate: builds the password checker, given a function that looks up
        hashes.
    """

    def __init__(
        self,
        member: MemberContext,
        authenticate: Callable[[Callable[[str], str]], Authentication],
    ) -> None:
        self._config: Final = member.config
        self._auth: Final = member.auth
        self._v3: Final = member.v3
        self._authentication: Final = authenticate(self.password_hash)

    @property
    def are_v2_users(self) -> bool:
        """Whether the root users are those of the v2 API."""
        return are_v2_users_in_effect(self._config, self._auth, self._v3)

    def password_hash(self, name: str) -> str:
        """Return a root user's password hash, or ``""`` for any other name."""
        if not self._is_root(name):
            return ""
        if self.are_v2_users:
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
        user = self._auth.user(name) if self.are_v2_users else users.get(name)
        return user is not None and ROOT in (user.roles or ())
