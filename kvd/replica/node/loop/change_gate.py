"""Holds a membership change at the leader until the disks that it needs have worked."""

from collections.abc import Callable

import attrs

from kvd.raft.messages import ConfigChange, ConfigChangeRejection, RaftRole
from kvd.replica.node.context import NodeContext


@attrs.frozen
class ChangeRequest:
    """
    A membership change with two callbacks, of which at most one is called, once.

    :ivar propose: passes the change to the Raft core.
    :ivar reject: reports that the change will never take effect.
    """

    change: ConfigChange
    propose: Callable[[], None]
    reject: Callable[[ConfigChangeRejection], None]


@attrs.frozen
class _HeldChange:
    request: ChangeRequest
    term: int
    barrier_index: int
    deadline: float


class ChangeGate:
    """
    Proposes a change once the leader and the resulting quorum have saved a *barrier*.

    The barrier is an empty entry. Unlike the change, it delays no other request if a
    disk has stopped responding (``docs/design/disk-stalls.rst``).
    """

    def __init__(self, context: NodeContext) -> None:
        self._raft = context.raft
        self._clock = context.clock
        # The other half is left for the change itself.
        self._wait_seconds = context.settings.request_timeout_seconds / 2
        self._held: _HeldChange | None = None

    @property
    def is_holding(self) -> bool:
        """Whether a change is waiting for its barrier to be saved."""
        return self._held is not None

    def admit(self, request: ChangeRequest) -> None:
        """Propose a change, reject it, or append its barrier."""
        raft = self._raft
        if self._held is not None:
            request.reject(ConfigChangeRejection.PENDING)
        elif raft.role is not RaftRole.LEADER or len(raft.progress) == 1:
            # A follower forwards it, and a sole member needs its disk for any write.
            request.propose()
        elif (rejection := raft.validate_config_change(request.change)) is not None:
            request.reject(rejection)
        else:
            deadline = self._clock.seconds() + self._wait_seconds
            self._held = _HeldChange(
                request, raft.term, raft.append_barrier(), deadline
            )

    def advance(self) -> None:
        """Propose or reject the change that is being held, if its wait is over."""
        held, raft = self._held, self._raft
        if held is None:
            return
        request = held.request
        rejection: ConfigChangeRejection | None
        if raft.role is not RaftRole.LEADER or raft.term != held.term:
            rejection = ConfigChangeRejection.NO_LEADER
        else:
            rejection = raft.validate_config_change(request.change)
            if self._clock.seconds() > held.deadline:
                rejection = rejection or ConfigChangeRejection.UNHEALTHY
            elif rejection is ConfigChangeRejection.NOT_CAUGHT_UP:
                # The learner had caught up when the change arrived. Wait for it, since
                # the barrier and later writes can be over a tenth of a short log.
                return
        if rejection is not None:
            self._held = None
            request.reject(rejection)
        elif raft.is_barrier_saved(held.barrier_index, request.change):
            self._held = None
            request.propose()
