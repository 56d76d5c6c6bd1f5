"""``kvctl user``, ``role`` and ``auth``: manages users, roles, and the switch of authentication."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple, TypeAlias

from kvd.base.gocompat import strings
from kvd.cli.kvctl import documents
from kvd.cli.kvctl.cluster import Cluster
from kvd.cli.kvctl.command import Context, Run
from kvd.cli.kvctl.endpoint import target_of
from kvd.cli.kvctl.errors import ClusterError, Failed
from kvd.cli.kvctl.node import written
from kvd.cli.kvctl.streams import ask_password
from kvd.cli.kvctl.wire import JSON, Answer, Request

_NEW_PASSWORD: Final = "New password: "  # noqa: S105 -- a prompt
_SWITCH: Final = "/v2/auth/enable"
_Patterns: TypeAlias = Sequence[str] | None
"""Keys, or prefixes of keys with an asterisk; None where none were ever given."""


class Account(NamedTuple):
    """
    The user or the role that a command is given, at its cluster.

    :ivar kind: ``user`` or ``role``.
    """

    kind: str
    name: str
    cluster: Cluster

    def ask(
        self,
        method: str,
        document: Mapping[str, Any] | None = None,  # JSON
        *,
        accepted: Sequence[int] = (200,),
        deadline: float | None = None,
    ) -> Answer:
        """
        Send a request about it.

        :raises ClusterError: no member answered, or the server refused, in its words.
        """
        place = _place(self.kind, self.name)
        about = (written(document).encode(), JSON) if document else ()
        answer = self.cluster.ask(Request(method, place, *about), deadline=deadline)
        documents.check_accepted(answer, accepted)
        return answer


def _cluster_of(context: Context) -> Cluster:
    """
    Connect to the cluster for one such command.

    :raises Failed: it cannot be reached.
    """
    cluster = context.cluster
    if context.on("debug"):  # etcdctl says it again for these commands
        context.warn(f"Cluster-Endpoints: {', '.join(cluster.endpoints)}")
    return cluster


def _given(context: Context) -> Account:
    """
    The user or role that a command is given.

    :raises Failed: there is not one name, or the cluster cannot be reached.
    """
    kind = context.path[-2].name
    missing = "a username" if kind == "user" else "a role name"
    (name,) = context.arguments(1, f"Please provide {missing}")
    return Account(kind, name, _cluster_of(context))


def _list(context: Context) -> None:
    context.arguments(0, "No arguments accepted")
    kind = context.path[-2].name
    answer = _cluster_of(context).ask(Request("GET", _place(kind, "")))
    if kind == "user":
        documents.check_accepted(answer, (200,))
    else:
        documents.check_status(answer, 200)
    listed = documents.listed(documents.read(answer.body), f"{kind}s", dict)
    context.say(*[documents.text(each, kind) for each in listed])


def _remove(context: Context) -> None:
    account = _given(context)
    account.ask("DELETE", accepted=(200, 201))
    context.say(f"{account.kind.title()} {account.name} removed")


def _turn(context: Context, method: str, done: str) -> None:
    context.arguments(0, "No arguments accepted")
    answer = _cluster_of(context).ask(Request(method, _SWITCH))
    documents.check_accepted(answer, (200, 201))
    context.say(done)


def _place(kind: str, name: str) -> str:
    """The request target of a user or a role; of all of them when the name is empty."""
    return target_of(f"/v2/auth/{kind}s/{name}").rstrip("/")


# -- users ---------------------------------------------------------------------------


def _show_user(context: Context) -> None:
    found = documents.read(_given(context).ask("GET").body)
    name, roles = documents.text(found, "user"), _roles_of(found)
    context.say(f"User: {name}", f"Roles: {' '.join(roles)}")


def _add_user(context: Context) -> None:
    given = _given(context)
    name, colon, password = given.name.partition(":")
    if not colon:
        password = ask_password(context.streams, _NEW_PASSWORD)
    user = given._replace(name=name)
    user.ask("PUT", _with_password(name, password), accepted=(200, 201))
    context.say(f"User {name} created")


def _change_password(context: Context) -> None:
    user = _given(context)
    password = ask_password(context.streams, _NEW_PASSWORD)
    _check_exists(user)
    documents.read(user.ask("PUT", _with_password(user.name, password)).body)
    context.say("Password updated")


def _change_roles(context: Context) -> None:
    roles = context.texts("roles")
    if not roles:
        raise Failed("No roles specified; please use `--roles`")
    user = _given(context)
    # The last word, grant or revoke, is also the name of the field.
    document = {"user": user.name, "roles": None, context.path[-1].name: roles}
    documents.read(user.ask("PUT", document).body)
    context.say(f"User {user.name} updated")


def _with_password(name: str, password: str) -> dict[str, Any]:  # JSON
    given = {"password": password} if password else {}
    return {"user": name, **given, "roles": None}


def _check_exists(user: Account) -> None:
    """
    Check that a user exists. The server would create one that does not, and etcdctl
    then fails without a message: a mistyped name would be a new user.

    :raises ClusterError: with the server's words.
    """
    answer = user.ask("GET", accepted=(200, 404))
    if answer.status == 404:
        said = documents.text(documents.read(answer.body), "message")
        # "auth: Role ..." means that the user exists, but one of its roles does not.
        if not said.startswith("auth: Role "):
            documents.check_accepted(answer, (200,))


def _roles_of(user: dict[str, Any]) -> list[str]:  # JSON
    """
    The names of a user's roles, which an answer gives whole.

    etcdctl reads them as names first, gets as many empty ones, and shows those, too: it
    prints a blank for each role. Scripts that split the line at its blanks get the same
    as from etcdctl.

    :raises BadAnswer: there are others.
    """
    found = documents.field(user, "roles", list)
    if any(isinstance(each, dict) for each in found):
        whole = documents.listed(user, "roles", dict)
        names = [documents.text(each, "role") for each in whole]
        return [""] * len(names) + names
    return documents.listed(user, "roles", str)


# -- roles ---------------------------------------------------------------------------


def _show_role(context: Context) -> None:
    name, *patterns = _role(_given(context).ask("GET"))
    context.say(f"Role: {name}")
    for heading, found in zip(("KV Read:", "KV Write:"), patterns, strict=True):
        context.say(heading, *(f"\t{pattern}" for pattern in found or ()))


def _add_role(context: Context) -> None:
    role = _given(context)
    deadline = role.cluster.deadline()
    try:
        _role(role.ask("GET", deadline=deadline))
    except ClusterError:
        pass  # the server says why if it cannot be added either
    else:
        raise Failed(f"Role {role.name} already exists")
    document = {"role": role.name, "permissions": _permissions()}
    role.ask("PUT", document, accepted=(200, 201), deadline=deadline)
    context.say(f"Role {role.name} created")


def _change_permissions(context: Context) -> None:
    verb = context.path[-1].name  # also the name of the field
    path = checked_path(context.text("path"))
    kinds = [kind for kind in ("read", "write", "readwrite") if context.on(kind)]
    if len(kinds) != 1:
        raise Failed("Please specify exactly one of --read, --write or --readwrite")
    role = _given(context)
    deadline = role.cluster.deadline()
    document = {"role": role.name, "permissions": _permissions()}
    document[verb] = _permissions(kinds[0], path)
    before = _role(role.ask("GET", deadline=deadline))
    after = _role(role.ask("PUT", document, deadline=deadline))
    if after == before:
        done = {"grant": "granted", "revoke": "revoked"}[verb]
        context.say(f"Role unchanged; already {done}")
    context.say(f"Role {role.name} updated")


def checked_path(path: str) -> str:
    """
    Check a path, which must be given as the server would have it.

    :raises Failed: it is not; the right one is told.
    """
    if not path:
        raise Failed("No path specified; please use `--path`")
    given = path.encode("utf-8", "surrogateescape")
    clean = strings.clean_path(given)
    if clean != given:
        shown = clean.decode("utf-8", "surrogateescape")
        raise Failed(f"Not canonical path; please use `--path={shown}`")
    return path


def _permissions(kind: str = "", path: str = "") -> dict[str, Any]:  # JSON
    """:param kind: right to the path: ``read``, ``write`` or ``readwrite``; empty: none."""
    rights = {name: [path] if name in kind else None for name in ("read", "write")}
    return {"kv": rights}


def _role(answer: Answer) -> tuple[str, _Patterns, _Patterns]:
    """
    The name of a role, and the patterns that it may read, and write.

    :raises BadAnswer: it is none.
    """
    document = documents.read(answer.body)
    permissions = documents.field(document, "permissions", dict)
    found = documents.field(permissions, "kv", dict)
    read, write = (
        documents.listed(found, name, str) if found.get(name) is not None else None
        for name in ("read", "write")
    )
    return documents.text(document, "role"), read, write


RUN: Final[dict[str, Run]] = {
    "user add": _add_user,
    "user get": _show_user,
    "user list": _list,
    "user remove": _remove,
    "user grant": _change_roles,
    "user revoke": _change_roles,
    "user passwd": _change_password,
    "role add": _add_role,
    "role get": _show_role,
    "role list": _list,
    "role remove": _remove,
    "role grant": _change_permissions,
    "role revoke": _change_permissions,
    "auth enable": lambda context: _turn(context, "PUT", "Authentication Enabled"),
    "auth disable": lambda context: _turn(context, "DELETE", "Authentication Disabled"),
}
