"""Checks that no lease ends early, and that a lease and its keys end together."""

from collections.abc import Callable
from typing import Final, NamedTuple

from kvd.store.mvcc.records import lease_of
from tests.simulator.invariants import Violated
from tests.simulator.v3_history import V3History

KEYS: Final = tuple(b"leased/%d" % number for number in range(8))
"""The keys that nothing but the end of a lease may delete."""


class LeaseEnd(NamedTuple):
    """
    The first application of a lease's revocation by any member.

    :ivar revision: the store's revision afterward.
    :ivar was_requested: whether the lease's client had sent a revocation by then.
    """

    at: float
    revision: int
    was_requested: bool


class LeaseChecker:
    """
    Compares what clients were told about their leases with when those ended.

    The TTL of a grant counts from the request. That of a renewal counts from the
    response, less a grace period. Clients must not reuse an ID.

    :param now: returns the seconds on a clock that is never slower than a member's.
    :param report: receives each violation.
    """

    def __init__(
        self, now: Callable[[], float], report: Callable[[Violated], None]
    ) -> None:
        self.now = now
        self._report = report
        self._promised_until: dict[int, float] = {}
        self._released: set[int] = set()
        self._ends: dict[int, LeaseEnd] = {}

    def record_alive(self, lease_id: int, *, sent_at: float, ttl: float = 0) -> None:
        """Record a response that says that a lease exists, for ``ttl`` more seconds."""
        until = max(sent_at + ttl, self._promised_until.get(lease_id, 0.0))
        self._promised_until[lease_id] = until
        end = self._ends.get(lease_id)
        if end is not None and end.at < sent_at:
            self._report(Violated(f"lease {lease_id} was reported alive after its end"))
        self._check_promise(lease_id)

    def record_renewal(
        self, lease_id: int, *, sent_at: float, ttl: int, late_seconds: float
    ) -> None:
        """
        Record a keep-alive's response, which promises ``ttl`` more seconds.

        :param late_seconds: how long the response took beyond the grace period. It is
            measured on the responding member's clock, because a member with a slow
            clock cannot know the true delay.
        """
        self.record_alive(lease_id, sent_at=sent_at, ttl=ttl + max(0.0, late_seconds))

    def record_gone(self, lease_id: int) -> None:
        """Record a response that says that a granted lease no longer exists."""
        if lease_id not in self._ends:
            self._report(Violated(f"lease {lease_id} was reported gone, but is alive"))

    def record_release(self, lease_id: int) -> None:
        """Record that a client sends a revocation, which may end its lease any time."""
        self._released.add(lease_id)

    def record_end(self, lease_id: int, revision: int) -> None:
        """Record that the first member has applied a lease's revocation."""
        was_requested = lease_id in self._released
        self._ends[lease_id] = LeaseEnd(self.now(), revision, was_requested)
        self._check_promise(lease_id)

    def _check_promise(self, lease_id: int) -> None:
        until, end = self._promised_until.get(lease_id, 0.0), self._ends.get(lease_id)
        if end is not None and end.at < until and not end.was_requested:
            seconds = until - end.at
            self._report(Violated(f"lease {lease_id} ended {seconds:.3f} s early"))

    def check_keys(self, history: V3History) -> None:
        """
        Check that each key was deleted in the revision in which its lease ended.

        :raises Violated: a key outlived its lease, or the reverse.
        """
        for revision, before, state in history.states():
            for key in KEYS:
                if key in state:
                    lease_id = lease_of(state[key])
                    if self._has_ended(lease_id, revision):
                        raise Violated(f"lease {lease_id} left {key!r} behind")
                elif key in before:
                    lease_id = lease_of(before[key])
                    # A forced new cluster inherits leases that ended in the old one.
                    is_known = lease_id in self._promised_until
                    if is_known and not self._has_ended(lease_id, revision):
                        raise Violated(f"{key!r} was deleted before lease {lease_id}")

    def _has_ended(self, lease_id: int, revision: int) -> bool:
        end = self._ends.get(lease_id)
        return end is not None and end.revision <= revision
