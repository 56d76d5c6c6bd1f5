"""
The log entry that raises the v3 revision and the v2 index after a restore.

See ``docs/design/revision-bump.rst``. The body is big-endian::

    minimum:8 increment:8
"""

from __future__ import annotations

import struct
from collections.abc import Generator, Sequence
from typing import Final

from kvd.errors import ErrorCode, RequestError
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

    :param minimum: the new revision of a store whose revision is below this value.
    :param increment: the amount added to the revision of any other store; at least 1.
    """
    return _BODY.pack(minimum, increment)


def apply_bump(
    body: bytes, machines: Sequence[StateMachine]
) -> Generator[None, None, object]:
    """Raise the v3 revision and the v2 index, yielding after about 1 ms of work."""
    if len(body) != _BODY.size:
        return RequestError(ErrorCode.RAFT_INTERNAL_ERROR, "undecodable revision bump")
    minimum, increment = _BODY.unpack(body)
    for machine in machines:
        if has_revisions(machine):
            current = machine.revision
            yield from machine.bump_revision(
                minimum if current < minimum else current + increment
            )
    return None
