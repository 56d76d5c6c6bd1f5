"""
Compares checksums of the members' states from time to time, to find one that is wrong.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from functools import partial
from typing import Final

from twisted.internet.interfaces import IDelayedCall
from twisted.logger import Logger
from twisted.python.failure import Failure

from kvd.raft.messages import Role
from kvd.replica.apply.checksums import NAME, QUESTION, encode_answer
from kvd.replica.node.context import NodeContext
from kvd.store.state_machine import Checking

_log: Final = Logger(__name__)
STEP_PAUSE_SECONDS: Final = 0.005
"""Pause between two steps of a checksum, which so takes a small part of a processor."""

QUIET_SECONDS: Final = 60.0
"""Time after the last answer at which a comparison ends without the missing ones."""


class Comparison:
    """
    Requests checksums as the leader, answers as every member, and compares the answers.

    ::

        leader: question -> log -> each member: checksum of its state there -> log
        ours is not that of a majority of the voters: ask once more
        nor is it then: stop

    No member is stopped by what a single one says: it takes more than half of all voters
    that agree with each other, and not with us, twice.

    :param submit: puts a request into the log, as ``Node``.
    :param differs: called if this member's state is wrong.
    :param failed: called if no checksum can be made of the state.
    :ivar index: log index of the state that was compared last; 0: none yet.
    :ivar differing: true for each other member whose last checksum was not ours.
    """

    def __init__(
        self,
        context: NodeContext,
        *,
        submit: Callable[[str, bytes], None],
        differs: Callable[[str], None],
        failed: Callable[[Failure], None],
    ) -> None:
        self._raft = context.raft
        self._checksums = context.applier.checksums
        # Questions that the log holds already were judged before this start.
        self._checksums.after = self._raft.status().last_index
        self._clock = context.clock
        self._seconds = context.settings.state_check_seconds
        self._submit = submit
        self._differs = differs
        self._failed = failed
        self._asked_at = self._clock.seconds()
        self._question = 0
        self._step_call: IDelayedCall | None = None
        self._own = b""
        self._answers_seen = 0
        self._answered_at = 0.0
        self._majority = b""
        self._logged: set[int] = set()
        self._over = False
        self.index = 0
        self.differing: dict[int, bool] = {}

    def tick(self) -> None:
        """
        Called once a tick: begin a comparison if it is time, and read the answers in
        the log.
        """
        sums, now = self._checksums, self._clock.seconds()
        if sums.question != self._question:
            self._begin(now)
        if self._own and len(sums.answers) != self._answers_seen:
            self._answers_seen, self._answered_at = len(sums.answers), now
            self._compare()
        elif self._answers_seen and now > self._answered_at + QUIET_SECONDS:
            self._end()
        due = self._seconds and now >= self._asked_at + self._seconds
        if due and self._raft.role is Role.LEADER:
            self._asked_at = now
            if self._raft.status().progress:  # else there is no other member
                self._submit(NAME, QUESTION)

    def stop(self) -> None:
        """Stop working on a checksum."""
        if self._step_call is not None:
            self._step_call.cancel()
            self._step_call = None

    # -- our own checksum -------------------------------------------------------------

    def _begin(self, now: float) -> None:
        """
        Begin with a new question, or forget one that a leader's snapshot has voided.
        """
        sums = self._checksums
        self.stop()
        self._asked_at, self._question = now, sums.question
        self._own, self._answers_seen, self._majority = b"", 0, b""
        self._logged, self._over = set(), False
        checking, sums.checking = sums.checking, None
        if checking is not None:
            self._schedule_step(checking)

    def _schedule_step(self, checking: Checking) -> None:
        step = partial(self._step, checking)
        self._step_call = self._clock.callLater(STEP_PAUSE_SECONDS, step)

    def _step(self, checking: Checking) -> None:
        self._step_call = None
        try:
            next(checking)
        except StopIteration as done:
            self._own = done.value
            self._submit(NAME, encode_answer(self._question, self._own))
        except Exception:  # noqa: BLE001 -- a state that cannot be walked through is none
            self._failed(Failure())  # type: ignore[no-untyped-call]  # Twisted's
        else:
            self._schedule_step(checking)

    # -- the result -------------------------------------------------------------------

    def _compare(self) -> None:
        """Compare our own checksum with the answers so far."""
        answers = self._checksums.answers
        self.index = self._question
        for member_id, checksum in answers.items():
            if member_id != self._raft.member_id:
                self.differing[member_id] = checksum != self._own
        if self._majority:
            self._log_differing()
            return
        voters = self._raft.status().configuration.voters
        votes = Counter(answers[voter] for voter in voters if voter in answers)
        for checksum, count in votes.most_common(1):
            if count > len(voters) // 2:
                self._majority = checksum
                self._check_own(
                    f"{count} of {len(voters)} voting members agree on a different "
                    "checksum"
                )

    def _check_own(self, why: str) -> None:
        if self._own == self._majority:
            self._checksums.doubted = False
            self._log_differing()
            return
        why = f"this member's data at Raft index {self.index} is corrupt: {why}"
        if self._checksums.doubted:
            self._differs(why)
            return
        self._checksums.doubted = True
        _log.error("{why}; repeating the corruption check to confirm", why=why)
        self._asked_at = self._clock.seconds()
        self._submit(NAME, QUESTION)

    def _log_differing(self) -> None:
        if self._own != self._majority:
            return
        answers = self._checksums.answers
        odd = {member for member, answer in answers.items() if answer != self._own}
        for member_id in sorted(odd - self._logged):
            _log.error(
                "the data of member {member_id:x} at Raft index {index} differs from "
                "the majority's; if a second check confirms this, that member will "
                "stop and must be replaced (docs/recovery.rst, Inconsistent data)",
                member_id=member_id,
                index=self.index,
            )
        self._logged |= odd

    def _end(self) -> None:
        """End the comparison; members that have not answered by now count as absent."""
        answers = self._checksums.answers.values()
        if not self._over and not self._majority and len(set(answers)) > 1:
            _log.error(
                "the members' data differs at Raft index {index}, and no majority "
                "agrees on one version (docs/recovery.rst, Inconsistent data)",
                index=self.index,
            )
        self._over = True
