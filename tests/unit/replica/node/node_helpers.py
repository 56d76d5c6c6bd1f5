"""Writes and reads keys on a fake member, and defines a learner to add."""

from kvd.errors import (
    RequestError,
)
from kvd.raft.messages import (
    ConfigChange,
    ConfigChangeKind,
)
from kvd.store.membership.codec import encode_record
from kvd.store.membership.members import MemberRecord
from kvd.store.v2.commands import Command, Op, encode_command
from tests.unit.replica.node.fakes import FakeMember


def put(one: FakeMember, path: str, value: str):
    return one.node.propose("v2", encode_command(Command(Op.SET, path, value)))


def value_of(one: FakeMember, path: str) -> str:
    return one.v2.get(path, recursive=False, sorted=False).node.value


def value_or_none(one: FakeMember, path: str) -> str | None:
    try:
        return value_of(one, path)
    except RequestError:
        return None


def learner_9(**fields):
    record = MemberRecord(9, "", ("http://peer-9:2380",), (), learner=True, **fields)
    return record, ConfigChange(ConfigChangeKind.ADD_LEARNER, 9, encode_record(record))
