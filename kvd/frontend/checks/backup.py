"""Checks that the leader's continuous backup to ``backup-url`` is up to date."""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from typing import Final

from kvd.frontend.checks.findings import Finding, finding_factories_for_topic
from kvd.frontend.checks.observations import Observation

ok, warning, problem = finding_factories_for_topic("backup")
LAG_SECONDS_USUAL: Final = 10.0
LAG_SECONDS_MAX: Final = 60.0
_LAG: Final = "kvd_backup_lag_seconds"
_LAST_SUCCESS: Final = "kvd_backup_last_success_timestamp_seconds"


def check_backup(observations: Sequence[Observation]) -> Iterator[Finding]:
    """Check the continuous backup's lag, if any member has a ``backup-url``."""
    if all(observed.metric(_LAG) is None for observed in observations):
        return
    last = max(observed.metric(_LAST_SUCCESS) or 0 for observed in observations)
    success = "no upload has succeeded yet"
    if last:
        success = time.strftime("last upload at %Y-%m-%dT%H:%M:%SZ", time.gmtime(last))
    for observed in observations:
        name, lag = observed.member.display_name, observed.metric(_LAG)
        if lag is None:
            if observed.metric("etcd_server_is_learner") == 0:
                yield warning(
                    f"{name} has no backup-url, so backups stop while it is the leader",
                    "set the same backup-url on all members",
                )
        elif observed.state == "leader":
            seen = f"continuous backup is {lag:.0f} s behind; {success}"
            advice = f'look for "continuous backup failed" in the log of {name}'
            if lag > LAG_SECONDS_MAX:
                yield problem(seen, advice)
            else:
                yield warning(seen, advice) if lag > LAG_SECONDS_USUAL else ok(seen)
