"""Proposes membership changes."""

from collections.abc import Callable
from functools import partial

from twisted.internet.defer import Deferred, fail

from kvd.errors import ReconfigurationRejected, Unavailable, UnavailableReason
from kvd.net.admission.timing import RequestTiming
from kvd.raft.messages import ConfigChange, ConfigChangeKind, ConfigChangeRejection
from kvd.replica.apply.request import RequestId, add_request_id_to_change
from kvd.replica.interfaces import AppliedResult, ApplyObserver
from kvd.replica.node.context import NodeContext
from kvd.replica.node.loop.change_gate import ChangeRequest
from kvd.replica.node.loop.driver import Driver
from kvd.replica.node.requests.availability import RequestKind
from kvd.replica.node.requests.disk_space import DiskSpaceGuard
from kvd.replica.node.requests.proposals import (
    ProposalTracker,
    deferred_result,
    withdrawn_error,
)


class ConfigChanges:
    """Checks a membership change, and takes it through the change gate to Raft."""

    def __init__(
        self,
        context: NodeContext,
        *,
        driver: Driver,
        proposals: ProposalTracker,
        disk_space: DiskSpaceGuard,
        unavailable_reason: Callable[[RequestKind, float], UnavailableReason | None],
    ) -> None:
        self._raft = context.raft
        self._cluster = context.cluster
        self._clock = context.clock
        self._driver = driver
        self._proposals = proposals
        self._disk_space = disk_space
        self._unavailable_reason = unavailable_reason

    def propose(
        self,
        change: ConfigChange,
        observer: ApplyObserver | None = None,
        timing: RequestTiming | None = None,
    ) -> Deferred[AppliedResult]:
        """
        Propose a membership change. Fires once this member has applied it.

        :raises ReconfigurationRejected: Raft rejected the change, for example because
            another one is in flight.
        """
        now = self._clock.seconds()
        reason = self._unavailable_reason(RequestKind.MEMBERSHIP_CHANGE, now)
        if reason is not None:
            return fail(Unavailable(reason, may_take_effect=False))
        known = self._cluster.member(change.member_id)
        if (
            change.kind is ConfigChangeKind.ADD_VOTER
            and known is not None
            and known.learner
            and not self._cluster.is_promotable(known)
        ):
            return fail(
                ReconfigurationRejected(ConfigChangeRejection.NOT_CAUGHT_UP.value)
            )
        request_id = self._proposals.next_request_id()
        try:
            self._disk_space.reserve_for_config_change(change.context)
        except Unavailable as error:
            return fail(error)
        result = deferred_result(
            partial(
                self._proposals.add_result_listener, request_id, now=now, timing=timing
            )
        )
        if result.called:
            return result
        if observer is not None:
            self._proposals.add_apply_observer(request_id, observer)
        request = ChangeRequest(
            change,
            propose=partial(self._pass_to_raft, change, request_id, result),
            reject=partial(self._reject, request_id),
        )
        self._driver.run_guarded(partial(self._driver.change_gate.admit, request))
        self._driver.wake()
        return result

    def _pass_to_raft(
        self,
        change: ConfigChange,
        request_id: RequestId,
        result: Deferred[AppliedResult],
    ) -> None:
        if result.called:  # The caller left while the change waited for its barrier.
            self._proposals.reject(request_id, withdrawn_error())
            return
        reason = self._raft.propose_config_change(
            add_request_id_to_change(change, request_id)
        )
        if reason is not None:
            self._reject(request_id, reason)

    def _reject(self, request_id: RequestId, reason: ConfigChangeRejection) -> None:
        self._proposals.reject(request_id, ReconfigurationRejected(reason.value))
