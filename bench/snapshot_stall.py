"""
Measures how long a snapshot of a large v2 store blocks the reactor.

Run from the root of the project::

    python bench/snapshot_stall.py --keys 1000000

All keys are in one directory, which is the worst case. Writes continue between the
snapshot's time slices, and every slice and write is timed separately. The script also
prints load and restore rates, memory per key and garbage collection pauses. If
``immutables`` is installed, its persistent map is compared with the store's tree.

Nothing is written to disk, and each key needs about 1 KiB of memory. Times are thread
CPU times, so other load on the machine does not distort them.
"""

import argparse
import gc
import statistics
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from kvd.store.state_machine import run_to_completion
from kvd.store.v2.commands import Command, Op, encode_command
from kvd.store.v2.machine import V2
from kvd.store.v2.tree import Directory, encode_file_node

KEYS_MAX = 5_000_000
VALUE_BYTES = 32
# At 10,000 writes per second, ten writes arrive during each 1 ms slice.
WRITES_PER_SLICE = 10


def resident_bytes() -> int:
    status = Path("/proc/self/status").read_text(encoding="ascii")
    line = next(line for line in status.splitlines() if line.startswith("VmRSS"))
    return int(line.split()[1]) * 1024


class Pauses:
    """Times many short calls, and reports their maximum, p99 and median."""

    def __init__(self) -> None:
        self.durations: list[float] = []

    def run(self, work: Callable[[], object]) -> object:
        begin = time.thread_time()
        result = work()
        self.durations.append(time.thread_time() - begin)
        return result

    def __str__(self) -> str:
        ordered = sorted(self.durations)
        p99 = ordered[int(len(ordered) * 0.99)]
        return (
            f"longest {ordered[-1] * 1e3:8.2f} ms   p99 {p99 * 1e3:7.3f} ms   "
            f"median {statistics.median(ordered) * 1e3:7.4f} ms   n {len(ordered)}"
        )


class CollectorPauses:
    """Records the longest garbage collection pause of each generation."""

    def __init__(self) -> None:
        self.longest = [0.0, 0.0, 0.0]
        self._begun = 0.0
        gc.callbacks.append(self._on_gc)

    def _on_gc(self, phase: str, info: dict[str, int]) -> None:
        if phase == "start":
            self._begun = time.thread_time()
        else:
            took = time.thread_time() - self._begun
            generation = info["generation"]
            self.longest[generation] = max(self.longest[generation], took)

    def __str__(self) -> str:
        shown = "  ".join(
            f"gen{generation} {longest * 1e3:.1f} ms"
            for generation, longest in enumerate(self.longest)
        )
        self.longest = [0.0, 0.0, 0.0]
        return shown


def set_body(number: int, generation: int) -> bytes:
    value = f"{generation:x}-{number:x}-".ljust(VALUE_BYTES, "v")
    return encode_command(Command(Op.SET, f"/one/directory/key-{number:07d}", value))


def write(store: V2, number: int, generation: int) -> None:
    store.apply(index=1, time_ns=0, body=set_body(number, generation))


def load(keys: int, collector: CollectorPauses) -> V2:
    before = resident_bytes()
    store = V2()
    applied = Pauses()
    begin = time.thread_time()
    for number in range(keys):
        body = set_body(number, 0)
        applied.run(lambda body=body: store.apply(index=1, time_ns=0, body=body))
    took = time.thread_time() - begin
    del applied.durations[:1000]  # discard the warm-up
    print(f"load      {keys / took:10.0f} keys/s")
    print(f"  apply     {applied}")
    print(f"  collector {collector}")
    used = resident_bytes() - before - 8 * keys  # exclude the recorded timings
    print(f"  memory    {used / keys:8.0f} bytes per key, {used >> 20} MiB")
    return store


