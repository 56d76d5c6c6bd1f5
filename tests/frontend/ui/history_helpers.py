"""Test helper: v2 and v3 stores that feed a change history, with a fake clock."""

from __future__ import annotations

from twisted.internet.task import Clock

from kvd.frontend.ui.change_history import ChangeHistory
from kvd.store.mvcc import machine as v3_machine
from kvd.store.mvcc import messages as pb
from kvd.store.mvcc.machine import V3
from kvd.store.state_machine import IncrementalApply, run_to_completion
from kvd.store.v2.commands import Command, Op, encode_command
from kvd.store.v2.machine import V2

SECOND = 10**9
NOW_MS = 1_700_000_000_000


class Stores:
    """The v2 and v3 state machines. Each write advances the log time by 1 ms."""

    def __init__(self, bytes_max: int = 1 << 20) -> None:
        self.clock = Clock()
        self.memory = ChangeHistory(clock=self.clock, bytes_max=bytes_max)
        self.v2, self.v3 = V2(), V3()
        self.time_ms = NOW_MS
        self.index = 0
        self.attach()

    def attach(self) -> None:
        self.v2.observe_changes(self.memory.feed.append)
        self.v3.observe_changes(self.memory.feed.append)

    def _apply(self, machine, body: bytes) -> object:
        self.index += 1
        self.time_ms += 1
        value = machine.apply(
            index=self.index, time_ns=self.time_ms * 1_000_000, body=body
        )
        if isinstance(value, IncrementalApply):
            return v3_machine.run_to_completion(value.steps)
        return value

    def apply_v2(self, op: Op, path: str, **fields: object) -> object:
        return self._apply(self.v2, encode_command(Command(op, path, **fields)))

    def set(self, path: str, value: str | bytes = "", **fields: object) -> object:
        return self.apply_v2(Op.SET, path, value=value, **fields)

    def delete(self, path: str, **fields: object) -> object:
        return self.apply_v2(Op.DELETE, path, **fields)

    def put(self, key: bytes, value: bytes = b"") -> object:
        return self.apply_v3(put=pb.PutRequest(key=key, value=value))

    def apply_v3(self, **request: object) -> object:
        return self._apply(self.v3, pb.Request(**request).SerializeToString())

    def restore_from(self, other: Stores) -> None:
        """Restore another instance's snapshot, as a lagging follower would."""
        for into, of in ((self.v2, other.v2), (self.v3, other.v3)):
            section = of.snapshot()
            run_to_completion(
                into.prepare_restore(version=section.version, chunks=section.chunks)
            )()
