"""The measured memory decides how long transfers may be idle."""

from math import inf

import pytest

from kvd.config import Config
from kvd.server.memory_backstop import IDLE_SECONDS, MemoryBackstop

MIB = 1 << 20


def make_backstop(mib, *, limit_mib=512):
    """:param mib: the ``resident``, ``store`` and ``trimmable`` sizes."""

    def trim():
        mib["resident"] -= mib.pop("trimmable", 0)

    return MemoryBackstop(
        config=Config(memory_limit_bytes=limit_mib * MIB, client_memory_bytes=48 * MIB),
        resident_bytes=lambda: mib["resident"] * MIB,
        store_bytes=lambda: mib["store"] * MIB,
        connections=lambda: 1,
        trim=trim,
    )


@pytest.mark.parametrize(
    ("mib", "seconds"),
    [
        ({"store": 10, "resident": 250}, inf),
        ({"store": 10, "resident": 300}, IDLE_SECONDS),
        ({"store": 10, "resident": 300, "trimmable": 100}, inf),
        ({"store": 90, "resident": 400}, inf),
        ({"store": 90, "resident": 450}, IDLE_SECONDS),
        ({"store": 90, "resident": 500}, 0),
    ],
)
def test_transfers_may_be_idle_unless_memory_is_unexplained_or_scarce(mib, seconds):
    assert make_backstop(dict(mib)).idle_seconds_max() == seconds


def test_memory_that_a_larger_store_has_left_behind_is_not_blamed_on_clients():
    mib = {"store": 400, "resident": 900}
    backstop = make_backstop(mib, limit_mib=4096)
    backstop.record_usage()
    mib["store"] = 0
    assert backstop.idle_seconds_max() == inf
