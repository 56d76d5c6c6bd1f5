"""Follows the recovery runbook on three hosts, with v3 users and without v2."""

from __future__ import annotations

from tests.support.docs_runner import DocsRunner
from tests.support.pages import Line, steps

_LOSE_HOST = 'systemctl kill -s KILL kvd; systemctl stop kvd; rm -r "$data"'


def follow_runbook(
    one: DocsRunner, two: DocsRunner, three: DocsRunner, *, has_archive: bool = False
) -> None:
    """Create the installation guide's users, and then run every procedure."""
    locate, client, replace, join, healthy, alone, *rest = steps(
        "docs/operations/disaster-recovery.rst"
    )
    aside, use_archive, use_nightly, restore, take_over, add, *rest = rest
    put_back, salvage, _compare_copies, _use_old_data = rest

    def check_health() -> None:
        # Member lists are read locally. A linearizable read makes a member catch up.
        for host in ("kvd1", "kvd2", "kvd3"):
            one.type([Line(f"KVCTL_ENDPOINTS=https://{host}:2379 kvctl get /absent")])
        one.do(healthy)

    def rebuild() -> None:
        if has_archive:
            one.do(take_over)
        one.do(add)
        two.do(join)
        three.do(join)
        check_health()

    for host in (one, two, three):
        host.do(locate)
    one.do(client)
    one.follow(steps("docs/operations/installation.rst", "Creating users"))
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
    check_health()
    for host in (two, three):
        host.type([Line(_LOSE_HOST)])
    one.do(alone)
    rebuild()
    one.type([Line("kvctl put /app/limit 200", "OK\n")])
    for host in (one, two, three):
        host.do(aside)
    if has_archive:
        one.follow([use_archive, restore])
        one.type([Line("kvctl get /app/limit --print-value-only", "200\n")])
        one.do(aside)
    one.follow([use_nightly, restore])
    rebuild()
    three.type([Line("systemctl restart kvd")])
    one.type(
        [
            Line("kvctl get /app/limit --print-value-only", "100\n"),
            Line("ls /var/lib/kvd-backups | wc -l", "1\n"),
        ]
    )
    one.type([Line("systemctl stop kvd")])
    one.do(salvage)
