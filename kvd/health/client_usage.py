"""Sums what each client uses over the members, for ``kvctl top`` and the web UI."""

import json
from collections.abc import Iterable, Mapping
from typing import Final

import attrs

RESOURCES: Final = (
    "cpu",
    "memory_bytes",
    "requests_per_second",
    "watchers",
    "written_bytes",
    "connections",
    "throttled",
    "shed",
)
"""The numeric fields of a client in ``/debug/clients``."""
# The client to which a member charges work that nobody has requested.
_DISPLAY_NAMES: Final = {"member": "(background work)"}


@attrs.frozen
class ClientUsage:
    """
    What one client uses.

    :ivar members: the names of the members that have reported it.
    :ivar used: the sum over those members, for each of :data:`RESOURCES`.
    """

    name: str
    members: tuple[str, ...]
    used: Mapping[str, float]


@attrs.frozen
class UsageReport:
    """
    One member's heaviest clients.

    :ivar uptime_seconds: the period that ``written_bytes`` covers, or None if unknown.
    """

    member: str
    clients: tuple[ClientUsage, ...]
    uptime_seconds: float | None


def parse_usage_report(body: bytes, member: str) -> UsageReport:
    """
    Parse a member's ``/debug/clients`` document.

    :raises ValueError: the document is malformed.
    """
    try:
        document = json.loads(body)
        clients = tuple(
            ClientUsage(
                _DISPLAY_NAMES.get(row["name"], str(row["name"])),
                (member,),
                {resource: float(row[resource]) for resource in RESOURCES},
            )
            for row in document["clients"]
        )
        uptime = document.get("uptime_seconds")
        return UsageReport(member, clients, None if uptime is None else float(uptime))
    except (LookupError, TypeError, OverflowError, RecursionError) as error:
        raise ValueError(f"malformed list of clients: {error!r}") from None


def sum_usage(reports: Iterable[UsageReport]) -> list[ClientUsage]:
    """Return one total for each client, because a client may use any member."""
    parts: dict[str, list[ClientUsage]] = {}
    for report in reports:
        for client in report.clients:
            parts.setdefault(client.name, []).append(client)
    return [
        ClientUsage(
            name,
            tuple(sorted(member for part in found for member in part.members)),
            {key: sum(part.used[key] for part in found) for key in RESOURCES},
        )
        for name, found in parts.items()
    ]
