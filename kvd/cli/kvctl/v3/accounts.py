"""``kvctl --api 3 user``, ``role`` and ``auth``: manage v3 users and roles."""

from __future__ import annotations

from base64 import b64decode
from collections.abc import Iterator
from contextlib import suppress
from typing import Final

from kvd.cli.kvctl.command import CommandHandler, Context
from kvd.cli.kvctl.errors import ClusterError
from kvd.cli.kvctl.gateway import Message, connect_gateway, prefix_range_end
from kvd.cli.kvctl.streams import prompt_password
from kvd.cli.kvctl.v3.keys import (
    decode_base64_text,
    key_range_fields,
    print_response,
    usage_error,
)

_ROOT: Final = "root"
_OPEN_END: Final = b"\0"
_PERMISSION_TYPES: Final = ("read", "write", "readwrite")


def _require_arguments(context: Context, count: int) -> tuple[str, ...]:
    """
    Return the command's arguments, of which there must be exactly ``count``.

    :raises CommandError: the number of arguments is wrong.
    """
    if len(context.args) != count:
        group, command = context.path[-2:]
        expected = command.arguments or "no arguments"
        raise usage_error(f"{group.name} {command.name} command needs {expected}")
    return context.args


def _send_auth_change(
    context: Context, method: str, message: Message, done: str
) -> None:
    response = connect_gateway(context).call(f"auth/{method}", message)
    print_response(context, response, [done])


def _make_auth_command(method: str, fields: str, done: str) -> CommandHandler:
    """
    Return the handler of a simple user or role command, such as ``user delete``.

    The handler sends the command's arguments as the fields of one v3 request.

    :param fields: the request field of each argument, separated by spaces.
    :param done: format string for the output, which is given the arguments.
    """

    def run(context: Context) -> None:
        args = _require_arguments(context, len(fields.split()))
        message = dict(zip(fields.split(), args, strict=True))
        _send_auth_change(context, method, message, done.format(*args))

    return run


def _query_auth(context: Context, method: str, **message: str) -> Message:
    return connect_gateway(context).call(f"auth/{method}", message, reads=True)


def _list_accounts(context: Context) -> None:
    _require_arguments(context, 0)
    kind = context.path[-2].name
    response = _query_auth(context, f"{kind}/list")
    print_response(context, response, response.get(f"{kind}s", ()))


def _prompt_new_password(context: Context, name: str) -> str:
    """Prompt for a new password. On a terminal, ask for it again as confirmation."""
    password = prompt_password(context.streams, f"Password of {name}: ")
    is_typed = context.streams.stdin.isatty()
    if is_typed and password != prompt_password(context.streams, "Type it again: "):
        raise usage_error("the passwords are different")
    return password


def _password_field(password: str) -> Message:
    if not password:
        raise usage_error("empty password")
    return {"password": password}


def _add_user(context: Context) -> None:
    name, colon, password = _require_arguments(context, 1)[0].partition(":")
    if not context.is_set("no-password"):
        fields = _password_field(
            password if colon else _prompt_new_password(context, name)
        )
    elif colon:
        raise usage_error("user add command takes no password with `--no-password`")
    else:
        fields = {"options": {"no_password": True}}
    _send_auth_change(
        context, "user/add", {"name": name, **fields}, f"User {name} created"
    )


def _change_password(context: Context) -> None:
    (name,) = _require_arguments(context, 1)
    message = {"name": name, **_password_field(_prompt_new_password(context, name))}
    _send_auth_change(context, "user/changepw", message, "Password updated")


def _show_user(context: Context) -> None:
    (name,) = _require_arguments(context, 1)
    response = _query_auth(context, "user/get", name=name)
    roles = " ".join(["Roles:", *response.get("roles", ())])
    print_response(context, response, [f"User: {name}", roles])


def _show_role(context: Context) -> None:
    (name,) = _require_arguments(context, 1)
    response = _query_auth(context, "role/get", role=name)
    print_response(context, response, _format_role(name, response.get("perm", [])))


def _format_role(name: str, permissions: list[Message]) -> Iterator[str]:
    yield f"Role {name}"
    for kind in ("Read", "Write"):
        yield f"KV {kind}:"
        for permission in permissions:
            if kind.upper() in permission.get("permType", "READ"):
                key, end = (permission.get(field, "") for field in ("key", "range_end"))
                text = _format_range(b64decode(key), b64decode(end))
                if key and prefix_range_end(b64decode(key)) == b64decode(end):
                    text += f" (prefix {decode_base64_text(key)})"
                yield f"\t{text}"


def _format_range(key: bytes, end: bytes) -> str:
    if end == _OPEN_END:
        key = b"[%b, <open ended>" % key
    elif end:
        key = b"[%b, %b)" % (key, end)
    return key.decode("utf-8", "surrogateescape")


def _grant_permission(context: Context) -> None:
    if len(context.args) < 3 or context.args[1].lower() not in _PERMISSION_TYPES:
        raise usage_error(
            "role grant-permission command needs a role, one of read, write and "
            "readwrite, and a key"
        )
    role, kind, *keys = context.args
    permission = {"permType": kind.upper(), **key_range_fields(context, keys)}
    message = {"name": role, "perm": permission}
    _send_auth_change(context, "role/grant", message, f"Role {role} updated")


def _revoke_permission(context: Context) -> None:
    fields = key_range_fields(context, context.args[1:])
    role, end = context.args[0], fields["range_end"]
    what = f"{'range' if end else 'key'} {_format_range(fields['key'], end)}"
    done = f"Permission of {what} is revoked from role {role}"
    _send_auth_change(context, "role/revoke", {"role": role, **fields}, done)


def _enable_auth(context: Context) -> None:
    """Enable authentication. Like etcdctl, first give the root user the root role."""
    _require_arguments(context, 0)
    gateway = connect_gateway(context)
    for method, message in (
        ("auth/role/add", {"name": _ROOT}),
        ("auth/user/grant", {"user": _ROOT, "role": _ROOT}),
    ):
        # Ignore errors such as "role already exists". If the root user still lacks the
        # root role, the request to enable authentication fails.
        with suppress(ClusterError):
            gateway.request(method, message, reads=True)
    print_response(context, gateway.call("auth/enable", {}), ["Authentication Enabled"])


def _show_status(context: Context) -> None:
    _require_arguments(context, 0)
    response = _query_auth(context, "status")
    lines = (
        f"Authentication Status: {str(response.get('enabled', False)).lower()}",
        f"AuthRevision: {response.get('authRevision', 0)}",
    )
    print_response(context, response, lines)


HANDLERS: Final[dict[str, CommandHandler]] = {
    "user add": _add_user,
    "user delete": _make_auth_command("user/delete", "name", "User {} deleted"),
    "user get": _show_user,
    "user list": _list_accounts,
    "user passwd": _change_password,
    "user grant-role": _make_auth_command(
        "user/grant", "user role", "Role {1} is granted to user {0}"
    ),
    "user revoke-role": _make_auth_command(
        "user/revoke", "name role", "Role {1} is revoked from user {0}"
    ),
    "role add": _make_auth_command("role/add", "name", "Role {} created"),
    "role delete": _make_auth_command("role/delete", "role", "Role {} deleted"),
    "role get": _show_role,
    "role list": _list_accounts,
    "role grant-permission": _grant_permission,
    "role revoke-permission": _revoke_permission,
    "auth enable": _enable_auth,
    "auth disable": _make_auth_command("disable", "", "Authentication Disabled"),
    "auth status": _show_status,
}
