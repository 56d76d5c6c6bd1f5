"""
Measures the listings and the stamps of a store with a million revisions.

The store runs in this process, without a network. Each row has the least CPU time of
three runs, and that run's longest step, during which a member serves nobody else.
"""

import argparse
import time
from collections.abc import Callable, Iterator
from itertools import pairwise

from kvd.store.membership.feature_level import STAMPS
from kvd.store.mvcc.machine import V3
from kvd.store.mvcc.stamps import Stamps
from kvd.store.protobuf import messages as pb

KEYS = 50_000
RUNS = 3

type Steps = Iterator[object]


def build_store(revisions: int) -> V3:
    """Write two quiet prefixes, and then one revision a millisecond under /busy/."""
    machine = V3()
    machine.set_feature_level(STAMPS)
    keys = [b"/small/%d" % number for number in range(20)]
    keys += [b"/large/%d" % number for number in range(KEYS)]
    keys += [b"/busy/%d" % (number % KEYS) for number in range(revisions - len(keys))]
    for index, key in enumerate(keys, 1):
        body = pb.Request(put=pb.PutRequest(key=key)).SerializeToString()
        machine.apply(index=index, time_ns=index * 10**6, body=body)
        machine.publish(False)
    return machine


def operations(machine: V3) -> dict[str, Callable[[], Steps]]:
    """Return a function that starts each operation, by the name of its row."""
    store = machine.reader.store
    stamps, revision = store.stamps, store.revision
    blocks = list(stamps.encode(len(stamps)))

    def page(name: bytes, limit: int = 50, until_ms: int = 0) -> Steps:
        request = pb.ListChangesRequest(
            key=name + b"/", range_end=name + b"0", limit=limit, until_ms=until_ms
        )
        return machine.reader.list_changes(request, now_ms=revision)

    def thin() -> Steps:
        _, records = store.live.range_items(b"", None, len(store.live))
        batches = (records[at : at + 256] for at in range(0, len(records), 256))
        return stamps.thinned(revision, batches)

    return {
        "First page of a quiet prefix of 20 keys": lambda: page(b"/small"),
        f"First page of a quiet prefix of {KEYS:,} keys": lambda: page(b"/large"),
        "Page of 1,000 changes of a busy prefix": lambda: page(b"/busy", 1000),
        "Convert a time": lambda: page(b"/small", 0, revision // 2),
        "Thin the stamps after compacting all revisions": thin,
        "Encode the stamps for a snapshot": lambda: stamps.encode(len(stamps)),
        "Load them from a snapshot": lambda: map(Stamps().restore, blocks),
    }


def time_steps(steps: Steps) -> tuple[float, float]:
    """Return the CPU seconds of all steps, and of the longest one."""
    times = [time.process_time()]
    times += (time.process_time() for _ in steps)
    times.append(time.process_time())
    return times[-1] - times[0], max(end - start for start, end in pairwise(times))


def main() -> int:
    """Print the table."""
    parser = argparse.ArgumentParser(
        prog="python -m bench history", description=__doc__
    )
    parser.add_argument("--revisions", type=int, default=1_000_000)
    machine = build_store(parser.parse_args().revisions)
    print(f"{'Operation':48}{'Total':>12}{'Longest step':>14}")
    for name, start in operations(machine).items():
        total, longest = min(time_steps(start()) for _ in range(RUNS))
        print(f"{name:48}{total * 1000:9.1f} ms{longest * 1000:11.1f} ms")
    return 0
