"""Copies users and roles; passwords stay behind, since no API shows them."""

from __future__ import annotations

import secrets
from typing import Final

from kvd.cli.kvctl.transfer.clients import ClusterClients, create_if_absent

_PASSWORD_BYTES: Final = 24
_ROOT: Final = "root"
"""Name of the role that may do everything, whatever permissions it shows."""


async def copy_v2_accounts(source: ClusterClients, target: ClusterClients) -> None:
    """Create the users and roles of the v2 API that the target does not have."""
    source_auth, auth = source.v2.auth, target.v2.auth
    roles = {account.name for account in await target.send(auth.roles)}
    for role in await source.send(source_auth.roles):
        if role.name not in {*roles, _ROOT}:
            await create_if_absent(
                target.send(auth.create_role, role.name, role.read, role.write)
            )
    users = {account.name for account in await target.send(auth.users)}
    for user in await source.send(source_auth.users):
        if user.name not in users:
            password = _random_password(target, user.name, "v2")
            await create_if_absent(
                target.send(auth.create_user, user.name, password, user.roles)
            )


async def copy_v3_accounts(source: ClusterClients, target: ClusterClients) -> None:
    """
    Create the users and roles of the v3 API that the target does not have; the others get what
    they may do in the source, too.
    """
    for role in (await source.call("auth/role/list")).get("roles", ()):
        await create_if_absent(target.call("auth/role/add", name=role))
        found = {} if role == _ROOT else await source.call("auth/role/get", role=role)
        for permission in found.get("perm", ()):
            await target.call("auth/role/grant", name=role, perm=permission)
    present = (await target.call("auth/user/list")).get("users", ())
    for user in (await source.call("auth/user/list")).get("users", ()):
        if user not in present:
            password = _random_password(target, user, "v3")
            await create_if_absent(
                target.call("auth/user/add", name=user, password=password)
            )
        for role in (await source.call("auth/user/get", name=user)).get("roles", ()):
            await target.call("auth/user/grant", user=user, role=role)


def _random_password(target: ClusterClients, user: str, api: str) -> str:
    """Make a password that is never shown; say so first, since the move may be interrupted."""
    target.report(f"{api} user {user} needs a new password on the target")
    return secrets.token_urlsafe(_PASSWORD_BYTES)
