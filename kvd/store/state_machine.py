"""The interface that each state machine implements to have Raft entries applied."""

from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from enum import Enum
from typing import Final, NamedTuple, Protocol, TypeGuard, cast

import attrs

from kvd.base.value_class import ValueClass
from kvd.errors import StorageError

type RestoreSteps = Generator[None, None, Callable[[], None]]
"""
A generator that decodes a snapshot in steps of about 1 ms.

The steps do not change the state. The generator returns a function that installs the
new state in one short step.
"""


type ChecksumSteps = Generator[None, None, bytes]
"""
A generator that computes a state checksum in steps of about 1 ms.

The checksum covers the state at the time of the generator's creation, regardless of
what is applied between steps. It is the same on every member with that state.
"""


class IncrementalApply(ValueClass):
    """
    Returned by ``apply`` for a request too slow for one reactor iteration.

    The driver runs ``steps``, about 1 ms each, before it applies any other entry. The
    generator's return value is the request's result.
    """

    __slots__ = ("steps",)

    def __init__(self, steps: Generator[None, None, object]) -> None:
        self.steps: Final = steps


def run_to_completion[T](steps: Generator[object, None, T]) -> T:
    """Run a generator to its end without pausing, and return its result."""
    while True:
        try:
            next(steps)
        except StopIteration as done:
            return cast(T, done.value)


class RequiredSpace(Enum):
    """
    How much disk space must be free for a proposal to be accepted.

    ``kvd/replica/disk_reserve.py`` has the amounts, which fall in this order.
    """

    FULL = "full"
    """Proposals that add data need all of ``disk-reserve-bytes`` to be free on disk."""

    CLEANUP = "cleanup"
    """Proposals that free space or keep existing clients working."""

    RECOVERY = "recovery"
    """Proposals that help operators recover, and that clients cannot keep repeating."""

    NOTHING = "nothing"
    """
    Proposals that a member makes only once per restart or election are accepted
    regardless of the free disk space.
    """


class EmulatedV2Write(NamedTuple):
    """
    A write that etcd would make to its v2 store to record a member or auth change.

    kvd keeps that data elsewhere, but emulates the side effects that v2 clients can
    see. The write advances ``X-Etcd-Index``, takes one slot in the watch history, and
    is counted in the store statistics.

    :ivar key: the key in etcd's internal namespace, for example ``/0/version``.
    :ivar ok: False if the operation would fail in etcd. A failed operation, like a get,
        affects only the statistics.
    """

    action: str  # The v2 store operation: create, set, update, delete or get.
    key: str
    value: str
    ok: bool = True


@attrs.frozen
class SnapshotSection:
    """
    One state machine's part of a snapshot.

    :ivar version: the version of the state machine's encoding, 1..65535.
    :ivar chunks: lazily encoded chunks of at most 64 KiB, each taking about 1 ms. They
        show the state at the section's creation, regardless of later changes.
    """

    name: str
    version: int
    chunks: Iterator[bytes]


class ChunkReader:
    """
    Reads a byte stream that is split into chunks at arbitrary boundaries.

    :ivar data: the current buffer, which has been consumed up to offset ``at``.
    """

    def __init__(self, chunks: Iterable[bytes]) -> None:
        self._chunks = iter(chunks)
        self.data = b""
        self.at = 0

    def fill(self, size: int) -> None:
        """
        Buffer at least ``size`` unread bytes; raise StorageError if the stream ends.
        """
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
        """True if any unread bytes remain."""
        return self.at < len(self.data) or any(self._chunks)


