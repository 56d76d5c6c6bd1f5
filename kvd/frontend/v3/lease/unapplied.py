"""Lease requests that are in the leader's Raft log but have not been applied yet."""

from collections import deque
from typing import Final

from kvd.replica.node.node import Node
from kvd.store.mvcc.machine import V3
from kvd.store.protobuf import messages as pb

# The protobuf tags that start a Raft entry for a lease grant, revocation or checkpoint.
_LEASE_REQUEST_TAGS: Final = b"".join(
    pb.field_tag(pb.Request, kind)
    for kind in ("lease_grant", "lease_revoke", "lease_checkpoint")
)


class _LeaseChange:
    """
    An unapplied grant, revocation or checkpoint of one lease.

    :ivar checkpoint: the remaining TTL in seconds that the entry records (0 clears the
        checkpoint), or None if the entry is a grant or a revocation.
    """

    __slots__ = ("checkpoint", "index", "request")

    def __init__(self, index: int, request: pb.Request, checkpoint: int | None) -> None:
        self.index: Final = index
        self.request: Final = request
        self.checkpoint: Final = checkpoint


class UnappliedLeases:
    """
    Scans the leader's unapplied log entries for the leases that they affect.

    The leader can renew and expire all other leases without waiting for the state
    machine to catch up. An instance is valid for one term as leader, during which the
    log only grows.
    """

    def __init__(self, node: Node, machine: V3) -> None:
        self._node = node
        self._machine = machine
        self._scanned_index = 0
        # The unapplied changes of each lease ID, in log order.
        self._changes: dict[int, deque[_LeaseChange]] = {}
        # The lease ID of each unapplied change, in log order
        self._order: deque[int] = deque()

    def __len__(self) -> int:
        return len(self._order)

    def __contains__(self, lease_id: int) -> bool:
        return lease_id in self._changes

    def sync_with_log(self) -> None:
        """Forget the entries that were applied, and scan those that were appended."""
        node, order = self._node, self._order
        applied_index = node.applied_index
        while order and self._changes[order[0]][0].index <= applied_index:
            lease_id = order.popleft()
            changes = self._changes[lease_id]
            changes.popleft()
            if not changes:
                del self._changes[lease_id]
        for index, body in node.unapplied_requests(
            "v3", _LEASE_REQUEST_TAGS, after=self._scanned_index
        ):
            self._scan_log_entry(index, body)
        self._scanned_index = node.last_index

    def _scan_log_entry(self, index: int, body: bytes) -> None:
        try:
            request = pb.Request.FromString(body)
        except pb.DecodeError:
            return  # Ignore a malformed entry, which the state machine rejects too.
        if request.HasField("lease_grant"):
            self._add_lease_change(
                request.lease_grant.ID, _LeaseChange(index, request, None)
            )
        elif request.HasField("lease_revoke"):
            self._add_lease_change(
                request.lease_revoke.ID, _LeaseChange(index, request, None)
            )
        for checkpoint in request.lease_checkpoint.checkpoints[:]:
            self._add_lease_change(
                checkpoint.ID, _LeaseChange(index, request, checkpoint.remaining_TTL)
            )

    def _add_lease_change(self, lease_id: int, change: _LeaseChange) -> None:
        self._changes.setdefault(lease_id, deque()).append(change)
        self._order.append(lease_id)

    def has_grant_or_revoke(self, lease_id: int, index: int) -> bool:
        """
        True if an entry up to ``index`` grants or revokes the lease.

        Only applying such an entry shows whether it succeeds.
        """
        for change in self._changes.get(lease_id, ()):
            if change.checkpoint is None:
                return change.index <= index
        return False

    def is_being_revoked(self, lease_id: int) -> bool:
        """
        True if the log holds a revocation of the lease that is expected to succeed.

        Unauthorized revocations do not count, or a stream of them would keep another
        user's lease from expiring.
        """
        for change in self._changes.get(lease_id, ()):
            request = change.request
            if request.HasField("lease_revoke") and (
                self._machine.check_entry_permission(request, request.lease_revoke)
                is None
            ):
                return True
        return False

    def latest_checkpoint(self, lease_id: int) -> tuple[int, int]:
        """
        Find the newest checkpoint of a lease, whether applied or not.

        :returns: its remaining TTL in seconds (0 if there is none or it was cleared),
            and the index of its entry (0 if that was applied).
        """
        changes = self._changes.get(lease_id)
        if changes is not None:
            for change in reversed(changes):
                if change.checkpoint is not None:
                    return change.checkpoint, change.index
        lease = self._machine.lessor.leases.get(lease_id)
        return (0 if lease is None else lease.remaining), 0
