"""Builds membership state machines, and applies changes to them."""

import attrs
import pytest

from kvd.raft.messages import ConfigChange, ConfigChangeKind
from kvd.store.membership.codec import (
    encode_record,
)
from kvd.store.membership.machine import ClusterMachine
from kvd.store.membership.members import (
    MemberRecord,
)


def record(n: int, **fields: object) -> MemberRecord:
    return attrs.evolve(MemberRecord(n, "", (f"http://h{n}:2380",), ()), **fields)


def add(cluster, member, kind=ConfigChangeKind.ADD_VOTER):
    return cluster.change(ConfigChange(kind, member.member_id, encode_record(member)))


@pytest.fixture
def cluster() -> ClusterMachine:
    machine = ClusterMachine()
    for n in (3, 1, 2):
        add(machine, record(n))
    machine.take_v2_writes()
    return machine


def apply_request(cluster, body: bytes) -> object:
    return cluster.apply(index=1, time_ns=0, body=body)
