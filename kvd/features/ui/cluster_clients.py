"""
The web UI's ``clients`` endpoint: the heaviest clients of every member.

Each member accounts only for the clients that are connected to it, whereas a client
that fills the store may use any member.
"""

import json
from collections.abc import Callable
from typing import Final

import attrs
from twisted.internet.defer import Deferred

from kvd.features.ui.cluster_survey import ClusterSurvey
from kvd.features.ui.overview import member_display_name
from kvd.frontend.admin.member_context import MemberContext
from kvd.frontend.client_port import ClientPort
from kvd.health.client_usage import UsageReport, parse_usage_report, sum_usage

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
        """
        Return the ``clients`` summed over the members, when each member ``started``
        counting, and the names of the members that are ``missing``.
        """
        own = await self._encode_own_report()
        bodies = await self._survey.call_peers(CLIENTS)
        bodies[self._member.node.member_id] = own
        reports: list[UsageReport] = []
        missing: list[str] = []
        for record in sorted(self._member.cluster.members(), key=member_display_name):
            name, body = member_display_name(record), bodies.get(record.member_id)
            try:
                reports.append(parse_usage_report(body or b"", name))
            except ValueError:
                if record.name:  # A member that has never started has no clients.
                    missing.append(name)
        now = self._member.now_ms
        return {
            "seconds": json.loads(own)["seconds"],
            "clients": [
                {"name": client.name, "members": client.members, **client.used}
                for client in sum_usage(reports)
            ],
            "started": [
                {"member": it.member, "time": round(now - 1000 * it.uptime_seconds)}
                for it in reports
                if it.uptime_seconds is not None
            ],
            "missing": missing,
        }

    async def _encode_own_report(self) -> bytes:
        port = self._port()
        report = await port.scheduler.queue_generator(port.top_clients.report())
        return json.dumps(report).encode()
