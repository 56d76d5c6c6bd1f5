"""A mixin that provides members to trial and unittest test cases."""

from collections.abc import Callable, Mapping

from kvd.testing.memory.cluster import InMemoryCluster, InMemoryMember
from kvd.testing.process import MemberProcess


class KvdTestMixin:
    """
    A test case mixin that creates members and closes them after the test.

    ::

        class SessionTests(KvdTestMixin, SynchronousTestCase):
            def test_a_session_ends(self):
                member = self.kvd_member()
                ...

    With trial, list this class before ``SynchronousTestCase``. Do not return a Deferred
    from a test, because virtual time does not pass while trial waits for it.
    """

    # The TestCase that this class is mixed into provides this method.
    addCleanup: Callable[..., object]

    def kvd_member(self, *, seed: int = 0) -> InMemoryMember:
        """Create an :class:`InMemoryMember` that is closed after the test."""
        member = InMemoryMember(seed=seed)
        self.addCleanup(member.close)
        return member

    def kvd_cluster(self, members: int = 3, *, seed: int = 0) -> InMemoryCluster:
        """Create an :class:`InMemoryCluster` that is closed after the test."""
        cluster = InMemoryCluster(members, seed=seed)
        self.addCleanup(cluster.close)
        return cluster

    def kvd_server(self, options: Mapping[str, object] | None = None) -> MemberProcess:
        """Create and start a :class:`MemberProcess`."""
        server = MemberProcess(options)
        self.addCleanup(server.close)
        return server.start()
