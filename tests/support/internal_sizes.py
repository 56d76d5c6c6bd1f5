"""
Lets a seed draw the internal sizes at which kvd switches between code paths.

A short random run never fills a cache of 2,048 entries or a bucket of 1,024 keys, so it
would test only the path for small data. With drawn sizes, a few keys cross both. No
size here may change a result, so the tests keep their expectations.

The sizes are constants, which mypyc turns into literals. Making them arguments would
slow the hot paths down, so they are patched, and only the source can run with them.
Limits that are constructor arguments anyway are in the simulator's ``Tuning``.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import wraps
from importlib import import_module
from random import Random
from types import ModuleType

import pytest

from kvd.base.process.logs import is_compiled

SMALL_SIZES: dict[str, dict[str, tuple[int, ...]]] = {
    "base.hash_map": {"_SHARDS": (1, 3), "_FREED_MAX": (1, 4)},
    "base.sorted_map": {"_RUN_MAX": (3, 8), "_BUCKET_MAX": (7, 20)},
    "raft.log": {"RECENT_ENTRIES": (1, 2, 8), "COMPACTED_TERMS_MAX": (1, 2)},
    "replica.node.loop.driver": {"RESTORE_CHUNK_BYTES": (256, 4096)},
    "replica.node.loop.log_compaction": {"COMPACTED_BYTES_MAX": (1024,)},
    "replica.storage.segments": {"_WINDOW_BYTES": (64, 1024)},
    "replica.storage.wal_index": {"EXTENT_BYTES": (512,), "EXTENT_ENTRIES": (1, 4)},
    "store.mvcc.change_list": {
        "_STEP_COST": (1, 20),
        "_LOOKUP_COST": (0,),
        "_LOOKUP_BATCH_KEYS": (1, 3),
    },
    "store.mvcc.change_log": {
        "_PART_MAX": (2, 5),
        "_EMPTY_SLOTS_MAX": (0, 3),
        "_FREED_MAX": (1, 4),
    },
    "store.mvcc.deletion_summary": {
        "SPANS_MAX": (8,),
        "_BLOCK_SPANS": (4,),
        "KEY_BYTES_MAX": (2,),
    },
    "store.mvcc.history_skipper": {"LOOKUP_KEYS_LIMIT": (2, 4)},
    "store.mvcc.idle_proof": {"STEP_KEYS": (1, 4)},
    "store.mvcc.put_fast_path": {"PUTS_MAX": (1, 2), "CHECKED_KEYS_MAX": (0, 1)},
    "store.mvcc.ranges": {
        "STEP_KEYS": (2, 5),
        "SHORT_KEYS": (1, 3),
        "_STEP_CHANGES": (2,),
    },
    "store.mvcc.snapshot": {"_STEP_ITEMS": (2, 5), "_BULK_KEY_BYTES_MAX": (1,)},
    "store.mvcc.stamps": {"STEP_STAMPS": (2, 5), "_BLOCK_STAMPS": (2, 5)},
    "store.mvcc.store": {"GC_STEP_CHANGES": (1, 4), "_SPARE_STAMPS": (0,)},
    "store.mvcc.transaction": {"STEP_KEYS": (2, 5)},
    "store.mvcc.watch_hub": {"NEAR_REVISIONS": (1, 5)},
    "store.mvcc.watchers": {
        "CALLBACKS_MAX": (1, 3),
        "PREFIX_LENGTHS_MAX": (0, 1),
        "SHARED_CHANGES": (1, 3),
    },
    "store.v2.history": {"_TRACKED_EVENTS_MAX": (0,)},
    "store.v2.machine": {"FREED_AT_PUBLISH": (1, 4)},
    "store.v2.snapshot": {"_NODES_MAX": (4,), "_SHARED_BYTES_MIN": (1,)},
    "store.v2.store": {"STEP_NODES": (2, 5)},
    "store.v2.text": {"LONG_BYTES": (1, 4)},
    "store.v2.tree": {"BUCKET_MAX": (2, 4), "_SHRINK_BELOW": (1,), "CHAIN_MIN": (1, 2)},
    "store.v2.watchers": {"CALLBACKS_MAX": (1, 3)},
}
"""For each module under ``kvd``, its constants and the small values to draw from."""

_DRAWN_WITH = {"_BLOCK_SPANS": "SPANS_MAX", "_SHRINK_BELOW": "BUCKET_MAX"}
"""The constants that must be small whenever another one of their module is."""

IMPORTERS = {
    ("store.mvcc.store", "GC_STEP_CHANGES"): (
        "frontend.space.garbage_collector",
        "store.mvcc.machine",
    ),
    ("store.mvcc.transaction", "STEP_KEYS"): ("store.mvcc.machine",),
    ("store.v2.text", "LONG_BYTES"): ("store.v2.commands", "store.v2.tree"),
    ("store.v2.tree", "CHAIN_MIN"): ("store.v2.store",),
}
"""The modules that import one of the constants, and thus have a copy of it."""

# Imported now, because a later import would copy a patched value and keep it.
_MODULES: dict[str, ModuleType] = {
    name: import_module(f"kvd.{name}")
    for name in (*SMALL_SIZES, *[*names for names in IMPORTERS.values()])
}


def draw_sizes(seed: int) -> dict[tuple[str, str], int]:
    """
    Return small values for about half of the constants, by module and name.

    A quarter of the seeds keep all real sizes. Each constant has its own generator, so
    adding one changes no other draw.
    """
    if seed % 4 == 0:
        return {}
    sizes = {}
    for module, constants in SMALL_SIZES.items():
        for name, values in constants.items():
            random = Random(f"{seed} {module}.{_DRAWN_WITH.get(name, name)}")
            if random.random() < 1 / 2:
                sizes[module, name] = random.choice(values)
    return sizes


@contextmanager
def drawn_sizes(seed: int) -> Iterator[None]:
    """Use the sizes that a seed draws. The native build keeps its real sizes."""
    sizes = {} if is_compiled() else draw_sizes(seed)
    with pytest.MonkeyPatch.context() as patch:
        for (module, name), value in sizes.items():
            for holder in (module, *IMPORTERS.get((module, name), ())):
                patch.setattr(_MODULES[holder], name, value)
        yield


def with_drawn_sizes(test: Callable[..., None]) -> Callable[..., None]:
    """Run a test with the sizes that its argument ``seed`` draws."""

    @wraps(test)
    def run(**arguments: object) -> None:
        with drawn_sizes(arguments["seed"]):
            test(**arguments)

    return run
