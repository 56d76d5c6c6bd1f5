"""Tests the public pytest fixtures and the test case mixin."""

import unittest

import pytest

from kvd.testing import InMemoryMember, KvdTestMixin, LeftoverWarning

pytest_plugins = ["kvd.testing.fixtures"]


def test_kvd_member_fixture_provides_a_serving_member(kvd_member):
    assert isinstance(kvd_member, InMemoryMember)
    assert kvd_member.is_serving


@pytest.mark.parametrize("kvd_cluster", [1, 5], indirect=True)
def test_kvd_cluster_fixture_size_can_be_parametrized(kvd_cluster):
    assert len(kvd_cluster.members) in {1, 5}
    assert kvd_cluster.leader is not None


def test_kvd_cluster_fixture_has_three_members_by_default(kvd_cluster):
    assert len(kvd_cluster.members) == 3


class Case(KvdTestMixin, unittest.TestCase):
    """A test case that only the test below runs, and that pytest does not collect."""

    __test__ = False

    def runTest(self):
        self.member = self.kvd_member(seed=1)
        self.cluster = self.kvd_cluster(5)
        self.server = self.kvd_server({"snapshot-count": 1000})
        assert self.server.is_running
        self.member.reactor.callLater(5, print)


@pytest.mark.slow
def test_unittest_mixin_closes_the_members_that_it_created():
    case = Case()
    with pytest.warns(LeftoverWarning, match="timers"):
        result = case.run()

    assert result.wasSuccessful()
    assert not case.server.is_running
    for closed in (case.member, case.cluster):
        with pytest.raises(RuntimeError, match="closed"):
            closed.settle()
