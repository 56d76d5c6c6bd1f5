"""Follows the recovery runbook on three hosts, with v3 users and without v2."""

from tests.support.docs_runner import DocsRunner
from tests.support.pages import Commands, Line, named_block

RUNBOOK = "docs/operations/disaster-recovery.rst"
RESTORE = "docs/operations/restore.rst"
_ARCHIVE = "$(sed -n 's/^backup-url: *//p' /etc/kvd/kvd.yml)"
_NIGHTLY = "$(ls -d /var/lib/kvd-backups/*Z | tail -n 1)"
_LOSE_HOST = 'systemctl kill -s KILL kvd; systemctl stop kvd; rm -r "$data"'
_EXISTING = (
    "sed -i '/^initial-cluster-state:/d' /etc/kvd/kvd.yml; "
    "echo 'initial-cluster-state: existing' >> /etc/kvd/kvd.yml"
)


def follow_restore(host: DocsRunner, *names: str, setup: str = "Debian") -> None:
    """Run blocks of the restore guide, without the lines for another setup."""
    for name in names:
        block = named_block(RESTORE, name)
        assert isinstance(block, Commands)
        host.type(
            [
                line
                for line in block.lines
                if line.command.partition("  # ")[2] in {"", setup}
            ]
        )


def restore_from(host: DocsRunner, source: str, setup: str = "Debian") -> None:
    """Restore and start a member whose data has been moved aside."""
    host.type([Line(f"backup={source}")])
    follow_restore(host, "restore", "start", setup=setup)


def restore_nightly_backup(host: DocsRunner) -> None:
    """Replace the data of a running single member with its last nightly backup."""
    host.do(named_block(RUNBOOK, "locate"))
    follow_restore(host, "stop", "move-aside")
    restore_from(host, _NIGHTLY)


def rebuild(
    one: DocsRunner, *others: DocsRunner, has_archive: bool, setup: str = "Debian"
) -> None:
    """Add the other hosts to the cluster of the first one."""
    if has_archive:
        follow_restore(one, "take-over")
    follow_restore(one, "add")
    for host in (one, *others):
        host.type([Line(_EXISTING)])
    for host in others:
        follow_restore(host, "join", setup=setup)
    wait_until_healthy(one)


def wait_until_healthy(operator: DocsRunner) -> None:
    """Wait until ``kvctl status`` shows three healthy voters."""
    is_healthy = "kvctl status 2>&1 | grep -q 'ok: 3 of 3 voting members'"
    operator.type([Line(f"until {is_healthy}; do sleep 1; done")])


def follow_runbook(
    one: DocsRunner, two: DocsRunner, three: DocsRunner, *, has_archive: bool = False
) -> None:
    """Create the installation guide's users, and then run every procedure."""
    hosts = (one, two, three)
    for host in hosts:
        host.do(named_block(RUNBOOK, "locate"))
    one.do(named_block(RUNBOOK, "client"))
    for name in ("accounts", "create-users"):
        one.do(named_block("docs/tutorials/secure-cluster.rst", name))
    one.type([Line("kvctl put /app/limit 100", "OK\n")])

    three.type([Line(_LOSE_HOST)])
    one.do(named_block(RUNBOOK, "replace"))
    three.do(named_block(RUNBOOK, "join"))
    wait_until_healthy(one)

    for host in (two, three):
        host.type([Line(_LOSE_HOST)])
    one.do(named_block(RUNBOOK, "force"))
    rebuild(*hosts, has_archive=has_archive)

    one.type([Line("kvctl put /app/limit 200", "OK\n")])
    for host in hosts:
        follow_restore(host, "stop", "move-aside")
    if has_archive:
        restore_from(one, _ARCHIVE)
        one.type([Line("kvctl get /app/limit --print-value-only", "200\n")])
        follow_restore(one, "stop", "move-aside")
    restore_from(one, _NIGHTLY)
    rebuild(*hosts, has_archive=has_archive)
    three.type([Line("systemctl restart kvd")])
    one.type(
        [
            Line("kvctl get /app/limit --print-value-only", "100\n"),
            Line("ls /var/lib/kvd-backups | wc -l", "1\n"),
        ]
    )

    one.type([Line("systemctl stop kvd")])
    one.do(named_block("docs/operations/repair.rst", "salvage"))
