"""``kvctl user``, ``role`` and ``auth``: manage v3 users and roles."""

from base64 import b64decode
from collections.abc import Iterator
from contextlib import suppress
from typing import Final

from kvd.base.utf8 import to_text
from kvd.cli.kvctl.apis.gateway import (
    Message,
    connect_gateway,
    find_pattern,
    prefix_range_end,
)
from kvd.cli.kvctl.command import CommandHandler, Context
from kvd.cli.kvctl.commands.v3.keys import (
    decode_base64_text,
    key_range_fields,
    print_response,
    require_explicit_range,
    usage_error,
)
from kvd.cli.kvctl.errors import ClusterError
from kvd.cli.kvctl.streams import prompt_password

_ROOT: Final = "root"
_OPEN_END: Final = b"\0"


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
        args = context.args
        message = dict(zip(fields.split(), args, strict=True))
        _send_auth_change(context, method, message, done.format(*args))

    return run


def _query_auth(context: Context, method: str, **message: str) -> Message:
    return connect_gateway(context).call(f"auth/{method}", message, reads=True)


def list_accounts(context: Context) -> None:
    kind = context.path[-2]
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
        raise usage_error("the password must not be empty")
    return {"password": password}


def add_user(context: Context) -> None:
    name, colon, password = context.args[0].partition(":")
    if not context.is_set("no-password"):
        fields = _password_field(
            password if colon else _prompt_new_password(context, name)
        )
    elif colon:
        raise usage_error("give either a password or --no-password")
    else:
        fields = {"options": {"no_password": True}}
    _send_auth_change(
        context, "user/add", {"name": name, **fields}, f"User {name} created"
    )


def change_password(context: Context) -> None:
    (name,) = context.args
    message = {"name": name, **_password_field(_prompt_new_password(context, name))}
    _send_auth_change(context, "user/changepw", message, "Password updated")


def show_user(context: Context) -> None:
    (name,) = context.args
    response = _query_auth(context, "user/get", name=name)
    roles = " ".join(["Roles:", *response.get("roles", ())])
    print_response(context, response, [f"User: {name}", roles])


def show_role(context: Context) -> None:
    (name,) = context.args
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
    return to_text(key)


def grant_permission(context: Context) -> None:
    role, kind, *keys = context.args
    permission = {"permType": kind.upper(), **key_range_fields(context, keys)}
    require_explicit_range(context, keys)
    is_range = len(keys) > 1 or context.is_set("from-key")
    # Scripts that were written for etcdctl cannot pass the flag.
    is_meant = is_range or context.is_set("literal") or context.is_etcdctl
    problem = find_pattern(keys[0], is_prefix=context.is_set("prefix"))
    if problem and not is_meant:
        advice = "grant a prefix, as in --prefix /app/, or pass --literal"
        raise usage_error(f"{problem}; {advice}")
    message = {"name": role, "perm": permission}
    _send_auth_change(context, "role/grant", message, f"Role {role} updated")


def revoke_permission(context: Context) -> None:
    fields = key_range_fields(context, context.args[1:])
    role, end = context.args[0], fields["range_end"]
    what = f"{'range' if end else 'key'} {_format_range(fields['key'], end)}"
    done = f"Permission of {what} is revoked from role {role}"
    _send_auth_change(context, "role/revoke", {"role": role, **fields}, done)


def enable(context: Context) -> None:
    """Enable authentication. Like etcdctl, first give the root user the root role."""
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


def show_status(context: Context) -> None:
    response = _query_auth(context, "status")
    lines = (
        f"Authentication Status: {str(response.get('enabled', False)).lower()}",
        f"AuthRevision: {response.get('authRevision', 0)}",
    )
    print_response(context, response, lines)


delete_user: Final = _make_auth_command("user/delete", "name", "User {} deleted")
grant_role: Final = _make_auth_command(
    "user/grant", "user role", "Role {1} is granted to user {0}"
)
revoke_role: Final = _make_auth_command(
    "user/revoke", "name role", "Role {1} is revoked from user {0}"
)
add_role: Final = _make_auth_command("role/add", "name", "Role {} created")
delete_role: Final = _make_auth_command("role/delete", "role", "Role {} deleted")
disable: Final = _make_auth_command("disable", "", "Authentication Disabled")
