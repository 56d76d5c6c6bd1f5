"""Finds a key's changes with the calls that etcd has, without times or users."""

from collections.abc import Iterator
from contextlib import closing

from kvd.cli.kvctl.apis.gateway import BlockingGatewayClient, Message
from kvd.cli.kvctl.errors import ClusterError, CommandError, command_error, is_compacted


def read_key_changes(gateway: BlockingGatewayClient, key: bytes) -> Iterator[Message]:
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


def read_compact_revision(gateway: BlockingGatewayClient, key: bytes) -> int:
    """Return the oldest readable revision, or 0 if the history is complete."""
    try:
        gateway.call("kv/range", {"key": key, "revision": 1}, reads=True)
    except CommandError as error:
        if not is_compacted(error):
            raise
    else:
        return 0
    # Only the cancellation of a watch names that revision.
    request = {"create_request": {"key": key, "start_revision": 1}}
    try:
        with closing(gateway.exchange("watch", [request])) as responses:
            revisions = (response.get("compact_revision") for response in responses)
            return next(filter(None, revisions), 0)
    except ClusterError as problem:
        raise command_error(problem) from None
