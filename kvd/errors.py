"""Every error of kvd's own, by who is at fault, and the check that guards promises."""

from __future__ import annotations

from collections.abc import Sequence
from enum import Enum, IntEnum
from typing import Final, TypeAlias

Cause: TypeAlias = tuple[bytes | memoryview, ...]
"""The bytes of a cause that shows values, in parts: it copies none of them."""


class ErrorCode(IntEnum):
    """etcd's error codes of the keys API."""

    KEY_NOT_FOUND = 100
    COMPARE_FAILED = 101
    NOT_A_FILE = 102
    NOT_A_DIRECTORY = 104
    KEY_EXISTS = 105
    ROOT_READ_ONLY = 107
    DIRECTORY_NOT_EMPTY = 108
    PREV_VALUE_REQUIRED = 201
    TTL_NOT_A_NUMBER = 202
    INDEX_NOT_A_NUMBER = 203
    INVALID_FIELD = 209
    INVALID_FORM = 210
    REFRESH_VALUE = 211
    REFRESH_TTL_REQUIRED = 212
    RAFT_INTERNAL_ERROR = 300
    EVENT_INDEX_CLEARED = 401


class KvdError(Exception):
    """The base class of all exceptions that kvd defines."""


class RequestError(KvdError):
    """
    The client asked for something that cannot be done; the API renders it, and it is
    not logged.

    :ivar code: etcd's error code, for example 100.
    :ivar data: etcd's ``cause``, empty when it has none.
    :ivar index: etcd index at evaluation; 0 for errors found while parsing.
    """

    def __init__(self, code: int, cause: str | Cause = "", index: int = 0) -> None:
        super().__init__(code, cause, index)
        self.code = code
        self.data = cause
        self.index = index

    def __str__(self) -> str:
        return f"{self.code}: {self.cause} [{self.index}]"

    @property
    def cause(self) -> str:
        """The cause as text."""
        data = self.data
        if isinstance(data, tuple):
            return b"".join(data).decode("utf-8", "surrogateescape")
        return data

    @property
    def cause_size(self) -> int:
        """Size of the cause in bytes, or in characters if it is text."""
        data = self.data
        return sum(map(len, data)) if isinstance(data, tuple) else len(data)


class UnavailableReason(Enum):
    """The reason why a request could not be answered; the API words it as etcd does."""

    TIMED_OUT = "request timed out"
    LEADER_FAILURE = "request timed out, possibly due to previous leader failure"
    CONNECTION_LOST = "request timed out, possibly due to connection lost"
    STOPPED = "server stopped"
    NO_LEADER = "no leader"
    NO_SPACE = "free disk space is below disk-reserve-bytes"
    DISK_FULL = "the disk is full"
    TOO_MANY_REQUESTS = "too many requests"
    FEATURE_LEVEL = "some members are too old to support this request; upgrade them"


class Unavailable(KvdError):
    """
    The cluster cannot answer now: no leader, no quorum, stopping, no room.

    :ivar may_take_effect: true if the request may still be carried out later.
    """

    def __init__(self, reason: UnavailableReason, *, may_take_effect: bool) -> None:
        super().__init__(reason.value)
        self.reason = reason
        self.may_take_effect = may_take_effect


class ReconfigurationRejected(KvdError):
    """A membership change cannot be made now; the text says why. Nothing happened."""


class PeerError(KvdError):
    """Another member broke the protocol; its connection is dropped, nothing else."""


MISSING_DATA_ADVICE: Final = (
    ", but this member has no data. Check that data-dir is correct and mounted. If "
    "the data is lost, remove the member, add it again, and start it with "
    "initial-cluster-state: existing. Never start it from an older copy of its data "
    "(docs/clusters.rst, Replacing a lost disk)"
)
"""The advice to a member that ran before and finds its folder empty."""


class DataLost(KvdError):
    """
    This member took part in its cluster before, and its data of that time is not here.

    It has forgotten its votes and what it acknowledged, and must not begin.
    """


class StorageError(KvdError):
    """
    The disk failed or its data is corrupt. The member exits with status 1.

    :ivar path: the affected file, or an empty string if there is none.
    :ivar offset: the byte offset of the corruption, or -1 if there is none.
    """

    def __init__(self, problem: str, *, path: str = "", offset: int = -1) -> None:
        where = f"{path}" + (f" at offset {offset}" if offset >= 0 else "")
        super().__init__(f"{where}: {problem}" if where else problem)
        self.problem = problem
        self.path = path
        self.offset = offset


class CorruptionError(StorageError):
    """A file that the member cannot do without is gone, or is not what was written."""


class InsufficientDiskSpace(KvdError):
    """A snapshot does not fit on the disk: nothing is left of it, and all else goes on."""


class StateDiverged(KvdError):
    """This member's state is not that of the majority; it stops, exit status 1."""


class UpgradeRequired(KvdError):
    """
    The cluster uses what this release cannot apply; the member stops, exit status 1.

    Nothing of it was applied, and nothing is lost: a newer release goes on from there.

    :param needed: the cluster's feature level; ``known``: the highest of this release.
    """

    def __init__(self, *, needed: int, known: int) -> None:
        super().__init__(
            f"the cluster is at feature level {needed}, but this kvd release supports "
            f"only up to level {known}; install a newer kvd"
        )


class InvariantViolated(KvdError):
    """An internal safety check failed. The member exits with status 1."""


class EntriesLost(InvariantViolated):
    """
    Entries that this member acknowledged are not on its disk; it stops, exit status 1.

    Its folder is an older copy, or the disk forgot what it had reported as safe. It may
    have forgotten a vote as well, and must not be started on that folder again.
    """


class WatchersFailed(KvdError):
    """Watchers could not be told of changes, by a bug of ours, and have ended; the state is sound."""


class ConfigError(KvdError):
    """
    The configuration is invalid.

    :ivar problems: one message for each invalid option, with its name, its value and
        what was expected. The constructor also accepts a single string.
    :ivar unread: True if the value of a flag could not be parsed at all.
    :ivar may_pass: True if the problem may be temporary, such as a disk that is not
        mounted yet.
    """

    def __init__(
        self, problems: Sequence[str], *, unread: bool = False, may_pass: bool = False
    ) -> None:
        self.problems = (problems,) if isinstance(problems, str) else tuple(problems)
        super().__init__("\n".join(self.problems))
        self.unread = unread
        self.may_pass = may_pass


def invariant(condition: object, why: str) -> None:
    """Raise :class:`InvariantViolated` unless the condition holds; ``-O`` keeps it."""
    if not condition:
        raise InvariantViolated(why)
