"""The keys that recipes work with, whichever API the client speaks."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from math import inf
from typing import TYPE_CHECKING, TypeAlias

from kvd.client.errors import KeyNotFound
from kvd.client.hold import with_cleanup
from kvd.client.values import Node, Response

if TYPE_CHECKING:
    from kvd.client.client import Client
    from kvd.client.v3 import tree as v3
    from kvd.client.v3.client import Client as V3Client
    from kvd.client.watch import Change, Watch


Tree: TypeAlias = "Client | v3.Tree"
"""
The keys that a recipe has: the client of the v2 API is its own tree, the v3 API has an
imitation.

A key with a slash at its end stands for all below it. In the v2 API that is the same directory as
without.
"""
TreeWatch: TypeAlias = "Watch | v3.TreeWatch"
ClientOrTree: TypeAlias = "Tree | V3Client"
"""A client of either API, or the tree of one."""


def tree_of(client: ClientOrTree) -> Tree:
    """Take the keys of a client of either API."""
    return client.tree


def normalize_directory(tree: Tree, path: str) -> str:
    """
    Write a directory's path as its keys begin, before the slash that follows.

    Servers of the v2 API write single slashes, and one before it. Keys of the v3 API are
    what their clients call them: a lock ``/a/`` has the keys ``/a//...``, as in Go.
    """
    if tree.lease_name:
        return path
    return "/" + "/".join(each for each in path.split("/") if each)


def encode_owned_value(tree: Tree, mark: str, text: str) -> str:
    """
    Write the value of a key that is one client's own.

    :param mark: a unique text without spaces; a key with a lease needs none, and its value is
        what clients in other languages write.
    """
    if tree.lease_name:
        return text
    return f"{mark} {text}" if text else mark


def decode_owned_value(tree: Tree, value: str) -> str:
    """Take the text out of a value that :func:`encode_owned_value` made."""
    return value if tree.lease_name else value.partition(" ")[2]


async def read_linearizable(
    tree: Tree, key: str, *, recursive: bool = False, until_seconds: float = inf
) -> Response:
    """
    Read a key, no older than the newest change that any client was told of, through failures.

    :param until_seconds: time on the client's clock until which it is tried again.
    :raises KeyNotFound: nothing.
    :raises NoResponse: no member answered until then.
    """
    return await tree.retries.until_response(
        lambda: tree.get(key, recursive=recursive, quorum=True),
        deadline_seconds=until_seconds,
    )


async def list_keys(
    tree: Tree, directory: str, *, recursive: bool = False
) -> tuple[Node, ...]:
    """
    Read the keys in a directory, in the order in which they were created; none if it does not
    exist.

    :param recursive: True: all below it.
    """
    try:
        found = await tree.get(f"{directory}/", recursive=recursive, quorum=True)
    except KeyNotFound:
        return ()
    keys = [each for each in found.node.walk() if not each.dir]
    return tuple(sorted(keys, key=lambda each: each.created_index))


async def wait_for_change(watch: TreeWatch, wanted: Callable[[Change], bool]) -> None:
    """Wait for the first wanted change, then close the watch."""

    async def wait() -> None:
        while not wanted(await watch.next()):
            pass

    await with_cleanup(watch.close, wait())


async def delete_if_exists(tree: Tree, key: str) -> None:
    """Remove a key, if it exists."""
    with suppress(KeyNotFound):
        await tree.delete(key)
