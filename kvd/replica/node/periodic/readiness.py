"""Decides when a starting member is ready to serve clients."""

from twisted.internet.defer import Deferred, succeed

from kvd.store.membership.machine import ClusterMachine


class Readiness:
    """
    Tracks whether a starting member is ready to serve clients.

    A member is ready once three startup writes are done: it has published its name and
    URLs through the Raft log, the cluster version is set, and the feature level is the
    highest that all members support. Clients served earlier would see those writes
    advance the v2 etcd index, and could have requests rejected that would succeed a
    moment later.
    """

    def __init__(self, cluster: ClusterMachine) -> None:
        self._cluster = cluster
        self._is_published = False
        self._waiters: list[Deferred[None]] = []
        self.reached = False

    def wait(self) -> Deferred[None]:
        """Return a Deferred that fires as soon as the member is ready."""
        if self.reached:
            return succeed(None)
        ready: Deferred[None] = Deferred()
        self._waiters.append(ready)
        return ready

    def mark_member_published(self) -> None:
        """
        Record that the entry publishing this member's name and URLs has been applied.
        """
        self._is_published = True
        self.tick()

    def tick(self) -> None:
        """
        Check whether the member has become ready, and if so fire the waiting Deferreds.
        """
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
