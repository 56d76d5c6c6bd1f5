"""The cluster's NOSPACE and CORRUPT alarms, and the requests that they block."""

from collections.abc import Iterator
from typing import Final

from kvd.store.mvcc import rpc_errors
from kvd.store.mvcc.results import (
    ApplyResult,
)
from kvd.store.mvcc.rpc_errors import Rejection
from kvd.store.mvcc.txn_costs import iter_txn_puts
from kvd.store.protobuf.messages import (
    ENTRY_TRAITS,
    AlarmRequest,
    Request,
)

NO_SPACE: Final = 1
CORRUPT: Final = 2

ALARMS_MAX: Final = 1000
"""
Maximum number of active alarms, since clients can raise them for any member ID.

All members must agree on this limit, so changing it needs a new feature level.
"""


class Alarms:
    """
    The active alarms. Iteration yields sorted (member ID, alarm type) pairs.

    :ivar active: the same pairs in the order of activation, which snapshots preserve.
    """

    def __init__(self) -> None:
        self.active: dict[tuple[int, int], None] = {}

    def __iter__(self) -> Iterator[tuple[int, int]]:
        return iter(sorted(self.active))

    def __len__(self) -> int:
        return len(self.active)

    def apply(self, alarm: AlarmRequest, revision: int) -> ApplyResult | Rejection:
        """Raise or clear an alarm. The result's value lists the affected alarms."""
        key = alarm.memberID, alarm.alarm
        changed: list[tuple[int, int]] = []
        if alarm.action == alarm.ACTIVATE and alarm.alarm:
            if len(self.active) >= ALARMS_MAX and key not in self.active:
                return rpc_errors.TOO_MANY_REQUESTS
            self.active[key] = None
            changed = [key]
        elif alarm.action == alarm.DEACTIVATE and key in self.active:
            del self.active[key]
            changed = [key]
        return ApplyResult(revision, changed)

    def keep_only(self, member_ids: set[int]) -> None:
        """Clear the alarms of all members but the given ones."""
        self.active = {
            (member_id, kind): None
            for member_id, kind in self.active
            if member_id in member_ids
        }

    def check(self, kind: str, request: Request) -> Rejection | None:
        """Return the error for a request that an active alarm blocks, or None."""
        traits = ENTRY_TRAITS[kind]
        if not (traits.changes_store or traits.uses_quota):
            return None
        kinds = {alarm for _, alarm in self.active}
        if CORRUPT in kinds:
            return rpc_errors.CORRUPT
        if (
            NO_SPACE in kinds
            and traits.uses_quota
            and (kind != "txn" or any(iter_txn_puts(request.txn)))
        ):
            return rpc_errors.NO_SPACE
        return None