class StateMachine(Protocol):
    """
    A deterministic, sans-IO state machine that applies one kind of request.

    ``apply`` *returns* errors as values, and may return an :class:`IncrementalApply`.
    An exception from ``apply`` is a bug and stops the member.

    :ivar required: True if every snapshot must have a section for this state machine.
        Otherwise a missing section is restored as version 0.
    :ivar since_feature_level: the feature level that introduced this state machine.
        Below that level, all members treat it as unknown.
    """

    name: str
    required: bool
    since_feature_level: int

    def apply(self, *, index: int, time_ns: int, body: bytes) -> object:
        """
        Apply a committed request, and return its result or error.

        :param time_ns: the proposer's clock, in nanoseconds since the epoch.
        """

    def required_space(self, body: bytes) -> RequiredSpace:
        """
        Return the free disk space below which a request is rejected.

        The result depends only on ``body``. An unknown or malformed request needs
        ``RequiredSpace.FULL``.
        """

    def emulate_v2_writes(self, writes: Sequence[EmulatedV2Write]) -> None:
        """
        Emulate the writes that etcd makes to its v2 store for member and auth data.

        The v2 state machine advances its index and statistics. The others do nothing.
        """

    def publish(self, is_paused: bool = False) -> bool:
        """
        Notify as many watchers as fit in one reactor iteration.

        :param is_paused: True to hold events back, if the state machine can later merge
            them into fewer notifications. A call with False follows shortly.
        :returns: True if more notifications are pending, other than those held back.
        """

    def due_requests(self, *, time_ns: int) -> Sequence[bytes]:
        """
        Return the requests that the leader should propose now, such as expirations.
        """

    def snapshot(self) -> SnapshotSection: ...

    def prepare_restore(self, *, version: int, chunks: Iterable[bytes]) -> RestoreSteps:
        """
        Decode a snapshot section that will replace the whole state.

        The chunk boundaries need not match those that ``snapshot`` produced.

        :raises StorageError: if the version is unknown or the data is corrupt.
        """


class V2WriteSource(Protocol):
    """
    A state machine whose changes etcd would record as writes to its v2 store.

    kvd emulates those writes, so that the v2 index advances as it does in etcd.
    """

    def take_v2_writes(self) -> Sequence[EmulatedV2Write]:
        """Return and clear the writes that the v2 store must emulate to match etcd."""


class V2WriteSourceBase:
    """
    The base class of the membership and v2 auth state machines.

    It collects the writes that etcd would make to its v2 store for their changes. These
    state machines have no watchers, and nothing in them expires.
    """

    def __init__(self) -> None:
        self._writes: list[EmulatedV2Write] = []

    def take_v2_writes(self) -> list[EmulatedV2Write]:
        """Return and clear the writes that the v2 store must emulate to match etcd."""
        writes, self._writes = self._writes, []
        return writes

    def emulate_v2_writes(self, writes: Sequence[EmulatedV2Write]) -> None:
        """
        Do nothing. Only the v2 store records member and auth changes as key writes.
        """

    def publish(self, is_paused: bool = False) -> bool:
        """Do nothing, because this state machine has no watchers."""
        del is_paused
        return False

    def due_requests(self, *, time_ns: int) -> Sequence[bytes]:
        """
        Return no expiry requests to propose, since nothing in this state has a TTL.
        """
        del time_ns
        return ()


class FeatureLevelAware(Protocol):
    """
    A state machine whose request or snapshot formats depend on the feature level.

    During a rolling upgrade, it must use only the formats of the cluster's level, even
    if the local release supports newer ones.
    """

    def required_feature_level(self, body: bytes) -> int:
        """Return the minimum feature level at which a request is accepted."""

    def set_feature_level(self, feature_level: int) -> None:
        """
        Record the cluster's feature level.

        Later snapshots must be readable by any release that supports that level.
        """


class Checksummable(Protocol):
    """
    A state machine that computes its own checksum for the corruption check.

    Hashing its snapshot would not work, because equal states can encode differently.
    """

    def compute_checksum(self) -> ChecksumSteps:
        """Capture the state in constant time; return a generator that checksums it."""


class StateMachineWithRevisions(Protocol):
    """
    A state machine that gives each change an increasing number: a revision or index.
    """

    @property
    def revision(self) -> int:
        """The number of the latest change: the v3 revision or the v2 index."""

    @property
    def encoded_size(self) -> int:
        """The approximate size in bytes of the stored data in a snapshot."""

    def bump_revision(self, revision: int) -> Generator[None]:
        """
        Jump to a higher revision, keeping the current keys and discarding all history.

        Watchers that still need an earlier revision are canceled.
        """


# The following functions replace isinstance checks against the protocols above, because
# mypyc cannot compile runtime-checkable protocols.


def is_v2_write_source(machine: object) -> TypeGuard[V2WriteSource]:
    return hasattr(machine, "take_v2_writes")


def is_feature_level_aware(machine: object) -> TypeGuard[FeatureLevelAware]:
    return hasattr(machine, "required_feature_level")


def is_checksummable(machine: object) -> TypeGuard[Checksummable]:
    return hasattr(machine, "compute_checksum")


def has_revisions(machine: object) -> TypeGuard[StateMachineWithRevisions]:
    return hasattr(machine, "bump_revision")
