"""Reads a cluster's v3 users and roles, and sends the steps that change them."""

import secrets
from base64 import b64decode
from typing import Final

from kvd.cli.kvctl.apis.gateway import BlockingGatewayClient, Message
from kvd.cli.kvctl.commands.auth.document import (
    ROOT,
    Access,
    Accounts,
    KeyRange,
    Permissions,
)
from kvd.cli.kvctl.commands.auth.plan import Action, Step
from kvd.cli.kvctl.errors import CommandError

_PASSWORD_BYTES: Final = 24


def read_accounts(gateway: BlockingGatewayClient) -> Accounts:
    """Read all users and roles. The v3 API needs one request for each of them."""
    users = {
        name: frozenset(_query(gateway, "user/get", name=name).get("roles", ()))
        for name in _query(gateway, "user/list").get("users", ())
    }
    roles = {
        name: read_permissions(gateway, name)
        for name in _query(gateway, "role/list").get("roles", ())
        if name != ROOT
    }
    return Accounts(roles, users)


def read_permissions(gateway: BlockingGatewayClient, role: str) -> Permissions:
    """Read the permissions of one role."""
    permissions: Permissions = {}
    for message in _query(gateway, "role/get", role=role).get("perm", ()):
        keys = KeyRange(*(b64decode(message.get(it, "")) for it in KeyRange._fields))
        # etcd can store the same keys twice, and then allows what either entry does.
        access = Access[message.get("permType", "READ")]
        permissions[keys] = permissions.get(keys, access) | access
    return permissions


def is_auth_enabled(gateway: BlockingGatewayClient) -> bool | None:
    """Return whether v3 authentication is enabled, or None if that is unknown."""
    try:
        return bool(_query(gateway, "status").get("enabled"))
    except CommandError:  # etcd 3.4 lacks this call.
        return None


def send_step(gateway: BlockingGatewayClient, step: Step) -> None:
    """:raises CommandError: if the cluster rejects the step, or does not respond."""
    gateway.call(f"auth/{step.action.value}", _request(step))


def _query(gateway: BlockingGatewayClient, method: str, **message: str) -> Message:
    return gateway.call(f"auth/{method}", message, reads=True, raw=True)


def _request(step: Step) -> Message:
    match step.action:
        case Action.REVOKE_ROLE:
            return {"name": step.user, "role": step.role}
        case Action.REVOKE_PERMISSION:
            return {"role": step.role, **step.keys._asdict()}
        case Action.ADD_ROLE:
            return {"name": step.role}
        case Action.GRANT_PERMISSION:
            permission = {"permType": step.access.name, **step.keys._asdict()}
            return {"name": step.role, "perm": permission}
        case Action.ADD_USER:
            # A user who is created without a password could never get one.
            password = secrets.token_urlsafe(_PASSWORD_BYTES)
            return {"name": step.user, "password": password}
        case Action.GRANT_ROLE:
            return {"user": step.user, "role": step.role}
        case Action.DELETE_ROLE:
            return {"role": step.role}
