"""Several unapplied entries for one lease, compared with a scan of the whole log."""

from itertools import product

import pytest

from kvd.frontend.v3.lease.unapplied import UnappliedLeases
from kvd.store.protobuf import messages as pb
from tests.unit.frontend.v3.lease_fakes import FakeMember

pytestmark = pytest.mark.source_only("uses a fake node")

CHECKPOINTS = {"checkpoint": 30, "clearing": 0}
KINDS = ["grant", "revocation", "denied revocation", "other lease", *CHECKPOINTS]


def append_entry(member, kind):
    if kind == "grant":
        member.grant(7, 60)
    elif kind == "revocation":
        member.revoke(7)
    elif kind == "denied revocation":
        member.revoke(7, user="intruder")
    elif kind == "other lease":
        member.revoke(8)
    else:
        request = pb.Request()
        request.lease_checkpoint.checkpoints.add(ID=9, remaining_TTL=5)
        request.lease_checkpoint.checkpoints.add(ID=7, remaining_TTL=CHECKPOINTS[kind])
        member.propose("v3", request.SerializeToString())


def apply_first_entry(member):
    later, member.log = member.log[1:], member.log[:1]
    member.apply_all()
    member.log = later


def log_states():
    """Yield each state of each log of three entries, with its unapplied entries."""
    for kinds in product(KINDS, repeat=3):
        member = FakeMember()
        member.grant(7, 60)
        member.lagging = True
        unapplied, entries = UnappliedLeases(member, member.machine), {}
        for kind in kinds:
            append_entry(member, kind)
            entries[member.last_index] = kind
            unapplied.sync_with_log()
            yield member, unapplied, entries
        while entries:
            apply_first_entry(member)
            del entries[member.applied_index]
            unapplied.sync_with_log()
            yield member, unapplied, entries


def test_newest_checkpoint_of_a_lease_counts():
    for member, unapplied, entries in log_states():
        lease = member.machine.lessor.leases.get(7)
        expected = lease.remaining if lease else 0, 0
        for index, kind in entries.items():
            if kind in CHECKPOINTS:
                expected = CHECKPOINTS[kind], index
        assert unapplied.latest_checkpoint(7) == expected, entries


def test_lease_is_undecided_from_its_first_unapplied_grant_or_revocation_on():
    for member, unapplied, entries in log_states():
        expected = False
        for index in range(member.last_index + 1):
            expected |= entries.get(index) in {
                "grant",
                "revocation",
                "denied revocation",
            }
            assert unapplied.has_grant_or_revoke(7, index) == expected, entries


def test_permitted_revocation_counts_wherever_it_is_among_the_unapplied_entries():
    for _, unapplied, entries in log_states():
        expected = "revocation" in entries.values()
        assert unapplied.is_being_revoked(7) == expected, entries


def test_lease_is_tracked_until_its_last_entry_is_applied():
    for _, unapplied, entries in log_states():
        expected = any(kind != "other lease" for kind in entries.values())
        assert (7 in unapplied) == expected, entries
