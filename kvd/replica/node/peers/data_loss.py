"""Decides whether to believe peers that say this member has lost its data."""


class DataLossDetector:
    """
    Weighs reports that peers know this member by the ID of another data directory.

    Normally the member lost its data and joined again through peers that did not know
    that ID. The other peers will never accept it, so it must stop.

    A report is out of date if the Raft log records the ID of the current directory, or
    if this member was elected leader. Because that entry may be about to be applied, a
    member that has log entries believes only reports that continue for a while.

    :param wait_seconds: how long the reports must continue.
    """

    def __init__(self, wait_seconds: float) -> None:
        self._wait_seconds = wait_seconds
        # The time of the first report since the last one that was out of date.
        self._reported_since: float | None = None

    def record_report(
        self, *, now: float, is_applying: bool, is_recognized: bool, has_entries: bool
    ) -> bool:
        """
        Record a peer's report, and return whether the data is lost.

        :param is_applying: committed entries have yet to be applied.
        :param is_recognized: the applied log records the ID of the current directory,
            or this member is the leader.
        :param has_entries: the Raft log is not empty.
        """
        if is_applying:
            return False
        if is_recognized:
            self._reported_since = None
            return False
        if self._reported_since is None:
            self._reported_since = now
        return not has_entries or now - self._reported_since >= self._wait_seconds
