"""``kvctl history``: shows a key's past values and deletions."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from itertools import islice
from typing import Final

from kvd.cli.kvctl.apis.gateway import (
    BlockingGatewayClient,
    Message,
    as_bytes,
    connect_gateway,
)
from kvd.cli.kvctl.command import Context, align_columns
from kvd.cli.kvctl.commands.v3.keys import decode_base64_text, print_response
from kvd.cli.kvctl.errors import ClusterError, CommandError, is_compacted
from kvd.cli.kvctl.tree import truncate_value

REVISIONS_MAX: Final = 50
_HEADINGS: Final = ("REVISION", "ACTION", "VALUE")


def run(context: Context) -> None:
    """Show the revisions of a key since the last compaction, newest first."""
    gateway = connect_gateway(context)
    found = _changes(gateway, as_bytes(context.args[0]))
    changes = list(islice(found, REVISIONS_MAX))
    rows = map(_format_row, changes)
    print_response(context, {"changes": changes}, align_columns([_HEADINGS, *rows]))
    if older := next(found, None):
        context.warn(f"hint: older changes exist; see get --rev {older['revision']}")


def _changes(gateway: BlockingGatewayClient, key: bytes) -> Iterator[Message]:
    """Yield a key's changes, by reading it just before each one in turn."""
    revision = 0  # the current one
    deletions: list[int] | None = None
    while True:
        try:
            found = gateway.call(
                "kv/range", {"key": key, "revision": revision}, reads=True
            )
        except CommandError as error:
            if is_compacted(error):
                return
            raise
        if "kvs" in found:
            (record,) = found["kvs"]
            changed = record["mod_revision"]
            yield {
                "revision": changed,
                "action": "put",
                "value": record.get("value", ""),
            }
        else:
            at = revision or found["header"]["revision"]
            if deletions is None:
                deletions = _deletions(gateway, key)
            changed = max(
                (deleted for deleted in deletions if deleted <= at), default=0
            )
            if changed:
                yield {"revision": changed, "action": "delete"}
        if changed <= 1:
            return
        revision = changed - 1


def _deletions(gateway: BlockingGatewayClient, key: bytes) -> list[int]:
    """Return the revisions that deleted a key, which only a watch can find."""
    try:
        return list(_replay_deletions(gateway, key, 1))
    except ClusterError as problem:
        raise CommandError(
            f"cannot list the key's deletions: {problem}",
            hint="raise --command-timeout; with etcd, use watch --rev instead",
        ) from None


def _replay_deletions(
    gateway: BlockingGatewayClient, key: bytes, start: int
) -> Iterator[int]:
    create = {"key": key, "start_revision": start, "filters": ["NOPUT"]}
    # The response to the progress request follows the last past event.
    requests: list[Message] = [{"create_request": create}, {"progress_request": {}}]
    with closing(gateway.exchange("watch", requests)) as responses:
        for response in responses:
            if "cancel_reason" in response:
                raise ClusterError(response["cancel_reason"])
            if "compact_revision" in response:
                yield from _replay_deletions(gateway, key, response["compact_revision"])
            if "events" not in response and "created" not in response:
                return
            for event in response.get("events", []):
                yield event["kv"]["mod_revision"]


def _format_row(change: Message) -> tuple[str, ...]:
    value = decode_base64_text(change.get("value", ""))
    return str(change["revision"]), change["action"], truncate_value(value)
