"""Tests for counting the keys of the stores without blocking the reactor."""

from types import SimpleNamespace

import pytest
from twisted.internet.task import Clock

from kvd.features.ui.key_count import CACHE_SECONDS, STEP_NAMES, KeyCounter
from kvd.store.mvcc.machine import V3
from kvd.store.v2.commands import Command, Op, encode_command
from kvd.store.v2.machine import V2
from tests.support.admission import admission_control


def write(v2, *paths, **more):
    for path in paths:
        command = Command(Op.SET, path, **({"value": "x"} | more))
        v2.apply(index=v2.index + 5, time_ns=10**18, body=encode_command(command))


def key_counter(v2, clock):
    admission = admission_control(clock)
    return KeyCounter(SimpleNamespace(v2=v2, v3=V3(), clock=clock, admission=admission))


def test_keys_of_a_small_store_are_recounted_on_every_call():
    v2 = V2()
    keys = key_counter(v2, Clock())
    assert keys.count() == 0
    write(v2, "/a", "/b/c")
    assert keys.count() == 2


@pytest.mark.source_only("patches compiled code")
def test_keys_of_a_large_store_are_counted_incrementally_once_a_minute(monkeypatch):
    monkeypatch.setattr("kvd.net.admission.scheduler._STEPS_AT_ONCE", 1)
    clock, v2 = Clock(), V2()
    keys = key_counter(v2, clock)
    write(v2, *(f"/many/{number}" for number in range(STEP_NAMES)), "/a", "/b/c/d/e")
    write(v2, "/empty", value="", dir=True)
    write(v2, "/short", expiration_ns=2 * 10**18)
    assert keys.count() is None
    clock.advance(0)
    write(v2, "/later")
    assert keys.count() == STEP_NAMES + 3
    clock.advance(CACHE_SECONDS)
    keys.count()
    clock.pump([0] * 20)
    assert keys.count() == STEP_NAMES + 4
