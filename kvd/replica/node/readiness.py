"""Decides when a member begins to answer clients."""

from __future__ import annotations

from twisted.internet.defer import Deferred, succeed

from kvd.store.membership.machine import ClusterMachine


class Readiness:
    """
    A member is ready when there is a leader, its own record is published, the cluster's
    version is decided, and its feature level is what its members can apply.

    Before that the etcd index still moves by itself, and a client that counts on it
    would see the difference; and requests would be refused that are taken a moment later.
    """

    def __init__(self, cluster: ClusterMachine) -> None:
        self._cluster = cluster
        self._is_published = False
        self._waiters: list[Deferred[None]] = []
        self.reached = False

    def wait(self) -> Deferred[None]:
        """Fires when the member is ready, at once if it is already."""
        if self.reached:
            return succeed(None)
        ready: Deferred[None] = Deferred()
        self._waiters.append(ready)
        return ready

    def published(self) -> None:
        """Note that our own record has been applied."""
        self._is_published = True
        self.tick()

    def tick(self) -> None:
        """Called once a tick: check the conditions."""
        cluster = self._cluster
        if (
            self._is_published
            and not self.reached
            and cluster.version
            and cluster.feature_level == cluster.supported_feature_level
        ):
            self.reached = True
            waiters, self._waiters = self._waiters, []
            for waiter in waiters:
                waiter.callback(None)
