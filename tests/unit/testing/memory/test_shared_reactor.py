"""An application under test can take its reactor from any member."""

from kvd.testing import InMemoryCluster


def test_each_member_has_the_reactor_of_its_cluster():
    with InMemoryCluster(3) as cluster:
        assert [member.reactor for member in cluster.members] == [cluster.reactor] * 3
