"""
Copies the timeline between members, over the peer port.

::

    caller -- page-timeline: its new records, and the last serial number it has --> peer
           <-- the peer's new records, its clock and its connections ---------------

Each member gives its records ascending serial numbers, so a caller can request only
those that it lacks. The caller tracks the progress of both sides, and converts times
between the two clocks. Its first request to a peer, and the first after that peer has
restarted, copies no records and only measures the peer's clock offset. A peer whose web
UI is off, or whose release has no timeline, rejects every request.
"""

import json
from collections.abc import Callable, Iterable
from math import inf
from typing import Any, Final

import attrs
from twisted.internet.defer import Deferred, fail, succeed

from kvd.base.class_logger import ClassLogger
from kvd.errors import PeerError
from kvd.features.ui.cluster_survey import CLOCK_TOLERANCE_MS
from kvd.features.ui.member_report import BAD_JSON, parse_int
from kvd.features.ui.timeline import (
    ClusterView,
    Incident,
    ListedMember,
    MemberKind,
    Note,
    Period,
    Record,
    Timeline,
)
from kvd.frontend.admin.member_context import MemberContext

TIMELINE: Final = "page-timeline"
CHUNK_BYTES: Final = 16_000
"""A message takes no further record beyond this size. An RPC may have 60,000 bytes."""


@attrs.define
class _Peer:
    """
    The progress of the exchange with one process of a peer.

    :ivar process: identifies the process, or is 0 before the first response.
    :ivar sent: the serial number of the last own record that it has.
    :ivar received: the serial number of its last record that this member has.
    """

    process: int = 0
    ahead_ms: int = 0
    sent: int = 0
    received: int = 0


@attrs.define(eq=False)
class TimelineExchange:
    """
    Keeps this member's timeline and those of its peers equal.

    :param now: returns the time on the timeline's clock, in milliseconds.
    :ivar connections: maps the ID of each member that responded in the last exchange to
        the IDs of the members that it was connected to.
    :ivar called_at: the reactor time of the last request from the leader, or from a
        member with a lower ID. While such requests keep arriving, a follower starts no
        exchanges of its own.
    """

    _log = ClassLogger()

    _member: MemberContext
    _timeline: Timeline
    _now: Callable[[], int]
    connections: dict[int, frozenset[int]] = attrs.field(init=False, factory=dict)
    called_at: float = attrs.field(init=False, default=-inf)
    _peers: dict[int, _Peer] = attrs.field(init=False, factory=dict)
    _in_flight: set[int] = attrs.field(init=False, factory=set)
    _process: int = attrs.field(init=False, default=0)

    def start(self) -> None:
        """Start serving the requests of peers."""
        self._process = self._now()
        self._member.node.rpcs.register_peer_rpc(TIMELINE, self._serve)

    def exchange_with(self, member_ids: frozenset[int]) -> None:
        """Start an exchange with each of these members, unless one is in flight."""
        self.connections.clear()
        self._peers = {id_: self._peers.get(id_) or _Peer() for id_ in member_ids}
        for member_id in sorted(member_ids - self._in_flight):
            Deferred.fromCoroutine(self._exchange(member_id)).addErrback(
                lambda failure: self._log.failure(
                    "error while copying the web UI's timeline", failure
                )
            )

    async def _exchange(self, member_id: int) -> None:
        peer = self._peers[member_id]
        self._in_flight.add(member_id)
        try:
            while await self._exchange_chunk(member_id, peer):
                pass
        except (PeerError, *BAD_JSON):
            self.connections.pop(member_id, None)
        finally:
            self._in_flight.remove(member_id)

    async def _exchange_chunk(self, member_id: int, peer: _Peer) -> bool:
        """Send one request, and return whether either side has more records."""
        chunk = self._chunk_after(peer.sent, peer.ahead_ms)
        request = {
            "caller": self._member.node.member_id,
            "process": peer.process,
            "after": peer.received,
            "records": chunk["records"] if peer.process else [],
        }
        sent_at = self._now()
        rpcs, body = self._member.node.rpcs, json.dumps(request).encode()
        response = json.loads(await rpcs.call_peer(member_id, TIMELINE, body))
        self.connections[member_id] = frozenset(map(parse_int, response["connected"]))
        # The peer read its clock at any time during the call, which can be slow.
        uncertainty = (self._now() - sent_at) // 2
        ahead_ms = parse_int(response["now"]) - sent_at - uncertainty
        process = parse_int(response["process"])
        is_new = process != peer.process
        if is_new:
            peer.process, peer.ahead_ms, peer.sent, peer.received = process, 0, 0, 0
        else:
            self._add(response["records"], peer.ahead_ms)
            peer.sent, peer.received = chunk["last"], parse_int(response["last"])
        if abs(ahead_ms - peer.ahead_ms) > CLOCK_TOLERANCE_MS + uncertainty:
            peer.ahead_ms = ahead_ms
        return bool(is_new or chunk["more"] or response["more"])

    def _serve(self, body: bytes) -> Deferred[bytes]:
        status = self._member.node.status()
        response = {
            "process": self._process,
            "now": self._now(),
            "connected": sorted(status.connected),
        }
        try:
            request = json.loads(body)
            caller = parse_int(request["caller"])
            if request["process"] == self._process:
                response |= self._chunk_after(parse_int(request["after"]), 0)
                self._add(request["records"], 0)
        except BAD_JSON:
            return fail(PeerError("a peer sent a malformed timeline"))
        if caller == status.leader or caller < status.raft.member_id:
            self.called_at = self._member.clock.seconds()
        return succeed(json.dumps(response).encode())

    def _chunk_after(self, serial: int, ahead_ms: int) -> dict[str, Any]:  # JSON
        """Encode the next records after a serial number, for a clock that is ahead."""
        records: list[object] = []
        size = 0
        for record, its_serial in self._timeline.records_after(serial):
            if size >= CHUNK_BYTES:
                break
            records.append(encode_record(record.shifted(ahead_ms)))
            size += len(json.dumps(records[-1]))
            serial = its_serial
        return {"records": records, "last": serial, "more": size >= CHUNK_BYTES}

    def _add(self, documents: Iterable[Any], ahead_ms: int) -> None:  # JSON
        for document in documents:
            if record := decode_record(document):
                self._timeline.add(record.shifted(-ahead_ms))


def encode_record(record: Record) -> list[object]:
    """Return a record as a JSON array, which starts with its kind."""
    if isinstance(record, Note):
        numbers = record.member_id, record.number, record.written, record.time
        return [record.incident.value, *numbers]
    leader, term, members, unreachable, cut_links, is_full = record.view
    view = leader, term, members, sorted(unreachable), sorted(cut_links), is_full
    return ["period", record.begin, record.end, *view]


def decode_record(document: Any) -> Record | None:  # noqa: ANN401 -- from JSON
    """
    Decode a record, or return None if its kind is from a later release.

    :raises BAD_JSON: the record is malformed.
    """
    kind, *fields = document
    if kind != "period":
        is_known = kind in Incident
        return Note(Incident(kind), *map(parse_int, fields)) if is_known else None
    begin, end, leader, term, members, unreachable, cut_links, is_full = fields
    view = ClusterView(
        parse_int(leader),
        parse_int(term),
        tuple(
            ListedMember(
                parse_int(id_), str(name), MemberKind(part), bool(ran), str(at)
            )
            for id_, name, part, ran, at in members
        ),
        frozenset(map(parse_int, unreachable)),
        frozenset((parse_int(one), parse_int(other)) for one, other in cut_links),
        bool(is_full),
    )
    return Period(parse_int(begin), parse_int(end), view)
