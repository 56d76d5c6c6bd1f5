"""Follows the emergency runbook on three hosts, with v3 users and without v2."""

from __future__ import annotations

from tests.integration.docs_runner import DocsRunner
from tests.integration.pages import Line, steps

_LOSE_HOST = "systemctl kill -s KILL kvd; systemctl stop kvd; rm -r /var/lib/kvd/data"


def follow_runbook(one: DocsRunner, two: DocsRunner, three: DocsRunner) -> None:
    """Create the installation guide's users, and then run every procedure."""
    client, replace, join, healthy, save, alone, add, aside, restore, put_back = steps(
        "docs/emergencies.rst"
    )

    def rebuild() -> None:
        one.do(alone)
        one.do(add)
        two.do(join)
        three.do(join)
        one.do(healthy)

    one.do(client)
    one.follow(steps("docs/install.rst", "Creating users"))
    one.type(
        [
            Line("kvctl put /app/limit 100", "OK\n"),
            Line("kvctl del /app/limit", "1\n"),
        ]
    )
    one.do(put_back)
    three.type([Line(_LOSE_HOST)])
    one.do(replace)
    three.do(join)
    one.do(healthy)
    for host in (two, three):
        host.type([Line(_LOSE_HOST)])
    one.do(save)
    rebuild()
    one.type([Line("kvctl put /app/limit 200", "OK\n")])
    for host in (one, two, three):
        host.do(aside)
    one.do(restore)
    rebuild()
    three.type([Line("systemctl restart kvd")])
    one.type(
        [
            Line("kvctl get /app/limit --print-value-only", "100\n"),
            Line("ls /var/lib/kvd-backups | wc -l", "1\n"),
        ]
    )
