"""``kvctl bench``: benchmarks the cluster, and removes everything that it wrote."""

from __future__ import annotations

import secrets
import time
from collections.abc import Callable, Iterator, Sequence
from itertools import islice, takewhile
from random import Random
from typing import TYPE_CHECKING, Final

from kvd.cli.kvctl.bench.keyspaces import Keyspace, V2Keyspace, V3Keyspace
from kvd.cli.kvctl.bench.load import LoadGenerator, LoadResult
from kvd.cli.kvctl.bench.report import build_report, format_report
from kvd.cli.kvctl.endpoint import parse_endpoint
from kvd.cli.kvctl.errors import SERVER_ERROR, ClusterError, CommandError
from kvd.cli.kvctl.node import encode_json
from kvd.cli.kvctl.progress import progress_bar
from kvd.cli.kvctl.transport import Request

if TYPE_CHECKING:
    from kvd.cli.kvctl.command import Context

WORKLOADS: Final = {"put": 1.0, "get": 0.0, "quorum-get": 0.0, "mixed": 0.2}
"""The fraction of requests that are writes, for each workload."""
BOUNDS: Final = {
    "clients": (1, 10_000),
    "keys": (1, 1_000_000),
    "size": (0, 8 << 20),
    "total": (1, 1_000_000_000),
}
SECONDS_MAX: Final = 86_400.0
_PRELOAD_ATTEMPTS_MAX: Final = 3
_CLEANUP_ATTEMPTS_MAX: Final = 10
_LATE_WRITE_SECONDS: Final = 0.2
_WARNING: Final = (
    "kvctl: this benchmark saturates the cluster and slows down its other clients"
)


def run(context: Context) -> int:
    """
    Run the benchmark, and return exit status 0, or 4 if any request failed.

    If interrupted, it reports the measurements so far.
    """
    kind, seconds = _validate_flags(context)
    cluster = context.cluster
    keyspace = (V3Keyspace if context.string_flag("api") == "3" else V2Keyspace)(
        cluster, f"/kvctl-bench-{secrets.token_hex(8)}"
    )
    setting = {
        "kind": kind,
        "clients": context.int_flag("clients"),
        "keys": context.int_flag("keys"),
        "sizeBytes": context.int_flag("size"),
        "endpoints": len(cluster.endpoints),
    }
    context.warn(
        f"{_WARNING}; it writes keys under {keyspace.prefix} and removes them when it "
        "finishes"
    )
    result = LoadResult()
    interrupted = False
    try:
        _run_benchmark(context, kind, keyspace, seconds, result)
    except KeyboardInterrupt:
        if not result.finished_count:
            raise
        interrupted = True
    finally:
        remove_keys(context, keyspace)
    stats = build_report(setting, result)
    if context.output == "json":
        context.print_lines(encode_json(stats))
    else:
        context.print_lines(*format_report(stats))
    if interrupted:
        raise KeyboardInterrupt
    return SERVER_ERROR if result.errors else 0


def _validate_flags(context: Context) -> tuple[str, float]:
    """
    Validate the flags, and return the workload name and duration (0 if not timed).

    :raises CommandError: if the workload is unknown or a flag is out of range.
    """
    word = context.args[0] if context.args else "put"
    if word not in WORKLOADS or len(context.args) > 1:
        raise CommandError(f"bench: expected one of {', '.join(WORKLOADS)}")
    for name, (least, most) in BOUNDS.items():
        if not least <= context.int_flag(name) <= most:
            raise CommandError(f"bench: --{name} must be between {least} and {most}")
    seconds = context.duration_flag("seconds")
    if not 0 <= seconds <= SECONDS_MAX:
        raise CommandError(
            f"bench: --seconds must be between 0s and {SECONDS_MAX:.0f}s"
        )
    return word, seconds


def _run_benchmark(
    context: Context, kind: str, keyspace: Keyspace, seconds: float, result: LoadResult
) -> None:
    """
    Preload the keys, then run the measured workload.

    :param seconds: duration of the measurement, or 0 to send ``--total`` requests.
    """
    keys = context.int_flag("keys")
    writes = keyspace.write_requests(keys, b"v" * context.int_flag("size"))
    for _ in range(_PRELOAD_ATTEMPTS_MAX):
        preload = LoadResult()
        _run_load(context, "writing the keys", keys, iter(writes), preload)
        if not preload.errors:
            break
        for reason, count in preload.errors.most_common():
            context.warn(f"kvctl: {count} keys could not be written: {reason}")
    # The choice of keys does not need cryptographic randomness.
    reads = keyspace.read_requests(keys, linearizable=kind == "quorum-get")
    requests = generate_requests(kind, writes, reads, Random())  # noqa: S311
    if seconds:
        end_seconds = time.monotonic() + seconds
        requests = takewhile(lambda _: time.monotonic() < end_seconds, requests)
    else:
        requests = islice(requests, context.int_flag("total"))
    total = seconds or context.int_flag("total")
    _run_load(context, kind, total, requests, result, timed=seconds > 0)


def generate_requests(
    workload: str, writes: Sequence[Request], reads: Sequence[Request], random: Random
) -> Iterator[Request]:
    """
    Generate an endless random sequence of requests for a workload.

    :param random: chooses the next key, and whether it is read or written.
    """
    while True:
        yield random.choice(writes if random.random() < WORKLOADS[workload] else reads)


def _run_load(
    context: Context,
    what: str,
    total: float,
    requests: Iterator[Request],
    result: LoadResult,
    *,
    timed: bool = False,
) -> None:
    """
    Send the requests while showing a progress bar.

    :param timed: True if ``total`` is a duration in seconds rather than a request
        count.
    """
    cluster = context.cluster
    load = LoadGenerator(
        cluster.transport,
        [parse_endpoint(url) for url in cluster.endpoints],
        context.int_flag("clients"),
        context.duration_flag("total-timeout"),
        requests,
        result,
    )
    with progress_bar(context, what, total) as advance:
        load.run(lambda seconds: advance(seconds if timed else result.finished_count))


def remove_keys(
    context: Context, keyspace: Keyspace, pause: Callable[[float], object] = time.sleep
) -> None:
    """
    Delete the benchmark's keys, retrying if timed-out writes recreate them.

    If that fails, print the command with which the operator can delete them.
    """
    reason = "writes still in flight keep recreating it"
    try:
        for _ in range(_CLEANUP_ATTEMPTS_MAX):
            keyspace.delete()
            pause(_LATE_WRITE_SECONDS)
            if keyspace.is_empty():
                return
    except ClusterError as error:
        reason = str(error).strip()
    context.warn(f"kvctl: {keyspace.prefix} could not be removed: {reason}")
    context.warn(f"kvctl: remove it with: {keyspace.delete_command} {keyspace.prefix}")
