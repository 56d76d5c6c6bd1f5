"""
Proves that a client is root in the only API that has users.

Each API has users and keys of its own. While one of them has none, any client could make itself
root there, and change the members, which belong to both. So the other one's root alone writes there.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from twisted.internet.defer import Deferred

from kvd.frontend.admin.served_member import ServedMember
from kvd.frontend.v2.authentication import Authentication
from kvd.net.http.exchange import Client
from kvd.store.mvcc.machine import V3
from kvd.store.v2.accounts import ROOT
from kvd.store.v2.commands import Principal


def password_hash_in_v3(v3: V3, name: str) -> str:
    """Password hash of a user of v3; empty when there is no such user, or it has none."""
    user = v3.accounts.users.get(name)
    return "" if user is None else user.password_hash


class RootUsers:
    """
    The users with the role root: those of v2 while its authentication is on, else those of v3.

    :param authenticate: makes the checker of their passwords.
    """

    def __init__(
        self,
        member: ServedMember,
        authenticate: Callable[[Callable[[str], str]], Authentication],
    ) -> None:
        self._auth: Final = member.auth
        self._v3: Final = member.v3
        self._authentication: Final = authenticate(self.password_hash)

    def password_hash(self, name: str) -> str:
        """Password hash of a root; empty for all others."""
        if not self._is_root(name):
            return ""
        if self._auth.enabled:
            return self._auth.password_hash(name)
        return password_hash_in_v3(self._v3, name)

    def authenticate_root(
        self, value: bytes, client: Client
    ) -> Principal | Deferred[Principal | None] | None:
        """
        Find the root of a request; None: it is not root's.

        :param value: value of its ``Authorization`` field; without one its certificate counts.
        :raises Unavailable: in the Deferred: too many passwords are being checked.
        """
        if value:
            return self._authentication.authenticate(
                value, client.address, lambda _: None
            )
        names = [name for name in client.names if self._is_root(name)]
        return Principal(names[0]) if names else None

    def _is_root(self, name: str) -> bool:
        users = self._v3.accounts.users
        user = self._auth.user(name) if self._auth.enabled else users.get(name)
        return user is not None and ROOT in (user.roles or ())
