"""
The web UI's ``clients`` endpoint: the heaviest clients of every member.

Each member accounts only for the clients that are connected to it, whereas a client
that fills the store may use any member.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Final

import attrs
from twisted.internet.defer import Deferred

from kvd.features.ui.cluster_survey import ClusterSurvey
from kvd.features.ui.member_report import BAD_JSON
from kvd.features.ui.overview import member_display_name
from kvd.frontend.admin.member_context import MemberContext
from kvd.frontend.client_port import ClientPort

CLIENTS: Final = "page-clients"


@attrs.frozen
class ClusterClients:
    """Collects the members' lists of clients over the peer port."""

    _member: MemberContext
    _port: Callable[[], ClientPort]
    _survey: ClusterSurvey

    def start(self) -> None:
        """Start serving other members' requests for this member's clients."""
        self._member.node.rpcs.register_peer_rpc(
            CLIENTS, lambda _: Deferred.fromCoroutine(self._encode_own_report())
        )

    async def describe(self) -> dict[str, object]:
        """Return all ``clients``, and the names of the members that are ``missing``."""
        own = await self._encode_own_report()
        reports = await self._survey.call_peers(CLIENTS)
        reports[self._member.node.member_id] = own
        clients: list[dict[str, object]] = []
        missing: list[str] = []
        for record in self._member.cluster.members():
            name = member_display_name(record)
            try:
                rows = json.loads(reports.get(record.member_id) or b"")["clients"]
                clients += [{**row, "member": name} for row in rows]
            except BAD_JSON:
                missing.append(name)
        return {**json.loads(own), "clients": clients, "missing": sorted(missing)}

    async def _encode_own_report(self) -> bytes:
        port = self._port()
        report = await port.scheduler.queue_generator(port.top_clients.report())
        return json.dumps(report).encode()
