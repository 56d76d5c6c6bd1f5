"""Shorthands for the tests of ``history``, ``undo`` and ``--at``."""

import json
from datetime import UTC, datetime

from kvd.client.v3 import Put, Txn, prefix
from kvd.testing.memory.host import EPOCH_NS
from tests.unit.cli.kvctl.conftest import run_kvctl


def kvctl(line, *words):
    return run_kvctl("--endpoints", "m1", *line.split(), *words)


def put(key, value):
    return json.loads(kvctl("-w json put", key, value).out)["header"]["revision"]


def now(member):
    """Return a time that has all earlier writes before it, and all later ones after."""
    member.advance(1)
    moment = datetime.fromtimestamp(EPOCH_NS / 1e9 + member.seconds, UTC)
    member.advance(1)
    return moment.isoformat()


def shift_clock(member, seconds):
    member._host.clock._epoch_ns += seconds * 10**9


def transact(member, *operations):
    return member.result_of(member.v3_client().txn(then=operations)).revision


def put_many(member, count, value="v"):
    """Write the keys from ``/k/0000`` on in one revision."""
    puts = [Put(f"/k/{number:04}", value) for number in range(count)]
    groups = [Txn(then=puts[start : start + 64]) for start in range(0, count, 64)]
    return transact(member, *groups)


def contents(member):
    listing = member.result_of(member.v3_client().range(prefix("")))
    return {kv.name: kv.text for kv in listing}
