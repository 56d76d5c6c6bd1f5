"""``kvctl bench``: benchmarks the cluster, and removes everything that it wrote."""

from __future__ import annotations

import secrets
import time
from collections.abc import Callable, Iterator, Sequence
from itertools import islice, takewhile
from random import Random
from typing import TYPE_CHECKING, Final
from urllib.parse import quote, urlencode

from kvd.cli.kvctl.bench.load import Load, Result
from kvd.cli.kvctl.bench.report import as_text, figures_of
from kvd.cli.kvctl.endpoint import endpoint_of
from kvd.cli.kvctl.errors import SERVER_ERROR, ClusterError, Failed
from kvd.cli.kvctl.node import written
from kvd.cli.kvctl.progress import bar
from kvd.cli.kvctl.wire import Request

if TYPE_CHECKING:
    from kvd.cli.kvctl.command import Context

WORKLOADS: Final = {"put": 1.0, "get": 0.0, "quorum-get": 0.0, "mixed": 0.2}
"""The part that writes have in each kind of workload."""
BOUNDS: Final = {
    "clients": (1, 10_000),
    "keys": (1, 1_000_000),
    "size": (0, 8 << 20),
    "total": (1, 1_000_000_000),
}
SECONDS_MAX: Final = 86_400.0
_FILLINGS_MAX: Final = 3
_REMOVALS_MAX: Final = 10
_LATE_SECONDS: Final = 0.2
_WARNING: Final = (
    "kvctl: this benchmark saturates the cluster and slows down its other clients"
)


def run(context: Context) -> int:
    """
    Run the benchmark: 0, or 4 if a request failed; interrupted, it reports what it
    measured so far.
    """
    kind, seconds = _checked(context)
    cluster = context.cluster
    setting = {
        "kind": kind,
        "clients": context.number("clients"),
        "keys": context.number("keys"),
        "sizeBytes": context.number("size"),
        "endpoints": len(cluster.endpoints),
    }
    prefix = f"/kvctl-bench-{secrets.token_hex(8)}"
    context.warn(
        f"{_WARNING}; it writes keys under {prefix} and removes them when it finishes"
    )
    result = Result()
    interrupted = False
    try:
        _measure(context, kind, prefix, seconds, result)
    except KeyboardInterrupt:
        if not result.done:
            raise
        interrupted = True
    finally:
        remove(context, prefix)
    figures = figures_of(setting, result)
    if context.output == "json":
        context.say(written(figures))
    else:
        context.say(*as_text(figures))
    if interrupted:
        raise KeyboardInterrupt
    return SERVER_ERROR if result.errors else 0


def _checked(context: Context) -> tuple[str, float]:
    """
    Check the flags; returns the workload and its seconds, 0 for no such end.

    :raises Failed: there is no such load.
    """
    word = context.args[0] if context.args else "put"
    if word not in WORKLOADS or len(context.args) > 1:
        raise Failed(f"bench: expected one of {', '.join(WORKLOADS)}")
    for name, (least, most) in BOUNDS.items():
        if not least <= context.number(name) <= most:
            raise Failed(f"bench: --{name} must be between {least} and {most}")
    seconds = context.seconds("seconds")
    if not 0 <= seconds <= SECONDS_MAX:
        raise Failed(f"bench: --seconds must be between 0s and {SECONDS_MAX:.0f}s")
    return word, seconds


def _measure(
    context: Context, kind: str, prefix: str, seconds: float, result: Result
) -> None:
    """
    Write the keys, and then measure.

    :param seconds: duration of the measurement; 0: it is a number of requests.
    """
    keys = context.number("keys")
    writes = writes_of(prefix, keys=keys, size=context.number("size"))
    for _ in range(_FILLINGS_MAX):
        filling = Result()
        _send(context, "writing the keys", keys, iter(writes), filling)
        if not filling.errors:
            break
        for why, count in filling.errors.most_common():
            context.warn(f"kvctl: {count} keys could not be written: {why}")
    # Which key comes next is no secret.
    requests = requests_of(kind, writes, Random())  # noqa: S311
    if seconds:
        end_seconds = time.monotonic() + seconds
        requests = takewhile(lambda _: time.monotonic() < end_seconds, requests)
    else:
        requests = islice(requests, context.number("total"))
    total = seconds or context.number("total")
    _send(context, kind, total, requests, result, timed=seconds > 0)


def writes_of(prefix: str, *, keys: int, size: int) -> list[Request]:
    """
    Make the writes that create the keys, before anything is measured.

    :param prefix: the key below which all others are; no other client has any there.
    :param size: size of each value in bytes.
    """
    form = urlencode({"value": "v" * size}).encode()
    return [
        Request("PUT", f"/v2/keys{quote(prefix)}/{number}", form)
        for number in range(keys)
    ]


def requests_of(
    workload: str, writes: Sequence[Request], random: Random
) -> Iterator[Request]:
    """
    Generate the requests that are measured, without end.

    :param writes: the writes of all keys.
    :param random: chooses which key comes next, and whether it is read or written.
    """
    query = "?quorum=true" if workload == "quorum-get" else ""
    while True:
        write = random.choice(writes)
        is_write = random.random() < WORKLOADS[workload]
        yield write if is_write else Request("GET", f"{write.target}{query}")


def _send(
    context: Context,
    what: str,
    total: float,
    requests: Iterator[Request],
    result: Result,
    *,
    timed: bool = False,
) -> None:
    """
    Send requests, and show how far that is.

    :param timed: whether the total is a time in seconds.
    """
    cluster = context.cluster
    load = Load(
        cluster.wire,
        [endpoint_of(url) for url in cluster.endpoints],
        context.number("clients"),
        context.seconds("total-timeout"),
        requests,
        result,
    )
    with bar(context, what, total) as advance:
        load.run(lambda seconds: advance(seconds if timed else result.done))


def remove(
    context: Context, prefix: str, pause: Callable[[float], object] = time.sleep
) -> None:
    """
    Remove the tree, and what comes into it from requests that were given up on.

    Keys that cannot be removed are named, so that the operator can do it.
    """
    cluster, target = context.cluster, f"/v2/keys{quote(prefix)}"
    why = "writes still in flight keep recreating it"
    for _ in range(_REMOVALS_MAX):
        try:
            answer = cluster.ask(Request("DELETE", f"{target}?recursive=true&dir=true"))
            if answer.status not in {200, 404}:
                why = answer.body.decode("utf-8", "replace").strip()
                break
            pause(_LATE_SECONDS)
            if cluster.ask(Request("GET", f"{target}?quorum=true")).status == 404:
                return
        except ClusterError as error:
            why = str(error).strip()
            break
    context.warn(f"kvctl: {prefix} could not be removed: {why}")
    context.warn(f"kvctl: remove it with: kvctl rm --recursive {prefix}")
