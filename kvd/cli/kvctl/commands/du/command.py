"""Runs ``kvctl du``, and prints its report."""

from collections.abc import Mapping, Sequence
from typing import Final

from kvd.base.utf8 import to_bytes, to_text
from kvd.cli.kvctl.apis.gateway import connect_gateway
from kvd.cli.kvctl.apis.survey import parse_metrics
from kvd.cli.kvctl.command import Context, align_columns
from kvd.cli.kvctl.commands.du.prefixes import Row, rank_prefixes
from kvd.cli.kvctl.commands.du.scans import scan_v2, scan_v3
from kvd.cli.kvctl.connection.failover import Cluster
from kvd.cli.kvctl.connection.transport import ClientRequest
from kvd.cli.kvctl.errors import (
    SERVER_ERROR,
    ClusterError,
    KeysApiError,
    command_error,
)
from kvd.cli.kvctl.progress import progress_bar
from kvd.health.observations import NOTHING, format_bytes

# The fields of the JSON object "store", and their names in the text.
_STORE_SIZES: Final = {
    "v3_live_bytes": "v3 live data",
    "v3_history_bytes": "v3 history",
    "v3_bytes": "v3 data and history",
    "v2_bytes": "v2 data",
    "quota_bytes": "quota",
}
# A v2 store is never quite empty, and the size of its keys is only estimated.
_UNEXPLAINED_BYTES_MAX: Final = 1 << 20


def run_v3(context: Context) -> None:
    """Rank the prefixes of the v3 keys."""
    gateway = connect_gateway(context)
    prefix = context.args[0] if context.args else ""
    is_kvd = "v3_live_bytes" in read_store_sizes(gateway.cluster)
    with progress_bar(context, "du", None) as progress:
        keys = scan_v3(gateway, to_bytes(prefix), progress, context.warn, is_kvd=is_kvd)
        rows = rank_prefixes(keys)
    # Ask again, now that the scan has chosen a member that is up to date.
    store = read_store_sizes(gateway.cluster)
    _print_report(context, rows, store)
    if not prefix and _is_unexplained(store.get("v2_bytes", 0), rows):
        context.warn("hint: most of the data is in v2 keys; run kvctl --api 2 du")


def run_v2(context: Context) -> None:
    """Rank the prefixes of the v2 keys."""
    key = context.args[0] if context.args else "/"
    try:
        with progress_bar(context, "du", None) as progress:
            rows = rank_prefixes(scan_v2(context.cluster, key, progress))
    except (ClusterError, KeysApiError) as error:
        raise command_error(error, SERVER_ERROR) from None
    store = read_store_sizes(context.cluster)
    _print_report(context, rows, store)
    if key.strip("/"):
        return
    if _is_unexplained(store.get("v2_bytes", 0), rows):
        context.warn(
            "hint: most of the v2 data is in hidden keys, whose names start with _; no "
            "request lists them, so pass the name of such a directory to du"
        )
    if _is_unexplained(store.get("v3_live_bytes", 0), rows):
        context.warn("hint: most of the data is in v3 keys; run kvctl --api 3 du")


def _is_unexplained(size_bytes: int, rows: Sequence[Row]) -> bool:
    """Return whether a size is much more than that of the keys which were read."""
    return size_bytes > 2 * rows[0].usage.size_bytes + _UNEXPLAINED_BYTES_MAX


def read_store_sizes(cluster: Cluster) -> dict[str, int]:
    """Return the fields of ``_STORE_SIZES`` that a member's metrics reveal."""
    try:
        body = cluster.send(ClientRequest("GET", "/metrics")).body
    except ClusterError:
        return {}
    # Parsing all metrics would take longer than reading a small store.
    lines = body.decode("utf-8", "replace").split("\n")
    metrics = parse_metrics("\n".join(line for line in lines if "_bytes " in line))
    total = metrics.get(("etcd_mvcc_db_total_size_in_use_in_bytes", ()))
    live = metrics.get(("kvd_mvcc_live_bytes", ()))  # etcd does not know it.
    sizes = {
        "v3_live_bytes": live,
        "v3_history_bytes": None if total is None or live is None else total - live,
        "v3_bytes": total if live is None else None,
        "v2_bytes": metrics.get(("kvd_store_bytes", ())),
        "quota_bytes": metrics.get(("etcd_server_quota_backend_bytes", ())),
    }
    return {
        name: int(size)
        for name, size in sizes.items()
        if size is not None and size >= 0
    }


def _print_report(
    context: Context, rows: Sequence[Row], store: Mapping[str, int]
) -> None:
    names = [to_text(row.usage.prefix) for row in rows]
    if context.output == "json":
        prefixes = [
            row.usage._asdict() | {"prefix": name, "depth": row.depth}
            for row, name in zip(rows, names, strict=True)
        ]
        document = {"prefixes": prefixes, "store": store}
        context.print_json(document)
        return
    table = [("SIZE", "SHARE", "KEYS", "WRITES", "PREFIX")]
    for (depth, usage), name in zip(rows, names, strict=True):
        cells = (
            format_bytes(usage.size_bytes),
            f"{usage.size_bytes / (rows[0].usage.size_bytes or 1):.0%}",
            str(usage.keys),
            str(usage.writes or NOTHING),
            "  " * depth + name if depth else "(total)",
        )
        table.append(cells)
    context.print_lines(*align_columns(table))
    if store:
        sizes = (f"{_STORE_SIZES[it]} {format_bytes(store[it])}" for it in store)
        context.print_lines("", f"Whole store: {', '.join(sizes)}")
