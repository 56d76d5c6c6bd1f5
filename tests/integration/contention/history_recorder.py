"""Reads the cluster's keys and history, against which the workers' logs are checked."""

from collections.abc import Sequence

import attrs

from kvd.client import NoResponse
from kvd.client.sync import Client
from kvd.client.v3 import prefix
from tests.integration.contention.worker import END_SECONDS
from tests.support.polling import until
from tests.support.servers import Server


@attrs.frozen
class HistoryEvent:
    """One change to a key."""

    revision: int
    key: str
    value: str
    create_revision: int
    removed: bool


def read_history(servers: Sequence[Server], directory: str) -> list[HistoryEvent]:
    """Return all changes under a directory. Nothing may have been compacted."""
    events = []
    with Client([server.url for server in servers]) as client:
        end = client.put(f"{directory}/that-is-all", "")
        watch = client.watch(prefix(f"{directory}/"), after=0, relist=False)
        while (changes := watch.next(END_SECONDS)).revision < end:
            events += [
                HistoryEvent(
                    changes.revision,
                    event.kv.name,
                    event.kv.text,
                    event.kv.create_revision,
                    event.removed,
                )
                for event in changes
            ]
    return events


def read_values(servers: Sequence[Server], start: str) -> dict[str, str]:
    """Return the values under a prefix by the rest of their keys, despite failures."""

    def read() -> list[dict[str, str]]:
        try:
            listing = client.range(prefix(start))
        except NoResponse:
            return []
        return [{kv.name.removeprefix(start): kv.text for kv in listing}]

    with Client([server.url for server in servers]) as client:
        return until(read, f"{start} cannot be read")[0]
