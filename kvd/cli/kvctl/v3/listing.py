"""``kvctl --api 3 ls``: keys by their slashes, read in pages."""

from __future__ import annotations

from base64 import b64decode
from collections.abc import Callable, Iterable, Iterator
from typing import Final

from kvd.cli.kvctl.command import Context
from kvd.cli.kvctl.errors import Failed
from kvd.cli.kvctl.gateway import Gateway, Message, as_bytes, end_of, gateway_of
from kvd.cli.kvctl.keys import draw
from kvd.cli.kvctl.node import Node
from kvd.cli.kvctl.v3.keys import as_text

DEPTH_MAX: Final = 100
"""Maximum number of folders in each other in a tree; further slashes are part of a name."""
_PAGE: Final = 1000
_VALUES_PAGE: Final = 100  # each may have more than a megabyte


def scan(
    gateway: Gateway,
    prefix: bytes,
    *,
    values: bool,
    after: Callable[[bytes], bytes] = lambda key: key + b"\0",
) -> Iterator[Message]:
    """
    Read all keys with a prefix, in pages, as they were at one revision.

    :param after: the first key of the next page, by the last one of a page.
    :raises Failed: also when that revision was compacted meanwhile.
    """
    message = {
        "revision": 0,
        "key": prefix or b"\0",
        "range_end": end_of(prefix),
        "keys_only": not values,
        "limit": _VALUES_PAGE if values else _PAGE,
    }
    while True:
        response = gateway.call("kv/range", message, reads=True)
        message["revision"] = message["revision"] or response["header"]["revision"]
        kvs = response.get("kvs", [])
        yield from kvs
        if not response.get("more"):
            return
        message["key"] = after(b64decode(kvs[-1]["key"]))


def run(context: Context) -> None:
    """List the keys and folders below a key, or draw all that is below it."""
    folder = context.args[0].rstrip("/") + "/" if context.args else ""
    gateway = gateway_of(context, "simple")
    if context.on("tree") or context.on("values"):
        kvs = scan(gateway, as_bytes(folder), values=context.on("values"))
        draw(context, tree_of(folder, kvs, context.number("response-bytes-max")))
        return

    def after(key: bytes) -> bytes:
        child = as_bytes(_child(key.decode("utf-8", "surrogateescape"), folder))
        return end_of(child) if child.endswith(b"/") else key + b"\0"

    shown = ""
    for kv in scan(gateway, as_bytes(folder), values=False, after=after):
        child = _child(as_text(kv["key"]), folder)
        if child != shown:
            context.say(child)
            shown = child


def _child(key: str, folder: str) -> str:
    """The key, or the folder with it that is directly below another one."""
    slash = key.find("/", max(len(folder), 1))  # one at the beginning belongs to a name
    return key if slash < 0 else key[: slash + 1]


def tree_of(folder: str, kvs: Iterable[Message], bytes_max: int) -> Node:
    """
    Make a tree of all keys below a folder.

    :param kvs: the keys in their order.
    :param bytes_max: maximum size of keys and values together, as they are sent.
    :raises Failed: they have more.
    """
    top: list[Node] = []
    path = [(folder, top)]  # folders in each other, with what they hold
    for kv in kvs:
        value = kv.get("value", "")
        bytes_max -= len(kv["key"]) + len(value)
        if bytes_max < 0:
            raise Failed("Error: the tree is larger than --response-bytes-max")
        key = as_text(kv["key"])
        while not key.startswith(path[-1][0]):
            path.pop()
        while len(path) < DEPTH_MAX and (child := _child(key, path[-1][0])) != key:
            below: list[Node] = []
            path[-1][1].append(Node(child[:-1], is_dir=True, value="", nodes=below))
            path.append((child, below))
        path[-1][1].append(Node(key, is_dir=False, value=as_text(value), nodes=None))
    return Node(folder, is_dir=True, value="", nodes=top)
