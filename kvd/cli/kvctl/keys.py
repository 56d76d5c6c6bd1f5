"""The commands that read, list and change keys and directories, each by one request."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from kvd.cli.kvctl.command import Context, Run
from kvd.cli.kvctl.errors import ClusterError, Failed, KeysRefused, failed
from kvd.cli.kvctl.node import Node, Response, form, response_of, show, target, walk
from kvd.cli.kvctl.wire import FORM, Request


def key_of(context: Context) -> str:
    """
    The key: the first argument, once the cluster is connected, as etcdctl does first.

    :raises Failed: there is no key, or no cluster.
    """
    _ = context.cluster
    if not context.args:
        raise Failed("Error:  key required")
    return context.args[0]


def value_of(context: Context, missing: Failed | None = None) -> str:
    """
    The value: the second argument, or all of standard input, as it is.

    :param missing: the error if there is neither.
    :raises Failed:
    """
    if len(context.args) > 1:
        return context.args[1]
    try:
        value = context.streams.stdin.read()
    except OSError:
        value = b""  # a folder, for example
    if not value:
        raise missing or Failed("Error:  value required")
    return value.decode("utf-8", "surrogateescape")


def ask(
    context: Context, method: str, key: str, query: Mapping[str, str], **fields: str
) -> Response:
    """
    Send one request about a key to the cluster.

    :param fields: fields of the form in the body that a ``PUT`` or a ``POST`` has.
    :raises Failed: no member answered, or the server refused it.
    """
    body = form(fields).encode("ascii") if method in {"PUT", "POST"} else None
    content_type = "" if method == "GET" else FORM
    request = Request(method, target(key, query), body, content_type)
    # What was perhaps done must not be done again at another endpoint, and then fail.
    once = method == "DELETE" or query.get("prevExist") == "false"
    try:
        return response_of(context.cluster.ask(request, once=once))
    except (ClusterError, KeysRefused) as error:
        raise failed(error) from None


def _read(context: Context, key: str, *, recursive: bool) -> Response:
    """
    Read a key or a directory, as the flags say.

    :raises Failed:
    """
    query = {
        "recursive": _word(recursive),
        "sorted": _word(context.on("sort")),
        "quorum": _word(context.on("quorum")),
    }
    try:
        return ask(context, "GET", key, query)
    except Failed as failure:
        if " 100: " in failure.text:
            from kvd.cli.kvctl.other_api import hint_of_key  # noqa: PLC0415 -- seldom

            failure.hint = hint_of_key(context, context.cluster, key)
        raise


def _word(is_so: bool) -> str:
    return "true" if is_so else "false"


def _get(context: Context) -> None:
    response = _read(context, key_of(context), recursive=False)
    if response.node.is_dir:
        raise Failed(f"{response.node.key}: is a directory")
    show(context, response)


def _ls(context: Context) -> None:
    key = context.args[0] if context.args else "/"
    is_tree = context.on("tree") or context.on("values")
    response = _read(context, key, recursive=is_tree or context.on("recursive"))
    if is_tree:
        draw(context, response.node)
    elif context.output != "simple":
        show(context, response)
    else:
        if not response.node.is_dir:
            context.say(response.node.key)
        for node in walk(response.node):
            context.say(f"{node.key}/" if node.is_dir and context.on("p") else node.key)


def draw(context: Context, node: Node) -> None:
    """Draw all below a node, with values if ``--values`` is given."""
    from kvd.cli.kvctl.tree import drawn, style_for  # noqa: PLC0415 -- for this alone

    style = style_for(context.environ)
    for line in drawn(node, style, values=context.on("values")):
        context.say(line)


def _set(context: Context) -> None:
    _write(context, _condition(context, "swap-with"))


def _mk(context: Context) -> None:
    if context.on("in-order"):
        _write(context, {}, "POST")
    else:
        _write(context, {"prevExist": "false"})


def _write(context: Context, query: dict[str, str], method: str = "PUT") -> None:
    key, value = key_of(context), value_of(context)
    show(context, ask(context, method, key, query, value=value, **_ttl(context)))


def _directory(context: Context, **query: str) -> None:
    """Create a directory, or change the ttl of an existing one."""
    query["dir"] = "true"
    response = ask(context, "PUT", key_of(context), query, **_ttl(context))
    if context.output != "simple":
        show(context, response)


def _rm(context: Context) -> None:
    query = {name: "true" for name in ("dir", "recursive") if context.on(name)}
    _remove(context, query | _condition(context, "with"))


def _remove(context: Context, query: dict[str, str]) -> None:
    response = ask(context, "DELETE", key_of(context), query)
    if not response.node.is_dir or context.output != "simple":
        show(context, response)


def _ttl(context: Context) -> dict[str, str]:
    seconds = context.number("ttl")
    return {"ttl": str(seconds)} if seconds > 0 else {}


def _condition(context: Context, flags: str) -> dict[str, str]:
    """
    Make the condition of the flags ``--...-value`` and ``--...-index``.

    A negative index is a large one without a sign, as it is for etcdctl.
    """
    value, index = context.text(f"{flags}-value"), context.number(f"{flags}-index")
    condition = {}
    if value:
        condition["prevValue"] = value
    if index:
        condition["prevIndex"] = str(index % 2**64)
    return condition


RUN: Final[dict[str, Run]] = {
    "get": _get,
    "ls": _ls,
    "mk": _mk,
    "mkdir": lambda context: _directory(context, prevExist="false"),
    "rm": _rm,
    "rmdir": lambda context: _remove(context, {"dir": "true"}),
    "set": _set,
    "setdir": _directory,
    "update": lambda context: _write(context, {"prevExist": "true"}),
    "updatedir": lambda context: _directory(context, prevExist="true"),
}
