"""Checks that the continuous backup at ``backup-url`` can be restored."""

import time
from collections.abc import Iterator, Sequence
from typing import Final

from kvd.health.findings import Finding, finding_factories_for_topic
from kvd.health.observations import Observation

ok, warning, problem = finding_factories_for_topic("backup")
LAG_SECONDS_USUAL: Final = 10.0
LAG_SECONDS_MAX: Final = 60.0
_LAG: Final = "kvd_backup_lag_seconds"
_FAILING: Final = "kvd_backup_failing"
_NOT_OWNER: Final = "kvd_backup_not_owner"
_RETENTION_FAILING: Final = "kvd_backup_retention_failing"
_LAST_SUCCESS: Final = "kvd_backup_last_success_timestamp_seconds"


def check_backup(observations: Sequence[Observation]) -> Iterator[Finding]:
    """Check the continuous backup, if any member has a ``backup-url``."""
    if all(observed.metric(_LAG) is None for observed in observations):
        return
    for observed in observations:
        name, lag = observed.member.display_name, observed.metric(_LAG)
        if lag is None:
            if observed.metric("etcd_server_is_learner") == 0:
                yield warning(
                    f"{name} has no backup-url, so backups stop while it is the leader",
                    "set the same backup-url on all members",
                )
        elif observed.state == "leader":
            yield _check_leader(observed, lag)
            if observed.metric(_RETENTION_FAILING):
                yield warning(
                    f"{name} cannot delete expired backups, so the archive grows",
                    f'look for "cannot delete expired backups" in the log of {name}, '
                    "and allow deletions or set backup-retention to 0",
                )
        elif observed.metric(_FAILING):
            yield warning(f"{name} cannot use the backup archive", _advice(observed))


def _advice(observed: Observation) -> str:
    name = observed.member.display_name
    return f'look for "continuous backup failed" in the log of {name}'


def _check_leader(leader: Observation, lag: float) -> Finding:
    if leader.metric(_NOT_OWNER):
        return problem(
            "continuous backup is failing, because the archive belongs to another "
            "cluster or to another history of this one. It may have acknowledged "
            "writes that this cluster lacks",
            f"{_advice(leader)} before you hand the archive over "
            "(docs/operations/disk-snapshots.rst, Disk snapshots)",
        )
    last, is_failing = leader.metric(_LAST_SUCCESS), leader.metric(_FAILING)
    if last:
        until = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(last))
        seen = f"continuous backup is restorable up to {until}, {lag:.0f} s behind"
    else:
        seen = "continuous backup is not known to be restorable"
    if is_failing:
        seen += ", and is failing"
    if lag > LAG_SECONDS_MAX or (is_failing and not last):
        return problem(seen, _advice(leader))
    if lag > LAG_SECONDS_USUAL or is_failing or not last:
        return warning(seen, _advice(leader))
    return ok(seen)
