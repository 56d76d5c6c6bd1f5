"""The report of a member on itself, which the page of any other member shows."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping, Sequence
from math import isfinite
from typing import Any, Final, TypeAlias

import attrs

from kvd.errors import PeerError
from kvd.frontend.ui.member_history import (
    Incident,
    IncidentRecord,
    PeerState,
    StateSpan,
)

Metrics: TypeAlias = Mapping[tuple[str, tuple[tuple[str, str], ...]], float]
"""Values by name and sorted labels, as ``kvctl check`` reads them."""

BAD_JSON: Final = (KeyError, TypeError, ValueError, OverflowError, RecursionError)
"""Raised where a document from another member is not what it should be."""

METRICS: Final = frozenset(
    {
        "etcd_disk_wal_fsync_duration_seconds_bucket",
        "etcd_network_peer_round_trip_time_seconds_count",
        "etcd_network_peer_round_trip_time_seconds_sum",
        "etcd_server_is_learner",
        "kvd_authentication",
        "kvd_certificate_days_left",
        "kvd_disk_floor_bytes",
        "kvd_disk_free_bytes",
        "kvd_follower_lag_entries",
        "kvd_out_of_space",
        "kvd_snapshot_lacks_room",
        "kvd_state_differs",
        "kvd_watches",
    }
)
"""The metrics that the checks and the table of members need, out of all."""


@attrs.frozen(kw_only=True)
class MemberReport:
    """
    The state of a member, as it tells it.

    :ivar now: its clock in milliseconds since 1970.
    :ivar role: role in Raft, in lower case.
    :ivar leader: leader that it follows; 0 for none.
    :ivar healthy: true if it knows a leader, and no member's data differ.
    :ivar store_is_full: the alarm NOSPACE is raised.
    :ivar version: version of etcd that clients are told; ``release`` is kvd's own.
    :ivar memory: resident bytes.
    :ivar sync_ms: the usual duration of a sync of the log within the last minute; None:
        there was none.
    :ivar began: time of its start, as ``now``.
    """

    now: int
    began: int
    role: str
    leader: int
    term: int
    commit: int
    applied: int
    restoring: bool
    healthy: bool
    store_is_full: bool
    version: str
    release: str
    memory: int
    sync_ms: float | None = None
    metrics: Metrics = attrs.field(factory=dict, repr=False)
    spans: Sequence[StateSpan] = attrs.field(default=(), repr=False)
    notes: Sequence[IncidentRecord] = attrs.field(default=(), repr=False)

    def metric(self, name: str, **labels: str) -> float | None:
        """The value of a metric, if the member has it."""
        return self.metrics.get((name, tuple(sorted(labels.items()))))

    def int_metric(self, name: str) -> int | None:
        """The value of a metric without labels, as a whole number."""
        value = self.metric(name)
        return None if value is None else int(value)

    def adjust_for_clock_offset(self, ahead: int) -> MemberReport:
        """Convert the times to another clock, which this member's is ``ahead`` of, in ms."""
        if not ahead:
            return self
        return attrs.evolve(
            self,
            now=self.now - ahead,
            began=self.began - ahead,
            spans=[
                attrs.evolve(
                    item,
                    begin=item.begin - ahead,
                    end=None if item.end is None else item.end - ahead,
                )
                for item in self.spans
            ],
            notes=[attrs.evolve(item, time=item.time - ahead) for item in self.notes],
        )


def _parse_int(value: Any) -> int:  # noqa: ANN401 -- from JSON
    """:raises ValueError: it is too large for what we do with it."""
    number = int(value)
    if number.bit_length() > _BITS_MAX:
        raise ValueError(value)
    return number


def _parse_finite_float(value: Any) -> float | None:  # noqa: ANN401 -- from JSON
    """A page could not read others: they are no JSON."""
    return float(value) if value is not None and isfinite(value) else None


_BITS_MAX: Final = 64
_READERS: Final[Mapping[Any, Callable[[Any], object]]] = {  # by the type of a field
    "int": _parse_int,
    "str": str,
    "bool": bool,
    "float | None": _parse_finite_float,
}
_PLAIN: Final = {
    item.name: _READERS[item.type]
    for item in attrs.fields(MemberReport)
    if item.type in _READERS
}
"""Makes a field of what JSON holds of it; ``metrics`` and what follows are lists there."""


def encode_report(report: MemberReport) -> bytes:
    """Encode a report for another member, as JSON: a later release may tell more."""
    document: dict[str, object] = {name: getattr(report, name) for name in _PLAIN}
    document["metrics"] = [[*key, value] for key, value in report.metrics.items()]
    document["spans"] = list(map(attrs.astuple, report.spans))
    document["notes"] = list(map(attrs.astuple, report.notes))
    text = json.dumps(document, separators=(",", ":"), default=lambda enum: enum.value)
    return text.encode()


def decode_report(data: bytes) -> MemberReport:
    """
    Decode the report of another member, perhaps of another release.

    :raises PeerError: it is none.
    """
    try:
        document = json.loads(data)
        plain: dict[str, Any] = {  # of the types that the table gives
            name: parse(document[name]) for name, parse in _PLAIN.items()
        }
        return MemberReport(
            **plain,
            metrics={
                (str(name), tuple((str(a), str(b)) for a, b in labels)): float(value)
                for name, labels, value in document["metrics"]
                if isfinite(value)
            },
            spans=[
                StateSpan(
                    PeerState(view),
                    _parse_int(member_id),
                    _parse_int(term),
                    _parse_int(begin),
                    None if end is None else _parse_int(end),
                )
                for view, member_id, term, begin, end in document["spans"]
                if view in _VIEWS
            ],
            notes=[
                IncidentRecord(
                    _parse_int(time), Incident(incident), *map(_parse_int, numbers)
                )
                for time, incident, *numbers in document["notes"]
                if incident in _INCIDENTS
            ],
        )
    except BAD_JSON as error:
        raise PeerError(f"a peer sent a malformed status report: {error!r}") from None


_VIEWS: Final = frozenset(item.value for item in PeerState)
_INCIDENTS: Final = frozenset(item.value for item in Incident)
