"""
A mixin that gives members to test cases of trial and unittest, and closes them after
the test.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

from kvd.testing.memory.cluster import InMemoryCluster, InMemoryMember
from kvd.testing.process import MemberProcess


class KvdTestMixin:
    """
    Makes members in a test or in its ``setUp``, and closes them after it.

    ::

        class SessionTests(KvdTestMixin, SynchronousTestCase):
            def test_a_session_ends(self):
                member = self.kvd_member()
                ...

    With trial it belongs before ``SynchronousTestCase``: virtual time passes when the test
    lets it pass, and not while a Deferred that was returned is waited for.

    .. versionadded:: 1.0
    """

    # The TestCase provides this method; a cleanup may return anything.
    addCleanup: Callable[..., object]

    def kvd_member(self, *, seed: int = 0) -> InMemoryMember:
        """Make a member in memory; see :class:`InMemoryMember`."""
        member = InMemoryMember(seed=seed)
        self.addCleanup(member.close)
        return member

    def kvd_cluster(self, members: int = 3, *, seed: int = 0) -> InMemoryCluster:
        """Make a cluster in memory; see :class:`InMemoryCluster`."""
        cluster = InMemoryCluster(members, seed=seed)
        self.addCleanup(cluster.close)
        return cluster

    def kvd_server(self, options: Mapping[str, object] | None = None) -> MemberProcess:
        """Make a serving member on a real port; see :class:`MemberProcess`."""
        server = MemberProcess(options)
        self.addCleanup(server.close)
        return server.start()
