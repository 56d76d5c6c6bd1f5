"""Planted bugs that lower revisions in a restore: unmodified seeds must find them."""

import pytest

from kvd.bootstrap import force
from kvd.store.mvcc.machine import V3
from kvd.store.v2.machine import V2
from tests.simulator.faults import FORCED
from tests.simulator.member import Factories
from tests.simulator.scenarios.mutants_helpers import expect_in_ordinary_seeds


def expect(pattern, *, factories=None, faults=FORCED):
    expect_in_ordinary_seeds(
        pattern, lambda plan: plan.forced in faults, factories=factories
    )


@pytest.mark.parametrize("fault", FORCED)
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
