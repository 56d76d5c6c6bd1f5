"""
The log entry that raises the v3 revision and the v2 index after a restore.

It also revokes the old cluster's tokens, and clears the alarms of its lost members.
See ``docs/design/revisions-after-restore.rst``. The body is big-endian::

    minimum:8 increment:8
"""

from __future__ import annotations

import struct
from collections.abc import Generator, Sequence
from typing import Final

from kvd.errors import ErrorCode, RequestError
from kvd.store.membership.machine import ClusterMachine
from kvd.store.mvcc.machine import V3
from kvd.store.state_machine import StateMachine, has_revisions

NAME: Final = "revision-bump"
"""
The name that a revision bump request carries in place of a state machine's name.

The applier handles such requests itself, because they affect several state machines.
"""

_BODY: Final = struct.Struct(">QQ")


def encode_bump(*, minimum: int, increment: int) -> bytes:
    """
    Encode the body of a revision bump entry.

    :param minimum: the highest revision or index that is known to have existed.
    :param increment: added to ``minimum``, or to a store's own revision if that is
        higher. With 0, the stores keep their revisions and their history.
    """
    return _BODY.pack(minimum, increment)


def apply_bump(
    body: bytes, time_ns: int, machines: Sequence[StateMachine], cluster: ClusterMachine
) -> Generator[None, None, object]:
    """Separate the state from the lost history, yielding after about 1 ms of work."""
    if len(body) != _BODY.size:
        return RequestError(ErrorCode.RAFT_INTERNAL_ERROR, "undecodable revision bump")
    minimum, increment = _BODY.unpack(body)
    cluster.archive_claims = ()  # The old history keeps its backup archive.
    for machine in machines:
        if isinstance(machine, V3):
            machine.accounts.revoke_all_credentials(time_ns)
            machine.keep_alarms_of({record.member_id for record in cluster.members()})
        if increment and has_revisions(machine):
            yield from machine.bump_revision(max(machine.revision, minimum) + increment)
    return None
