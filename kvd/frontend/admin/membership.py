"""Changes of the cluster's members, as both APIs ask for them."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, TypeAlias, cast

import attrs
from twisted.internet.defer import Deferred, succeed

from kvd.errors import invariant
from kvd.raft.messages import ChangeKind, ConfigChange
from kvd.replica.node.interfaces import AppliedResult, ApplyObserver
from kvd.replica.node.node import Node
from kvd.store.membership.codec import encode_record
from kvd.store.membership.members import (
    MemberRecord,
    RejectedChange,
    RejectionReason,
    member_id_of,
)

_SECOND_NS: Final = 1_000_000_000

MembershipResult: TypeAlias = MemberRecord | RejectedChange
"""The member after the change, or before its removal; or the reason for a refusal."""


@attrs.frozen(kw_only=True)
class Membership:
    """
    Adds, moves, promotes and removes members; each change is proposed once.

    What is returned fires once the change is applied here. It fails with
    ``ReconfigurationRejected`` or ``Unavailable``.

    :param join_as_voter: true if a new member votes at once; else it is a learner first.
    :param observer: observes the changes; see :meth:`observed_by`.
    """

    _member: Node
    _wall_time_ns: Callable[[], int]
    _join_as_voter: bool
    _observer: ApplyObserver | None = None

    def observed_by(self, observer: ApplyObserver | None) -> Membership:
        """Return a copy that reports its applied changes to an observer."""
        return attrs.evolve(self, observer=observer)

    def add(
        self, peer_urls: tuple[str, ...], *, stays_learner: bool = False
    ) -> Deferred[MembershipResult]:
        """
        Add a member; its id depends on its URLs and the second, as in etcd.

        :param stays_learner: the member stays a learner until it is promoted; only from the
            feature level ``STAYING_LEARNERS`` on.
        """
        seconds = self._wall_time_ns() // _SECOND_NS
        member_id = member_id_of(peer_urls, str(seconds))
        votes = self._join_as_voter and not stays_learner
        kind = ChangeKind.ADD_VOTER if votes else ChangeKind.ADD_LEARNER
        record = MemberRecord(member_id, "", peer_urls, (), stays_learner=stays_learner)
        return self._change(kind, record)

    def move(
        self, member_id: int, peer_urls: tuple[str, ...]
    ) -> Deferred[MembershipResult]:
        """Give a member other peer URLs."""
        return self._change(
            ChangeKind.UPDATE, MemberRecord(member_id, "", peer_urls, ())
        )

    def remove(self, member_id: int) -> Deferred[MembershipResult]:
        """Remove a member; its id is never used again."""
        return self._change(ChangeKind.REMOVE, MemberRecord(member_id, "", (), ()))

    def promote(self, member_id: int) -> Deferred[MembershipResult]:
        """Give a vote to a member that is known to learn."""
        return self._change(ChangeKind.ADD_VOTER, MemberRecord(member_id, "", (), ()))

    def _change(
        self, kind: ChangeKind, record: MemberRecord
    ) -> Deferred[MembershipResult]:
        """:param record: goes into the log if it has peer URLs."""
        if not record.member_id:  # no member has the id 0
            return succeed(RejectedChange(RejectionReason.NOT_FOUND, 0))
        context = encode_record(record) if record.peer_urls else b""
        change = ConfigChange(kind, record.member_id, context)
        return self._member.reconfigure(change, self._observer).addCallback(
            _membership_result
        )


def _membership_result(applied: AppliedResult) -> MembershipResult:
    value = applied.value
    known = isinstance(value, MemberRecord | RejectedChange)
    invariant(known, "a membership change returned neither a member nor a rejection")
    return cast(MembershipResult, value)
