"""Selects the stores that ``kvctl move`` migrates, and rejects a partial selection."""

from contextlib import suppress
from http import HTTPStatus
from typing import Final, NamedTuple

from kvd.cli.kvctl.command import Context
from kvd.cli.kvctl.commands.move.backlog import Store
from kvd.cli.kvctl.errors import CommandError
from kvd.cli.kvctl.transfer.clients import ClusterClients
from kvd.cli.kvctl.transfer.hidden_keys import HiddenNames, why_unlisted
from kvd.cli.kvctl.transfer.v2_store import V2AsV3Store, V2Store, normalize_prefix
from kvd.cli.kvctl.transfer.v3_store import LeaseMirror, V3Store
from kvd.client import RequestRejected
from kvd.client.v2 import KeyNotFound

# A 404 shows only that an API is turned off, and not that its store is empty.
_UNSERVED: Final = {
    "2": ("the v2 API", "enable-v2"),
    "3": ("the v3 API through its JSON gateway", "enable-grpc-gateway"),
}
"""What a cluster fails to serve, and the option that turns it on, by API version."""


class StorePair(NamedTuple):
    """The source and the target of one API's keys."""

    source: Store
    target: Store


async def select_stores(
    context: Context,
    source: ClusterClients,
    target: ClusterClients,
    leases: LeaseMirror,
) -> dict[str, StorePair]:
    """
    Return the stores to migrate, by the source's API version.

    :raises CommandError: if a cluster does not serve a selected API, hidden keys might
        stay behind, or the ``--v2-to-v3`` key is not a directory.
    """
    named = [normalize_prefix(path) for path in context.repeated_flag("hidden")]
    if named and context.is_set("no-hidden"):
        raise CommandError("move: --hidden and --no-hidden are mutually exclusive")
    hidden = HiddenNames(named)
    if top := context.string_flag("v2-to-v3"):
        top = normalize_prefix(top)
        tree = V2AsV3Store(source, top, hidden)
        keys = V3Store(target, leases, top.rstrip("/").encode() + b"/")
        await _require_api(context, "3", target, keys)
        if not (await source.send(source.v2.get, top)).node.dir:
            raise CommandError(f"move: --v2-to-v3: {top} is not a directory")
        await _include_hidden_keys(context, source, tree)
        await _require_named_keys(context, source)
        return {"2": StorePair(tree, keys)}
    only, selected = context.string_flag("only"), {}
    if only != "2":
        selected["3"] = StorePair(V3Store(source, leases), V3Store(target, leases))
        await _require_api(context, "3", source, selected["3"].source)
        await _require_api(context, "3", target, selected["3"].target)
    if only != "3" and (trees := await _select_v2(context, source, target, hidden)):
        selected["2"] = trees
    return selected


async def _select_v2(
    context: Context,
    source: ClusterClients,
    target: ClusterClients,
    hidden: HiddenNames,
) -> StorePair | None:
    """Return the v2 stores, or None if skipping that API loses nothing."""
    old, new = V2Store(source, "/", hidden), V2Store(target, "/", hidden)
    may_skip = not (context.string_flag("only") or context.repeated_flag("hidden"))
    skipping = "migrating only the v3 API, because the {} does not serve the v2 API"
    if may_skip and not await _is_api_served(old):
        advice = "if it still has v2 keys, set enable-v2 there"
        source.report(f"{skipping.format('source')}; {advice}")
        return None
    await _require_api(context, "2", source, old)
    await _include_hidden_keys(context, source, old)
    if may_skip and not await _is_api_served(new) and not await old.has_keys():
        source.report(f"{skipping.format('target')} and the source has no v2 keys")
        return None
    await _require_api(context, "2", target, new)
    await _require_named_keys(context, source, target)
    new.lists_hidden = old.lists_hidden and not await why_unlisted(target)
    return StorePair(old, new)


async def _include_hidden_keys(
    context: Context, source: ClusterClients, tree: V2Store
) -> None:
    """Let a source list its hidden keys, or else require the user to name them."""
    if context.is_set("no-hidden"):
        return
    reason = await why_unlisted(source)
    tree.lists_hidden = not reason
    if not reason or context.repeated_flag("hidden"):
        return
    if await tree.has_keys():
        raise CommandError(
            f"move: the source may have hidden v2 keys, but {reason}, so nothing was "
            "written",
            hint="name each key or directory that starts with _ with --hidden, or pass "
            "--no-hidden",
        )
    source.report("the source lists no v2 keys; name any hidden ones with --hidden")


async def _require_named_keys(context: Context, *clusters: ClusterClients) -> None:
    """
    Reject a misspelled ``--hidden``, which would leave the real key behind.

    A resumed migration must be able to name a key that only the target still has.
    """
    for path in map(normalize_prefix, context.repeated_flag("hidden")):
        for clients in clusters:
            with suppress(KeyNotFound):
                await clients.send(clients.v2.get, path)
                break
        else:
            raise CommandError(
                f"move: --hidden {path} does not exist, so nothing was written",
                hint="correct the name, or omit it",
            )


async def _require_api(
    context: Context, api: str, clients: ClusterClients, store: Store
) -> None:
    if not await _is_api_served(store):
        interface, option = _UNSERVED[api]
        hint = (
            f"check the URL, and restart the {clients.name} with {option} set to true"
        )
        if not (context.string_flag("only") or context.string_flag("v2-to-v3")):
            other = "2" if api == "3" else "3"
            hint += f"\nonly if no v{api} key is needed, pass --only {other}"
        raise CommandError(
            f"move: the {clients.name} does not serve {interface}, so nothing was "
            "written",
            hint=hint,
        )


async def _is_api_served(store: Store) -> bool:
    try:
        await store.read_migration_marker()
    except RequestRejected as rejection:
        if rejection.status != HTTPStatus.NOT_FOUND:
            raise
        return False
    return True
