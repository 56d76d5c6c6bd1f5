"""Helpers that set up v2 users and roles on a test port, with a precomputed hash."""

import json
from base64 import b64encode

import bcrypt

from kvd.store.v2.accounts import PutRole, PutUser
from kvd.store.v2.auth_codec import (
    AuthRequest,
    Change,
    SetAuthEnabled,
    encode_auth_request,
)
from kvd.store.v2.commands import V2Identity
from kvd.store.v2.permissions import Permissions


def hashed(password: str, cost: int = 4) -> str:
    return bcrypt.hashpw(password.encode(), bcrypt.gensalt(cost, b"2a")).decode()


HASH = hashed("pw")


def apply_auth_change(port, what: Change) -> object:
    """Apply an auth change as root, directly to the state machine."""
    by = V2Identity("root", port.auth.index)
    body = encode_auth_request(AuthRequest(by, what))
    return port.auth.apply(index=1, time_ns=0, body=body)


def enable_auth(port) -> None:
    """
    Enable authentication, with root, a guest role, and ann (reads /a, writes /a/*).
    """
    apply_auth_change(port, PutUser("root", HASH))
    apply_auth_change(port, PutRole("a", Permissions(("/a",), ("/a/*",))))
    apply_auth_change(port, PutUser("ann", HASH, roles=("a",)))
    apply_auth_change(port, PutRole("guest", Permissions(("/open",), None)))
    apply_auth_change(port, SetAuthEnabled(True))


def basic_auth_header(user: str, password: str = "pw") -> str:
    return f"Authorization: Basic {b64encode(f'{user}:{password}'.encode()).decode()}"


def request_as(port, method: str, target: str, user: str = "", body: object = None):
    """Send a request with an optional JSON body. ``user`` may be ``name:password``."""
    headers = ""
    if user:
        name, _, password = user.partition(":")
        headers = f"{basic_auth_header(name, password or 'pw')}\r\n"
    data = b"" if body is None else json.dumps(body).encode()
    if body is not None:
        headers += f"Content-Length: {len(data)}\r\n"
    head = f"{method} {target} HTTP/1.1\r\nHost: k\r\n{headers}\r\n".encode()
    output, _ = port.fetch(head + data)
    (response,) = port.read(output, [method])
    return response