def snapshot(store: V2, keys: int, collector: CollectorPauses) -> list[bytes]:
    before = resident_bytes()
    slices, writes = Pauses(), Pauses()
    begin = time.thread_time()
    section = slices.run(store.snapshot)
    chunks: list[bytes] = []
    number = 0
    while True:
        chunk = slices.run(lambda: next(section.chunks, None))
        if chunk is None:
            break
        chunks.append(chunk)
        for _ in range(WRITES_PER_SLICE):
            number = (number + 7919) % keys
            body = set_body(number, 1)
            writes.run(lambda body=body: store.apply(index=1, time_ns=0, body=body))
    took = time.thread_time() - begin
    size = sum(map(len, chunks))
    print(f"snapshot  {took:8.2f} s with the writes, {size >> 20} MiB")
    print(f"  slice     {slices}")
    print(f"  write     {writes}")
    print(f"  collector {collector}")
    print(f"  memory    {(resident_bytes() - before - size) >> 20} MiB more")
    return chunks


def restore(
    chunks: list[bytes], keys: int, collector: CollectorPauses, *, collecting: bool
) -> V2:
    if not collecting:
        gc.disable()
    store, steps = V2(), Pauses()
    begin = time.thread_time()
    restoring = store.prepare_restore(version=1, chunks=chunks)
    while True:
        try:
            steps.run(restoring.__next__)
        except StopIteration as done:
            steps.run(done.value)
            break
    took = time.thread_time() - begin
    gc.enable()
    print(
        f"restore   {took:8.2f} s, {keys / took:10.0f} keys/s, "
        f"collector {'on' if collecting else 'off'}: {collector}"
    )
    print(f"  step      {steps}")
    return store


def collect(name: str) -> None:
    begin = time.thread_time()
    gc.collect()
    print(f"collect   {(time.thread_time() - begin) * 1e3:8.1f} ms  {name}")


def timed(name: str, work: Iterator[object]) -> None:
    begin = time.thread_time()
    count = sum(1 for _ in work)
    mean = (time.thread_time() - begin) / count
    print(f"  {name:38} {mean * 1e6:7.2f} us")


def compare(keys: int) -> None:
    """Compare the store's directories with a hash array mapped trie written in C."""
    try:
        import immutables
    except ImportError:
        print("immutables is not installed: not compared")
        return
    names = [f"key-{number:07d}" for number in range(0, keys, 7)]
    node = encode_file_node(
        b"v" * VALUE_BYTES, created=1, modified=1, expiration_ns=None
    )
    directory = Directory(created=1, modified=1, expiration_ns=None, epoch=0)
    for number in range(keys):
        directory.put(f"key-{number:07d}", node)
    collect("before the persistent map")
    before = resident_bytes()
    begin = time.thread_time()
    trie = immutables.Map({f"key-{number:07d}": node for number in range(keys)})
    print(f"immutables.Map: built in {time.thread_time() - begin:.2f} s")
    print(
        f"  memory {(resident_bytes() - before) / keys:.0f} bytes per key (no values)"
    )
    collect("with the persistent map as well")

    def set_all(trie: object) -> Iterator[object]:
        for name in names:
            trie = trie.set(name, node)
            yield trie

    timed("get, buckets", (directory.get(name) for name in names))
    timed("get, immutables", (trie[name] for name in names))
    timed("put, buckets, present epoch", (directory.put(name, node) for name in names))
    directory = directory.clone(1)
    timed(
        "put, buckets, first after a snapshot",
        (directory.put(name, node) for name in names),
    )
    timed("put, immutables", set_all(trie))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[1])
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--check", action="store_true", help="compare checksums (slow)")
    keys = parser.parse_args().keys
    if not 1000 <= keys <= KEYS_MAX:
        parser.error(f"--keys must be from 1000 to {KEYS_MAX}")
    collector = CollectorPauses()
    store = load(keys, collector)
    collect("full collection")
    gc.freeze()
    gc.collect()
    collect("after gc.freeze()")
    chunks = snapshot(store, keys, collector)
    collect("after the snapshot")
    copy = restore(chunks, keys, collector, collecting=True)
    del copy
    copy = restore(chunks, keys, collector, collecting=False)
    if parser.parse_args().check:
        section = store.snapshot()
        again = V2()
        run_to_completion(
            again.prepare_restore(version=section.version, chunks=section.chunks)
        )()
        original, restored = (
            run_to_completion(machine.compute_checksum()) for machine in (store, again)
        )
        print(f"equal     {original == restored}")
    del copy, chunks
    del store
    gc.unfreeze()
    compare(keys)


if __name__ == "__main__":
    main()
