"""The values that state machines hand to the applier; under every machine."""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from typing import Final, NamedTuple, Protocol, TypeAlias, TypeGuard, TypeVar, cast

import attrs

from kvd.base.value_class import ValueClass
from kvd.errors import StorageError

T = TypeVar("T")

RestoreSteps: TypeAlias = Generator[None, None, Callable[[], None]]
"""
A restore on its way: each step costs a bounded slice of time, about 1 ms.

Nothing of the state changes meanwhile; what it returns at its end puts the new state in
the place of the old one, in one short step.
"""


ChecksumSteps: TypeAlias = Generator[None, None, bytes]
"""
The checksum of a state on its way: each step costs about 1 ms.

It is that of the state at the moment when it was begun, no matter what is applied
between two steps, and the same on every member with that state.
"""


class IncrementalApply(ValueClass):
    """
    A request that takes longer than a turn may: what ``apply`` returns instead of a result.

    The driver takes its steps, about 1 ms each, before it applies anything else; what they
    return at their end is the result.
    """

    __slots__ = ("steps",)

    def __init__(self, steps: Generator[None, None, object]) -> None:
        self.steps: Final = steps


def run_to_completion(steps: Generator[None, None, T]) -> T:
    """Take all steps of something that is short, or for callers with no other work."""
    while True:
        try:
            next(steps)
        except StopIteration as done:
            return cast(T, done.value)


@attrs.frozen
class MissedChanges:
    """
    Changes that a snapshot has skipped, for parts that are told of each change.

    :ivar machine: name of the state machine.
    :ivar first: index or revision of the first missing change; ``last``: that of the last.
    """

    machine: str
    first: int
    last: int


class InternalWrite(NamedTuple):
    """
    A write of the cluster's own bookkeeping.

    It costs the v2 store one index and one place in its history, as in etcd: ``key`` is in
    etcd's own name space, for example ``/0/version``. A get costs nothing but is counted.

    :ivar ok: false if etcd's store refuses it, which costs no index but is counted.
    """

    action: str  # create, set, update, delete; get
    key: str
    value: str
    ok: bool = True


@attrs.frozen
class Section:
    """
    One machine's part of a snapshot.

    :ivar version: version of the machine's own encoding, 1..65535.
    :ivar chunks: made lazily, each call costs a bounded slice of time (about 1 ms, at
        most 64 KiB), and shows the state at the moment when the section was made, no
        matter what is applied between two calls.
    """

    name: str
    version: int
    chunks: Iterator[bytes]


class ChunkReader:
    """
    Reads bytes out of chunks with arbitrary borders.

    :ivar data: the bytes at hand, which are read up to ``at``.
    """

    def __init__(self, chunks: Iterable[bytes]) -> None:
        self._chunks = iter(chunks)
        self.data = b""
        self.at = 0

    def fill(self, size: int) -> None:
        """Have ``size`` bytes at ``at``; joins what is left with what is needed."""
        parts = [self.data[self.at :]]
        have = len(parts[0])
        while have < size:
            chunk = next(self._chunks, None)
            if chunk is None:
                raise StorageError("the snapshot is truncated")
            parts.append(chunk)
            have += len(chunk)
        self.data = b"".join(parts)
        self.at = 0

    def take(self, size: int) -> bytes:
        if self.at + size > len(self.data):
            self.fill(size)
        at = self.at
        self.at = at + size
        return self.data[at : at + size]

    def has_remaining(self) -> bool:
        """True if there are bytes left."""
        return self.at < len(self.data) or any(self._chunks)


class StateMachine(Protocol):
    """
    The meaning of one kind of request; deterministic and pure.

    It *returns* a refusal, or :class:`IncrementalApply`; an exception out of ``apply`` is our bug and
    stops the member.

    :ivar required: true if every snapshot has a section of the machine. A machine of a later
        release is restored with version 0 from a snapshot without its section.
    :ivar since_feature_level: the cluster's feature level from which on there is this
        machine; below it, members apply as if none of them knew it.
    """

    name: str
    required: bool
    since_feature_level: int

    def apply(self, *, index: int, time_ns: int, body: bytes) -> object:
        """
        :param time_ns: the proposer's clock when it was proposed, ns since the epoch.
        """

    def internal_writes(self, writes: Sequence[InternalWrite]) -> None:
        """Account for another machine's bookkeeping; most machines ignore it."""

    def publish(self) -> bool:
        """
        Tell watchers what has happened, as many of them as one turn has time for.

        :returns: whether more watchers wait for the next call.
        """

    def due(self, *, time_ns: int) -> Sequence[bytes]:
        """Bodies that the leader should propose to this machine now (expiry)."""

    def snapshot(self) -> Section: ...

    def prepare_restore(self, *, version: int, chunks: Iterable[bytes]) -> RestoreSteps:
        """
        Read what is to replace all state. Chunk borders are arbitrary, not those of
        ``snapshot``.

        :raises StorageError: unknown version or undecodable content.
        """


class InternalWriter(Protocol):
    """A machine whose bookkeeping etcd keeps in its v2 store."""

    def take_writes(self) -> Sequence[InternalWrite]:
        """Take the writes since the last call, which the v2 store has to account for."""


class InternalWriterMachine:
    """
    The part that state machines have in common whose bookkeeping etcd keeps in its v2
    store: no client watches them, and nothing of theirs expires.
    """

    def __init__(self) -> None:
        self._writes: list[InternalWrite] = []

    def take_writes(self) -> list[InternalWrite]:
        """
        Take the writes since the last call, which the v2 store has to account for.
        """
        writes, self._writes = self._writes, []
        return writes

    def internal_writes(self, writes: Sequence[InternalWrite]) -> None:
        """Do nothing: the writes of other machines do not concern this one."""

    def publish(self) -> bool:
        """Do nothing: there are no watchers."""
        return False

    def due(self, *, time_ns: int) -> Sequence[bytes]:
        """Return no requests: nothing expires."""
        del time_ns
        return ()


class FeatureLevelAware(Protocol):
    """
    A machine whose requests or section have got new forms since its first feature level.

    It depends on the cluster's level alone which of them it takes and writes.
    """

    def needs_feature_level(self, body: bytes) -> int:
        """Find the feature level below which requests like this one are refused."""

    def set_feature_level(self, feature_level: int) -> None:
        """Note the cluster's new level: all members of that level must read our snapshots."""


class Checksummable(Protocol):
    """A machine whose snapshots differ between members that have the same state."""

    def compute_checksum(self) -> ChecksumSteps:
        """Begin a checksum of the present state, in a time that does not depend on it."""


class RevisionedMachine(Protocol):
    """A state machine that numbers its changes for watchers and fencing tokens."""

    @property
    def revision(self) -> int:
        """The number of the latest change: the v3 revision or the v2 index."""

    def bump_revision(self, revision: int) -> Generator[None, None, None]:
        """
        Continue at a higher revision with the same keys, and discard all history.

        Watchers that wait for an earlier revision are canceled.
        """


# Protocols that can be checked at run time do not compile.


def is_internal_writer(machine: object) -> TypeGuard[InternalWriter]:
    return hasattr(machine, "take_writes")


def is_feature_level_aware(machine: object) -> TypeGuard[FeatureLevelAware]:
    return hasattr(machine, "needs_feature_level")


def is_checksummable(machine: object) -> TypeGuard[Checksummable]:
    return hasattr(machine, "compute_checksum")


def is_revisioned(machine: object) -> TypeGuard[RevisionedMachine]:
    return hasattr(machine, "bump_revision")
