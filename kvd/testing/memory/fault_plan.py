"""Faults that a test injects into the next requests to a member."""

from enum import Enum

import attrs

PLANNED_MAX = 10_000


class FaultKind(Enum):
    """The kind of fault to inject into a request."""

    FAIL = "fail"
    LOSE_REQUEST = "lose the request"
    LOSE_RESPONSE = "lose the response"
    DELAY = "delay"


@attrs.define(eq=False)
class PlannedFault:
    """
    A fault to inject into the next ``count`` matching requests.

    :ivar member: the member's name, or empty for any member.
    :ivar method: the HTTP method, or None for any method.
    :ivar path: the URL path, or None for any path.
    :ivar triggered: True once a request has matched.
    """

    kind: FaultKind
    member: str
    count: int
    method: str | None
    path: str | None
    seconds: float = 0.0
    status: int = 500
    triggered: bool = False

    def matches(self, member: str, method: str, path: str) -> bool:
        return (
            self.member in {"", member}
            and self.method in {None, method}
            and self.path in {None, path}
        )

    def __str__(self) -> str:
        what = " ".join(part for part in (self.method, self.path) if part)
        where = f" to {self.member}" if self.member else ""
        return f"{self.kind.value} {self.count} x {what or 'any request'}{where}"


class FaultPlan:
    """The faults that a test has scheduled for future requests, oldest first."""

    def __init__(self) -> None:
        self.planned: list[PlannedFault] = []

    def add(self, planned: PlannedFault) -> None:
        """
        Schedule a fault for the next matching requests.

        :raises ValueError: the count or delay is invalid, or too many faults are
            pending.
        """
        if planned.count < 1:
            raise ValueError(f"count must be at least 1, got {planned.count}")
        if planned.seconds < 0:
            raise ValueError(f"the delay must not be negative, got {planned.seconds} s")
        if len(self.planned) >= PLANNED_MAX:
            raise ValueError(f"at most {PLANNED_MAX} injected faults can be pending")
        self.planned.append(planned)

    def take_matching_fault(
        self, member: str, method: str, path: str
    ) -> PlannedFault | None:
        """Consume and return the first fault that matches a request, or return None."""
        for position, planned in enumerate(self.planned):
            if planned.matches(member, method, path):
                planned.triggered = True
                planned.count -= 1
                if not planned.count:
                    del self.planned[position]
                return planned
        return None


class Faults:
    """
    Injects faults into individual requests to a member or a cluster.

    Each fault applies to the next ``count`` requests that match the optional HTTP
    ``method`` and ``key``. A v2 watch counts as a GET.
    """

    _plan: FaultPlan
    # The name of the member whose requests get the faults, or empty for all members.
    _target_member = ""

    def fail_next(
        self,
        count: int = 1,
        *,
        status: int = 500,
        method: str | None = None,
        key: str | None = None,
    ) -> None:
        """
        Fail the next requests with a status from 500 to 599, without applying them.
        """
        if not 500 <= status <= 599:
            raise ValueError(
                f"status must be a server error (500 to 599), got {status}"
            )
        self._add_fault(FaultKind.FAIL, count, method, key, status=status)

    def lose_next_request(
        self, count: int = 1, *, method: str | None = None, key: str | None = None
    ) -> None:
        """Drop the connection when the next requests arrive, without applying them."""
        self._add_fault(FaultKind.LOSE_REQUEST, count, method, key)

    def lose_next_response(
        self, count: int = 1, *, method: str | None = None, key: str | None = None
    ) -> None:
        """Apply the next requests, and drop the connection instead of responding."""
        self._add_fault(FaultKind.LOSE_RESPONSE, count, method, key)

    def delay_next(
        self,
        seconds: float,
        count: int = 1,
        *,
        method: str | None = None,
        key: str | None = None,
    ) -> None:
        """
        Delay the handling of the next requests by ``seconds`` of virtual time.

        A request is dropped if its client disconnects in the meantime.
        """
        self._add_fault(FaultKind.DELAY, count, method, key, seconds=seconds)

    def _add_fault(
        self,
        kind: FaultKind,
        count: int,
        method: str | None,
        key: str | None,
        *,
        seconds: float = 0.0,
        status: int = 500,
    ) -> None:
        path = None if key is None else "/v2/keys/" + key.strip("/")
        member = self._target_member
        self._plan.add(PlannedFault(kind, member, count, method, path, seconds, status))
