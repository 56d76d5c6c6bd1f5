"""Planted bugs that lower revisions in a restore: unmodified seeds must find them."""

import pytest

from kvd.bootstrap import force, restored
from kvd.store.mvcc.machine import V3
from kvd.store.v2.machine import V2
from tests.simulator.faults import FORCED
from tests.simulator.member import Factories
from tests.simulator.scenarios.mutants_helpers import expect_in_ordinary_seeds


def expect(pattern, *, factories=None, faults=FORCED):
    expect_in_ordinary_seeds(
        pattern, lambda plan: plan.forced in faults, factories=factories
    )


@pytest.mark.parametrize("fault", [it for it in FORCED if it.startswith("force")])
def test_simulator_finds_restore_that_does_not_bump_revisions(monkeypatch, fault):
    """Release 1.0 continued at the revision of the backup or the survivor."""
    monkeypatch.setattr(force, "revision_bump_requests", lambda *_: [])
    expect("restore: ", faults=[fault])


def test_simulator_finds_revision_bump_that_omits_the_v2_index():
    class Unbumped(V2):
        def bump_revision(self, revision):
            yield

    expect("restore: (a v2 watch|v2 token)", factories=Factories(v2=Unbumped))


def test_simulator_finds_revision_bump_that_omits_the_v3_revision():
    class Unbumped(V3):
        def bump_revision(self, revision):
            yield

    expect("restore: (a v3 watch|v3 token)", factories=Factories(v3=Unbumped))


def test_simulator_finds_restored_members_that_bump_in_the_same_term(monkeypatch):
    def same_term(cluster, *, after):
        return {record.member_id: after + 1 for record in cluster.members()}

    monkeypatch.setattr(restored, "_assign_terms", same_term)
    expect("log matching", faults=["restore_everywhere"])


def test_simulator_finds_restored_member_that_proposes_no_bump(monkeypatch):
    """Only a run in which such a member's entry wins the election can show this."""
    entry = restored.Entry

    def empty_in_odd_terms(index, term, kind, data):
        if term % 2:
            return entry(index, term, restored.EntryKind.NOOP, b"")
        return entry(index, term, kind, data)

    monkeypatch.setattr(restored, "Entry", empty_in_odd_terms)
    expect("restore: ", faults=["restore_everywhere"])
