"""Feature levels: machines and requests in members of different releases."""

import json

import pytest

from kvd.errors import RequestError, StorageError, UpgradeRequired
from kvd.raft.messages import Entry, EntryKind
from kvd.replica.apply.applier import Applier
from kvd.replica.apply.checksums import CHECK_REQUEST, NAME
from kvd.replica.apply.request import EntryRequest, RequestId, encode_request
from kvd.store.membership.codec import (
    encode_feature_level_request,
    encode_publish_request,
)
from kvd.store.membership.machine import ClusterMachine
from kvd.store.state_machine import SnapshotSection, run_to_completion

from .conftest import NOW, Machines


class NewerMachine:
    """A state machine that needs feature level 2, or level 3 for long requests."""

    name = "later"
    required = False
    since_feature_level = 2

    def __init__(self):
        self.lines = []
        self.writes = 0
        self.level = 0

    def required_feature_level(self, body):
        return 3 if len(body) > 1 else 2

    def set_feature_level(self, feature_level):
        self.level = feature_level

    def apply(self, *, index, time_ns, body):
        self.lines.append(body.decode())
        return len(self.lines)

    def emulate_v2_writes(self, writes):
        self.writes += len(writes)

    def publish(self, is_paused):
        return False

    def due_requests(self, *, time_ns):
        return [b"d"]

    def snapshot(self):
        data = json.dumps([self.lines, self.writes]).encode()
        return SnapshotSection(self.name, self.level, iter([data]))

    def prepare_restore(self, *, version, chunks):
        yield
        state = json.loads(b"".join(chunks) or b"[[], 0]")

        def replace():
            self.lines, self.writes = state

        return replace


class ReleaseMachines(Machines):
    """The state machines of a release that supports the given feature level."""

    def __init__(self, known):
        super().__init__()
        self.known = known
        self.cluster = ClusterMachine(feature_level_max=known)
        self.later = NewerMachine()
        more = [self.later] if known > 1 else []
        self.applier = Applier([self.auth, self.v2, *more], self.cluster)

    def restarted(self, known=0):
        other = ReleaseMachines(known or self.known)
        run_to_completion(
            other.applier.prepare_restore(list(self.applier.snapshot()))
        )()
        return other

    def everything(self):
        return self.digest(), self.later.lines, self.later.writes

    def checksum(self):
        self.request(NAME, CHECK_REQUEST)
        checking = self.applier.checksums.checking
        while True:
            try:
                next(checking)
            except StopIteration as done:
                return done.value


@pytest.fixture
def old():
    return ReleaseMachines(1)


@pytest.fixture
def new():
    return ReleaseMachines(3)


def apply_on_both(one, other, machine, body):
    """
    Apply a request on both releases, assert that the results match, and return it.
    """
    values = {repr(machines.request(machine, body).value) for machines in (one, other)}
    assert len(values) == 1
    return values.pop()


def level(machines, known, to):
    """
    Publish support for level ``known`` on all members, then raise the level to ``to``.
    """
    for record in machines.cluster.members():
        body = encode_publish_request(record.member_id, "", (), feature_level=known)
        machines.request("cluster", body)
    return machines.request("cluster", encode_feature_level_request(to)).value


def test_state_machine_is_inactive_until_the_cluster_reaches_its_feature_level(
    old, new
):
    for machines in (old, new):
        machines.bootstrap(2)
    assert "unknown state machine 'later'" in apply_on_both(old, new, "later", b"x")
    assert new.everything() == old.everything()
    assert list(new.applier.snapshot()) == list(old.applier.snapshot())
    assert new.checksum() == old.checksum()
    assert new.applier.due_requests(NOW) == []


def test_proposal_is_rejected_until_the_cluster_reaches_its_required_feature_level(new):
    new.bootstrap(1)
    takes = new.applier.is_request_supported
    assert takes("v2", b"")
    assert takes("nobody knows it", b"")
    assert not takes("later", b"1")
    assert level(new, 2, 2) == 2
    assert takes("later", b"1")
    assert not takes("later", b"long")
    level(new, 3, 3)
    assert takes("later", b"long")


def test_state_machine_is_active_once_the_cluster_reaches_its_feature_level(new):
    new.bootstrap(1)
    level(new, 2, 2)
    assert new.request("later", b"1").value == 1
    new.bootstrap(1)
    assert new.later.writes
    assert new.applier.due_requests(NOW) == [("later", b"d")]
    assert new.restarted().everything() == new.everything()
    before = new.checksum()
    new.request("later", b"2")
    assert new.checksum() != before


def test_newer_request_format_is_rejected_below_its_required_feature_level(new):
    new.bootstrap(1)
    level(new, 2, 2)
    assert isinstance(new.request("later", b"long").value, RequestError)
    assert (new.later.lines, new.later.level) == ([], 2)
    level(new, 3, 3)
    assert new.request("later", b"long").value == 1
    assert new.later.level == new.restarted().later.level == 3


def test_old_release_stops_when_the_feature_level_rises_and_resumes_after_upgrade(
    old, new
):
    for machines in (old, new):
        machines.bootstrap(2)
        machines.set("/k", "1")
    before, index = old.digest(), old.applier.applied_index
    for record in new.cluster.members():
        body = encode_publish_request(record.member_id, "", (), feature_level=3)
        assert apply_on_both(old, new, "cluster", body)
        index += 1
    before = old.digest()
    body = encode_feature_level_request(2)
    entry = Entry(
        index + 1,
        1,
        EntryKind.NORMAL,
        encode_request(EntryRequest("cluster", RequestId(1, index + 1), NOW, body)),
    )
    with pytest.raises(UpgradeRequired):
        old.applier.apply(entry)
    assert old.digest() == before
    upgraded = old.restarted(known=2)
    for machines in (upgraded, new):
        machines.deliver(entry)
        machines.request("later", b"1")
    assert upgraded.everything() == new.everything()


def test_snapshot_of_a_lower_feature_level_is_readable_by_old_and_new_releases(
    old, new
):
    new.bootstrap(2)
    new.set("/k", "1")
    chunks = list(new.applier.snapshot())
    run_to_completion(old.applier.prepare_restore(chunks))()
    assert old.digest() == new.digest()
    level(new, 3, 3)
    new.request("later", b"1")
    run_to_completion(new.applier.prepare_restore(list(old.applier.snapshot())))()
    assert new.everything() == old.everything()
    assert not new.applier.is_request_supported("later", b"1")


def test_snapshot_of_a_higher_feature_level_requires_an_upgrade(old, new):
    for machines in (old, new):
        machines.bootstrap(2)
    level(new, 2, 2)
    before = old.digest()
    with pytest.raises(UpgradeRequired):
        run_to_completion(old.applier.prepare_restore(list(new.applier.snapshot())))()
    assert old.digest() == before


def test_unknown_snapshot_section_at_a_supported_feature_level_is_a_storage_error(new):
    """At a supported feature level, an unknown section means corruption."""
    other = ReleaseMachines(3)
    other.later.name = "other"
    other.applier = Applier([other.later], other.cluster)
    other.bootstrap(1)
    level(other, 2, 2)
    with pytest.raises(StorageError, match="unknown"):
        run_to_completion(new.applier.prepare_restore(list(other.applier.snapshot())))()
