"""``kvctl user``, ``role`` and ``auth``: manage v2 users, roles and authentication."""

import shlex
from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple

from kvd.base.gocompat import strings
from kvd.base.utf8 import to_bytes, to_text
from kvd.cli.kvctl.apis.v2_keys import encode_json, escape_path
from kvd.cli.kvctl.command import Context
from kvd.cli.kvctl.connection import documents
from kvd.cli.kvctl.connection.failover import Cluster
from kvd.cli.kvctl.connection.transport import JSON, ClientRequest, EndpointResponse
from kvd.cli.kvctl.errors import ClusterError, CommandError
from kvd.cli.kvctl.streams import prompt_password
from kvd.net.client_protocol import ErrorKind, error_kinds

_NEW_PASSWORD: Final = "New password: "  # noqa: S105 -- a prompt
_AUTH_ENABLE_PATH: Final = "/v2/auth/enable"
type _Patterns = Sequence[str] | None
"""
The keys, or key prefixes ending in ``*``, that a role may access. None if the role was
never granted any.
"""


class Account(NamedTuple):
    """
    The user or role that a command operates on, and the cluster that stores it.

    :ivar kind: ``user`` or ``role``.
    """

    kind: str
    name: str
    cluster: Cluster

    def send(
        self,
        method: str,
        # Typed as Any, because the request body holds arbitrary JSON values.
        document: Mapping[str, Any] | None = None,
        *,
        accepted: Sequence[int] = (200,),
        deadline: float | None = None,
    ) -> EndpointResponse:
        """
        Send a request to the URL of this user or role.

        :raises ClusterError: if no member responds, or the server rejects the request.
        """
        path = _account_path(self.kind, self.name)
        body = (encode_json(document).encode(), JSON) if document else ()
        response = self.cluster.send(
            ClientRequest(method, path, *body), once=method != "GET", deadline=deadline
        )
        documents.check_status(response, *accepted)
        return response


def _connect(context: Context) -> Cluster:
    """
    Connect to the cluster for a ``user``, ``role`` or ``auth`` command.

    :raises CommandError: if the cluster is unreachable.
    """
    cluster = context.cluster
    # With --debug, etcdctl prints the endpoints twice for user, role and auth commands.
    # Do the same.
    if context.is_set("debug"):
        context.warn(f"Cluster-Endpoints: {', '.join(cluster.endpoints)}")
    return cluster


def _account_from_args(context: Context) -> Account:
    """
    Return the user or role named by the command's argument.

    :raises CommandError: if the cluster is unreachable.
    """
    kind, (given,) = context.path[-2], context.args
    name = given.partition(":")[0] if context.path[-2:] == ("user", "add") else given
    # The name is part of a URL, in which ".." would lead to some other resource.
    if ".." in name.split("/"):
        raise CommandError(f"{name!r} is not a valid name of a {kind}")
    return Account(kind, given, _connect(context))


def list_accounts(context: Context) -> None:
    kind = context.path[-2]
    response = _connect(context).send(ClientRequest("GET", _account_path(kind, "")))
    documents.check_status(response, 200)
    listed = documents.list_field(
        documents.parse_object(response.body), f"{kind}s", dict
    )
    context.print_lines(*[documents.text_field(entry, kind) for entry in listed])


def remove_account(context: Context) -> None:
    account = _account_from_args(context)
    account.send("DELETE", accepted=(200, 201))
    context.print_lines(f"{account.kind.title()} {account.name} removed")


def toggle_auth(context: Context) -> None:
    verb = context.path[-1]
    request = ClientRequest("PUT" if verb == "enable" else "DELETE", _AUTH_ENABLE_PATH)
    documents.check_status(_connect(context).send(request, once=True), 200, 201)
    context.print_lines(f"Authentication {verb.title()}d")


def _account_path(kind: str, name: str) -> str:
    """
    Return the URL path of a user or role, or of the whole list if ``name`` is empty.
    """
    return escape_path(f"/v2/auth/{kind}s/{name}").rstrip("/")


# -- users ---------------------------------------------------------------------------


def show_user(context: Context) -> None:
    found = documents.parse_object(_account_from_args(context).send("GET").body)
    name, roles = documents.text_field(found, "user"), _parse_role_names(found)
    context.print_lines(f"User: {name}", f"Roles: {' '.join(roles)}")


def add_user(context: Context) -> None:
    given = _account_from_args(context)
    name, colon, password = given.name.partition(":")
    if not colon:
        password = prompt_password(context.streams, _NEW_PASSWORD)
    user = given._replace(name=name)
    # The same request creates a user and changes a password. An empty name would list
    # the users here, so leave it to the server to reject.
    if name and _shows_user(user.send("GET", accepted=(200, 404))):
        raise CommandError(
            f"user {name} already exists", hint="change a password with user passwd"
        )
    user.send("PUT", _user_document(name, password), accepted=(200, 201))
    context.print_lines(f"User {name} created")


def change_password(context: Context) -> None:
    user = _account_from_args(context)
    password = prompt_password(context.streams, _NEW_PASSWORD)
    _check_user_exists(user)
    documents.parse_object(user.send("PUT", _user_document(user.name, password)).body)
    context.print_lines("Password updated")


