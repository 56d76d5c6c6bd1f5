"""Key operations that let the recipes work with both the v2 and the v3 client."""

from __future__ import annotations

import os
import socket
from collections.abc import Callable
from contextlib import suppress
from math import inf
from typing import TYPE_CHECKING, TypeAlias

from kvd.client.ownership import with_cleanup
from kvd.client.v2.errors import KeyNotFound
from kvd.client.v2.values import Node, Response

if TYPE_CHECKING:
    from kvd.client.v2.client import Client
    from kvd.client.v2.watch import Change, Watch
    from kvd.client.v3 import tree as v3
    from kvd.client.v3.client import Client as V3Client


Tree: TypeAlias = "Client | v3.V2StyleAdapter"
"""
The v2-style key interface that recipes use.

The v2 client implements it directly, and the v3 client provides an adapter. A key with
a trailing slash stands for all keys under it. The v2 API ignores that slash.
"""
TreeWatch: TypeAlias = "Watch | v3.V2StyleWatch"
ClientOrTree: TypeAlias = "Tree | V3Client"
"""A v2 or v3 client, or the v2-style key interface (``Tree``) of one."""


def v2_style_key_api(client: ClientOrTree) -> Tree:
    """Return the key interface of a v2 or v3 client."""
    if not hasattr(client, "tree"):
        raise TypeError(
            "client must be a Twisted client; the blocking and asyncio clients have "
            "methods for the recipes, such as client.lock(path)"
        )
    return client.tree


def describe_process() -> str:
    """Identify this process to an operator who wonders who holds a lock."""
    return f"host={socket.gethostname()} pid={os.getpid()}"


def normalize_directory(tree: Tree, path: str) -> str:
    """
    Return a directory's path in the form that prefixes its keys.

    v2 servers add a leading slash and collapse repeated slashes. v3 keys are not
    normalized, so the lock ``/a/`` has keys ``/a//...``, as with the Go client.
    """
    if tree.lease_name:
        return path
    return "/" + "/".join(component for component in path.split("/") if component)


def encode_value_with_owner_id(tree: Tree, owner_id: str, text: str) -> str:
    """
    Build a key's value so that the client that wrote it can recognize the key later.

    :param owner_id: a unique string without spaces, which is prepended to ``text``. It
        is omitted with the v3 API, where the key's lease identifies the owner and the
        value must match what other etcd clients write.
    """
    if tree.lease_name:
        return text
    return f"{owner_id} {text}" if text else owner_id


def strip_owner_id(tree: Tree, value: str) -> str:
    """
    Return the text of a key's value without the unique ID of the client that wrote it.
    """
    return value if tree.lease_name else value.partition(" ")[2]


async def read_linearizable(
    tree: Tree, key: str, *, recursive: bool = False, until_seconds: float = inf
) -> Response:
    """
    Read a key with a linearizable read, retrying until a member responds.

    :param until_seconds: the deadline for retries, on the client's clock.
    :raises KeyNotFound: the key does not exist.
    :raises NoResponse: no member responded before the deadline.
    """
    return await tree.retries.until_response(
        lambda: tree.get(key, recursive=recursive, quorum=True),
        deadline_seconds=until_seconds,
    )


async def list_keys(
    tree: Tree, directory: str, *, recursive: bool = False
) -> tuple[Node, ...]:
    """
    List a directory's keys in creation order. A missing directory is empty.

    :param recursive: include the keys in subdirectories.
    """
    try:
        found = await tree.get(f"{directory}/", recursive=recursive, quorum=True)
    except KeyNotFound:
        return ()
    keys = [node for node in found.node.walk() if not node.dir]
    return tuple(sorted(keys, key=lambda node: node.created_index))


async def wait_for_change(watch: TreeWatch, wanted: Callable[[Change], bool]) -> None:
    """Wait for the first change that satisfies ``wanted``, then close the watch."""

    async def wait_until_wanted() -> None:
        while not wanted(await watch.next()):
            pass

    await with_cleanup(watch.close, wait_until_wanted())


async def delete_if_exists(tree: Tree, key: str) -> None:
    """Remove a key, if it exists."""
    with suppress(KeyNotFound):
        await tree.delete(key)
