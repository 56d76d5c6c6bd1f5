"""Measures how long a client request spends queued, replicating and executing."""

from typing import Final

from kvd.net.admission.principals import Flow

_NEVER: Final = -1.0


class RequestTiming:
    """
    Timestamps of one request's progress, for the slow-request log.

        started_at ---------- submitted_at ------------- confirmed_at ---------- end
                     queued                 replicating                executing,
                                                                       or queued

    If a request waits for Raft several times, only its first wait is recorded.

    :ivar started_at: when the request was ready to run.
    :ivar submitted_at: when it began to wait for Raft; negative if it has not.
    :ivar confirmed_at: when that wait ended; negative if it has not.
    :ivar cpu_mark: the flow's CPU time at the start, or at ``confirmed_at``.
    :ivar request: a v3 request or its encoding, once it is known to be well-formed.
    """

    __slots__ = (
        "confirmed_at",
        "cpu_mark",
        "flow",
        "request",
        "started_at",
        "submitted_at",
    )

    def __init__(self, flow: Flow, started_at: float) -> None:
        self.flow: Final = flow
        self.started_at: Final = started_at
        self.submitted_at = _NEVER
        self.confirmed_at = _NEVER
        self.cpu_mark = flow.cpu_seconds
        self.request: object = None

    def split_duration(
        self, seconds: float, cpu_seconds: float
    ) -> tuple[float, float, float]:
        """
        Divide the request's duration into time queued, replicating and executing.

        CPU time is measured per flow. The time spent executing therefore includes that
        of other requests that ran on the same connection meanwhile.

        :param cpu_seconds: the flow's CPU time now.
        """
        replicating = 0.0
        executing = cpu_seconds - self.cpu_mark
        if self.confirmed_at >= 0:
            replicating = self.confirmed_at - self.submitted_at
        # The request timed out or was canceled while it waited for Raft.
        elif self.submitted_at >= 0:
            replicating, executing = self.started_at + seconds - self.submitted_at, 0.0
        replicating = min(max(replicating, 0.0), seconds)
        executing = min(max(executing, 0.0), seconds - replicating)
        return seconds - replicating - executing, replicating, executing
