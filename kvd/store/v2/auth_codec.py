"""
Encodes and decodes the requests and the snapshot of the auth machine
(``docs/design/auth.rst``).
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator
from typing import Any, NamedTuple, TypeAlias

import attrs

from kvd.errors import ErrorCode, RequestError, StorageError
from kvd.store.v2.accounts import PutRole, PutUser, Role, User
from kvd.store.v2.commands import Principal
from kvd.store.v2.permissions import NOTHING, Permissions, Texts

_CHUNK_BYTES = 32 << 10


@attrs.frozen
class RemoveUser:
    name: str


@attrs.frozen
class RemoveRole:
    name: str


@attrs.frozen
class Switch:
    """Turns authentication on or off."""

    on: bool


Change: TypeAlias = PutUser | PutRole | RemoveUser | RemoveRole | Switch


class AuthRequest(NamedTuple):
    """
    A request to the auth machine.

    :ivar by: the authenticated client; must be root while authentication is on.
    """

    by: Principal
    change: Change


@attrs.frozen
class Captured:
    """The whole state of the auth machine for a snapshot."""

    enabled: bool
    index: int
    written: bool
    accounts: tuple[User | Role, ...]


# -- requests --


def encode_auth_request(request: AuthRequest) -> bytes:
    shown: dict[str, object] = {"by": list(request.by)}
    change = request.change
    if isinstance(change, PutUser):
        shown |= {
            "op": "put user",
            "name": change.name,
            "hash": change.password_hash,
            "roles": change.roles,
            "grant": change.grant,
            "revoke": change.revoke,
        }
    elif isinstance(change, PutRole):
        shown |= {"op": "put role", "name": change.name, **_shown_permissions(change)}
    elif isinstance(change, Switch):
        shown |= {"op": "switch", "on": change.on}
    else:
        what = "user" if isinstance(change, RemoveUser) else "role"
        shown |= {"op": f"remove {what}", "name": change.name}
    return _dump(shown)


def decode_auth_request(body: bytes) -> AuthRequest:
    """
    Decode a request.

    :raises RequestError: these bytes are no request of this machine.
    """
    try:
        shown = json.loads(body)
        match shown:
            case {"by": [str(user), int(index)], "op": str(op)} if index >= 0:
                return AuthRequest(Principal(user, index), _change(op, shown))
    except (ValueError, RecursionError):
        pass
    raise RequestError(ErrorCode.RAFT_INTERNAL_ERROR, "cannot decode a v2 auth request")


# What JSON holds is anything until it has been matched.
def _change(op: str, shown: Any) -> Change:  # noqa: ANN401
    match op, shown:
        case "put user", {"name": str(name), "hash": str(hashed)}:
            return PutUser(
                name,
                hashed,
                _texts(shown.get("roles")),
                _texts(shown.get("grant")) or (),
                _texts(shown.get("revoke")) or (),
            )
        case "put role", {"name": str(name)}:
            return PutRole(name, *_read_permissions(shown))
        case "remove user", {"name": str(name)}:
            return RemoveUser(name)
        case "remove role", {"name": str(name)}:
            return RemoveRole(name)
        case "switch", {"on": bool(on)}:
            return Switch(on)
    raise ValueError(op)


# -- snapshots --


def encode_auth(captured: Captured) -> Iterator[bytes]:
    """Encode the state in chunks of about 32 KiB, each made when it is asked for."""
    lines = [
        _dump(
            {
                "enabled": captured.enabled,
                "index": captured.index,
                "written": captured.written,
            }
        )
    ]
    size = 0
    for account in captured.accounts:
        line = encode_account(account)
        lines.append(line)
        size += len(line)
        if size > _CHUNK_BYTES:
            yield b"\n".join((*lines, b""))
            lines.clear()
            size = 0
    yield b"\n".join(lines)


def encode_account(account: User | Role) -> bytes:
    """Encode a user or a role as the snapshot has it."""
    if isinstance(account, Role):
        return _dump({"role": account.name, **_shown_permissions(account)})
    return _dump(
        {
            "user": account.name,
            "hash": account.password_hash,
            "roles": account.roles,
            "since": account.since,
        }
    )


def decode_auth(chunks: Iterable[bytes]) -> Captured:
    """
    Decode a snapshot.

    :raises StorageError: not what :func:`encode_auth` writes.
    """
    try:
        head, *rest = [json.loads(line) for line in b"".join(chunks).splitlines()]
        match head:
            case {"enabled": bool(enabled), "index": int(index), "written": bool(done)}:
                return Captured(enabled, index, done, tuple(map(_read_account, rest)))
    except (ValueError, TypeError, RecursionError):
        pass
    raise StorageError("the snapshot's v2 auth section is corrupt")


def _read_account(shown: Any) -> User | Role:  # noqa: ANN401
    match shown:
        case {"user": str(name), "hash": str(hashed), "since": int(since)}:
            return User(name, hashed, _texts(shown.get("roles")), since)
        case {"role": str(name)}:
            return Role(name, *_read_permissions(shown))
    raise ValueError


# -- parts --


def _dump(shown: object) -> bytes:
    return json.dumps(shown, separators=(",", ":")).encode()


def _shown_permissions(of: Role | PutRole) -> dict[str, object]:
    return {
        "permissions": of.permissions,
        "grant": of.grant,
        "revoke": of.revoke,
    }


def _read_permissions(
    shown: Any,  # noqa: ANN401
) -> tuple[Permissions, Permissions | None, Permissions | None]:
    names = ("permissions", "grant", "revoke")
    permissions, grant, revoke = (_permissions(shown.get(name)) for name in names)
    return permissions or NOTHING, grant, revoke


def _permissions(shown: object) -> Permissions | None:
    match shown:
        case None:
            return None
        case [read, write]:
            return Permissions(_texts(read), _texts(write))
    raise ValueError


def _texts(shown: object) -> Texts:
    if shown is None:
        return None
    if isinstance(shown, list) and all(isinstance(text, str) for text in shown):
        return tuple(shown)
    raise ValueError
