"""
Asks the other members for their reports and figures, by the peer port, and answers them.

::

    page -> this member --- page-report  ------------> each other member
                        <-- state, spans, notes ------
                        --- page-samples (a piece) -->
                        <-- samples of its rings -----

Nothing is asked while no page is open, and a member has one question at a time.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from typing import Final

import attrs
from twisted.internet.defer import Deferred, DeferredLock, fail, gatherResults, succeed
from twisted.internet.defer import TimeoutError as DeferredTimeoutError
from twisted.python.failure import Failure

from kvd.errors import PeerError
from kvd.frontend.admin.served_member import ServedMember
from kvd.frontend.ui.member_report import (
    BAD_JSON,
    MemberReport,
    decode_report,
    encode_report,
)
from kvd.frontend.ui.metric_rings import (
    PIECE_SAMPLES_MAX,
    RINGS,
    FigureRings,
    Samples,
    Window,
    decode_samples,
    joined,
)

REPORT: Final = "page-report"
SAMPLES: Final = "page-samples"
ANSWER_SECONDS: Final = 2.0
KEPT_SECONDS: Final = 1.0
"""Time for which pages that look at the same time share one survey."""
CLOCK_MS: Final = 1_000
"""Difference below which a member's clock is taken for ours."""


@attrs.frozen
class SurveyAnswer:
    """
    The answer of one member to a survey.

    :ivar report: None if it gave none.
    :ivar samples: samples of the window, by our clock.
    :ivar declined: true if it answered that it knows no such questions: an older release.
    """

    report: MemberReport | None = None
    samples: Samples | None = None
    declined: bool = False


@attrs.define(eq=False)
class ClusterSurvey:
    """
    Surveys the cluster for the pages that are open at this member.

    :param own: makes the report of this member.
    :ivar turn: locked while a survey is under way.
    :ivar latest: last answer of each member, by its id; empty before the first survey.
    :ivar asked: clock time of the last survey.
    :ivar known: the last report of each member, also of one that answers no more.
    """

    _member: ServedMember
    _own: Callable[[], MemberReport]
    _rings: FigureRings
    turn: DeferredLock = attrs.field(init=False, factory=DeferredLock)
    _unanswered: set[int] = attrs.field(init=False, factory=set)
    _window: Window = attrs.field(init=False, factory=Window)
    latest: Mapping[int, SurveyAnswer] = attrs.field(init=False, factory=dict)
    asked: float = attrs.field(init=False, default=float("-inf"))
    known: dict[int, MemberReport] = attrs.field(init=False, factory=dict)

    def start(self) -> None:
        """Begin to answer other members."""
        self._member.node.register_peer_rpc(REPORT, self._answer_report)
        self._member.node.register_peer_rpc(SAMPLES, self._answer_samples)

    async def look(self, window: Window) -> Mapping[int, SurveyAnswer]:
        """
        Ask all members at once; what each told, by its id.

        It takes two seconds at most for each piece, however many members hang.
        """
        async with self.turn:
            age = self._member.clock.seconds() - self.asked
            if age >= KEPT_SECONDS or window not in {self._window, Window()}:
                own_id = self._member.node.member_id
                members = [each.member_id for each in self._member.cluster.members()]
                others = [each for each in members if each != own_id]
                told = await gatherResults(
                    [
                        Deferred.fromCoroutine(self._ask_all(member_id, window))
                        for member_id in others
                    ],
                    consumeErrors=True,
                )
                samples = self._rings.read(window) if window.count else None
                own = SurveyAnswer(self._own(), samples)
                self.latest = {
                    own_id: own,
                    **dict(zip(others, told, strict=True)),
                }
                self.asked, self._window = self._member.clock.seconds(), window
                self.known = {
                    member_id: each.report or self.known[member_id]
                    for member_id, each in self.latest.items()
                    if each.report is not None or member_id in self.known
                }
            return self.latest

    async def _ask_all(self, member_id: int, window: Window) -> SurveyAnswer:
        """Ask one member for everything."""
        try:
            report = decode_report(await self._ask(member_id, REPORT, b""))
            ahead = report.now - self._member.now_ms
            if abs(ahead) < CLOCK_MS:
                ahead = 0
            shift = round(ahead / 1000 / window.step_seconds)
            pieces = []
            for begin in range(0, window.count, PIECE_SAMPLES_MAX):
                size = min(PIECE_SAMPLES_MAX, window.count - begin)
                first = window.first + begin + shift
                piece = Window(window.step_seconds, first, size)
                body = json.dumps(attrs.asdict(piece)).encode()
                data = await self._ask(member_id, SAMPLES, body)
                pieces.append(decode_samples(data, piece))
        except DeferredTimeoutError:
            return SurveyAnswer()
        except PeerError:
            return SurveyAnswer(declined=True)
        samples = joined(pieces, first=window.first) if pieces else None
        return SurveyAnswer(report.by_clock(ahead), samples)

    def _ask(self, member_id: int, kind: str, body: bytes) -> Deferred[bytes]:
        """
        Ask one thing.

        :raises PeerError: it is not connected, or does not know such questions.
        :raises DeferredTimeoutError: no answer in time, now or to the question before.
        """
        if member_id in self._unanswered:
            return fail(DeferredTimeoutError())
        self._unanswered.add(member_id)
        # A timeout cancels only this Deferred: the member stays unanswered until the question ends.
        answer: Deferred[bytes] = Deferred()

        def answered(result: bytes | Failure) -> bytes | Failure:
            self._unanswered.discard(member_id)
            return result

        asked = self._member.node.call_peer(member_id, kind, body)
        asked.addBoth(answered).chainDeferred(answer)
        return answer.addTimeout(ANSWER_SECONDS, self._member.clock)

    # -- answers ---------------------------------------------------------------------

    def _answer_report(self, _question: bytes) -> Deferred[bytes]:
        imported = self._member.late_imports.wait()  # a report has metrics
        return imported.addCallback(lambda _: encode_report(self._own()))

    def _answer_samples(self, body: bytes) -> Deferred[bytes]:
        """
        Answer a question for a piece of the rings.

        :raises PeerError: there is no such piece.
        """
        try:
            asked = json.loads(body)
            piece = Window(*(int(asked[each.name]) for each in attrs.fields(Window)))
        except BAD_JSON:
            return fail(PeerError("a peer sent a malformed request for metric samples"))
        if piece.step_seconds not in RINGS or not 0 < piece.count <= PIECE_SAMPLES_MAX:
            return fail(
                PeerError("a peer requested an invalid range of metric samples")
            )
        return succeed(self._rings.read(piece).encode())
