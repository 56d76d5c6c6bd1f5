"""Fixtures that apply Raft entries to the state machines without running a member."""

import pytest

from kvd.raft.messages import ConfigChange, ConfigChangeKind, Entry, EntryKind
from kvd.replica.apply.applier import Applier, EntryResult
from kvd.replica.apply.request import EntryRequest, RequestId, encode_request
from kvd.store.membership.codec import (
    encode_publish_request,
    encode_record,
    encode_version_request,
)
from kvd.store.membership.machine import ClusterMachine
from kvd.store.membership.members import MemberRecord, derive_member_id
from kvd.store.state_machine import run_to_completion
from kvd.store.v2.auth import AuthStore
from kvd.store.v2.auth_codec import AuthRequest, Change, encode_auth_request
from kvd.store.v2.commands import Command, Op, V2Identity, encode_command
from kvd.store.v2.machine import V2
from tests.unit.store.v2.states import state_of

SECOND = 1_000_000_000
NOW = 1_700_000_000 * SECOND
GUEST = V2Identity()


class Machines:
    """
    An applier with the auth, v2 and cluster machines; ``log`` records its entries.
    """

    def __init__(self, make=Applier) -> None:
        self.make = make
        self.auth = AuthStore()
        self.v2 = V2(auth=self.auth)
        self.cluster = ClusterMachine()
        self.applier = make([self.auth, self.v2], self.cluster)
        self.log: list[tuple[Entry, ConfigChange | None]] = []

    def request(self, machine: str, body: bytes, *, now: int = NOW) -> EntryResult:
        index = self.applier.applied_index + 1
        request = EntryRequest(machine, RequestId(1, index), now, body)
        return self.deliver(Entry(index, 1, EntryKind.NORMAL, encode_request(request)))

    def change(self, change: ConfigChange) -> EntryResult:
        index = self.applier.applied_index + 1
        return self.deliver(Entry(index, 1, EntryKind.CHANGE, b""), change)

    def deliver(self, entry: Entry, change: ConfigChange | None = None) -> EntryResult:
        if change is not None:
            outcome = self.applier.apply_config_change(entry, change)
        else:
            outcome = self.applier.apply(entry)
        self.log.append((entry, change))
        self.applier.deliver_watch_events()
        return outcome

    def set(self, path: str, value: str = "", **fields: object) -> EntryResult:
        return self.request(
            "v2", encode_command(Command(Op.SET, path, value, **fields))
        )

    def apply_auth_change(
        self, change: Change, *, by: V2Identity = GUEST
    ) -> EntryResult:
        return self.request("auth", encode_auth_request(AuthRequest(by, change)))

    def bootstrap(self, members: int = 1) -> None:
        for n in range(members):
            record = self.record(n)
            context = encode_record(record)
            self.change(
                ConfigChange(ConfigChangeKind.ADD_VOTER, record.member_id, context)
            )
        for n in range(members):
            record = self.record(n)
            urls = (f"http://h{n}:2379",)
            self.request(
                "cluster", encode_publish_request(record.member_id, f"m{n}", urls)
            )
        self.request("cluster", encode_version_request("3.4.0"))

    @staticmethod
    def record(n: int, **fields: object) -> MemberRecord:
        url = f"http://h{n}:2380"
        return MemberRecord(derive_member_id([url], "token"), "", (url,), (), **fields)

    def restarted(self) -> Machines:
        other = Machines(self.make)
        run_to_completion(
            other.applier.prepare_restore(list(self.applier.snapshot()))
        )()
        return other

    def digest(self) -> tuple[object, ...]:
        cluster = self.cluster
        return (
            self.applier.applied_index,
            state_of(self.v2),
            state_of(self.auth),
            cluster.members(),
            cluster.removed,
            cluster.version,
        )


@pytest.fixture
def machines() -> Machines:
    return Machines()


@pytest.fixture
def make_machines() -> type[Machines]:
    return Machines