def change_roles(context: Context) -> None:
    roles = context.repeated_flag("roles")
    if not roles:
        raise CommandError("name the roles with --roles")
    user = _account_from_args(context)
    # The subcommand name (grant or revoke) is also the JSON field name.
    document = {"user": user.name, "roles": None, context.path[-1]: roles}
    documents.parse_object(user.send("PUT", document).body)
    context.print_lines(f"User {user.name} updated")


def _user_document(name: str, password: str) -> dict[str, Any]:
    given = {"password": password} if password else {}
    return {"user": name, **given, "roles": None}


def _check_user_exists(user: Account) -> None:
    """
    Check that a user exists before changing the password.

    Otherwise, the server would create a new user for a mistyped name. etcdctl has this
    problem, and then fails without a message.

    :raises ClusterError: with the server's error message.
    """
    response = user.send("GET", accepted=(200, 404))
    if not _shows_user(response):
        documents.check_status(response, 200)


def _shows_user(response: EndpointResponse) -> bool:
    """Return whether the response to a user's ``GET`` shows that the user exists."""
    if response.status != 404:
        return True
    # The status is also 404 if the user exists, but has a role that does not.
    message = documents.text_field(documents.parse_object(response.body), "message")
    return ErrorKind.V2_ROLE_MISSING in error_kinds(message)


def _parse_role_names(user: dict[str, Any]) -> list[str]:
    """
    Return a user's role names, from a response that lists names or full role objects.

    For role objects, the result starts with one empty string per role. This reproduces
    etcdctl's output, which has an extra space per role because etcdctl first tries to
    decode the objects as names. Scripts that split the line on spaces therefore see the
    same fields.

    :raises InvalidResponse: if the roles have another type.
    """
    found = documents.typed_field(user, "roles", list)
    if any(isinstance(entry, dict) for entry in found):
        whole = documents.list_field(user, "roles", dict)
        names = [documents.text_field(entry, "role") for entry in whole]
        return [""] * len(names) + names
    return documents.list_field(user, "roles", str)


# -- roles ---------------------------------------------------------------------------


def show_role(context: Context) -> None:
    name, *patterns = _parse_role(_account_from_args(context).send("GET"))
    context.print_lines(f"Role: {name}")
    for heading, found in zip(("KV Read:", "KV Write:"), patterns, strict=True):
        context.print_lines(heading, *(f"\t{pattern}" for pattern in found or ()))


def add_role(context: Context) -> None:
    role = _account_from_args(context)
    deadline = role.cluster.deadline()
    try:
        _parse_role(role.send("GET", deadline=deadline))
    except ClusterError:
        # If the role cannot be read, assume that it does not exist yet. If the error
        # has another cause, the PUT request below reports it.
        pass
    else:
        raise CommandError(f"role {role.name} already exists")
    document = {"role": role.name, "permissions": _permissions_document()}
    role.send("PUT", document, accepted=(200, 201), deadline=deadline)
    context.print_lines(f"Role {role.name} created")


def change_permissions(context: Context) -> None:
    # The subcommand name (grant or revoke) is also the JSON field name.
    verb = context.path[-1]
    path = validate_permission_path(context.string_flag("path"))
    flags = {
        "read": context.is_set("read"),
        "write": context.is_set("write"),
        "readwrite": context.is_set("readwrite"),
    }
    kinds = [kind for kind, is_set in flags.items() if is_set]
    if len(kinds) != 1:
        raise CommandError("give exactly one of --read, --write or --readwrite")
    role = _account_from_args(context)
    deadline = role.cluster.deadline()
    document = {"role": role.name, "permissions": _permissions_document()}
    document[verb] = _permissions_document(kinds[0], path)
    before = _parse_role(role.send("GET", deadline=deadline))
    after = _parse_role(role.send("PUT", document, deadline=deadline))
    if after == before:
        done = {"grant": "granted", "revoke": "revoked"}[verb]
        context.print_lines(f"Role unchanged; already {done}")
    context.print_lines(f"Role {role.name} updated")


def validate_permission_path(path: str) -> str:
    """
    Return a permission path after checking that it is in canonical form.

    :raises CommandError: if it is not. The message includes the canonical form.
    """
    if not path:
        raise CommandError("name a key or a prefix with --path")
    given = to_bytes(path)
    clean = strings.clean_path(given)
    if clean != given:
        shown = shlex.quote(to_text(clean))
        raise CommandError(f"the path is not in canonical form; use --path={shown}")
    return path


def _permissions_document(kind: str = "", path: str = "") -> dict[str, Any]:
    """
    Build the ``permissions`` object of a role request.

    :param kind: ``read``, ``write`` or ``readwrite`` access to ``path``, or empty for
        no access.
    """
    permissions = {name: [path] if name in kind else None for name in ("read", "write")}
    return {"kv": permissions}


def _parse_role(response: EndpointResponse) -> tuple[str, _Patterns, _Patterns]:
    """
    Parse a role into its name, its readable key patterns and its writable key patterns.

    :raises InvalidResponse: if the response is not a role.
    """
    document = documents.parse_object(response.body)
    permissions = documents.typed_field(document, "permissions", dict)
    found = documents.typed_field(permissions, "kv", dict)
    read, write = (
        documents.list_field(found, name, str) if found.get(name) is not None else None
        for name in ("read", "write")
    )
    return documents.text_field(document, "role"), read, write
