"""The errors that a client's requests raise."""

from __future__ import annotations

from collections.abc import Sequence
from typing import ClassVar

import attrs

from kvd.errors import KvdError


class ClientError(KvdError):
    """
    Base class of all errors that a client raises.

    .. versionadded:: 1.0
    """


@attrs.frozen
class Attempt:
    """
    One endpoint that was tried, and its failure.

    .. versionadded:: 1.0
    """

    endpoint: str
    problem: str

    def __str__(self) -> str:
        return f"{self.endpoint}: {self.problem}"


class _Tried(KvdError):
    """An error with the endpoints that were tried; no ClientError, for all of those are public."""

    def __init__(self, attempts: Sequence[Attempt]) -> None:
        super().__init__("; ".join(map(str, attempts)))
        self.attempts = tuple(attempts)


class NoResponse(_Tried, ClientError):
    """
    No endpoint answered; nothing was changed by it.

    :ivar attempts: every endpoint that was tried, in that order.

    .. versionadded:: 1.0
    """


class OutcomeUnknown(_Tried, ClientError):
    """
    A write was sent and its outcome is unknown: done, not done, or done later.

    It is not sent again: the program may read the key, and then decide.

    :ivar attempts: every endpoint that was tried; the last one may have taken it.

    .. versionadded:: 1.0
    """


class Unacknowledged(OutcomeUnknown):
    """
    The kind of :class:`OutcomeUnknown` against which waiting helps: no member answered.

    .. versionadded:: 1.0
    """


class BadResponse(OutcomeUnknown):
    """
    An answer that no v2 server gives, or a longer one than the client takes.

    .. versionadded:: 1.0
    """

    def __init__(self, endpoint: str, problem: str) -> None:
        super().__init__([Attempt(endpoint, problem)])


class Closed(ClientError):
    """
    The client or the watch was closed.

    .. versionadded:: 1.0
    """


class LimitExceeded(ClientError):
    """
    A limit of the client itself was reached; nothing was sent.

    .. versionadded:: 1.0
    """


class RequestRejected(ClientError):
    """
    The server refuses a request of the APIs beside the keys.

    :ivar status: HTTP status, such as 404 or 409.
    :ivar message: the server's words.
    :ivar code: gRPC status, such as 5 for "not found"; 0: the v2 API has none.

    .. versionadded:: 1.0
    """

    def __init__(self, status: int, message: str, code: int = 0) -> None:
        super().__init__(f"{status}: {message}")
        self.status = status
        self.message = message
        self.code = code


class KeysError(ClientError):
    """
    The server refuses a request about a key; each code that has a name has a class.

    :ivar code: etcd's error code.
    :ivar message: the server's words for the code.
    :ivar cause: subject of the error, often a path; may be empty.
    :ivar index: the etcd index when the request was judged; 0 if it was not understood.

    .. versionadded:: 1.0
    """

    CODE: ClassVar[int] = 0

    def __init__(self, code: int, message: str, cause: str, index: int) -> None:
        super().__init__(f"{code}: {message} ({cause}) [{index}]")
        self.code = code
        self.message = message
        self.cause = cause
        self.index = index


class KeyNotFound(KeysError):
    """
    The key does not exist.

    .. versionadded:: 1.0
    """

    CODE = 100


class CompareFailed(KeysError):
    """
    The key's value or index differs from the expected one; the cause shows both.

    .. versionadded:: 1.0
    """

    CODE = 101


class NotAFile(KeysError):
    """
    The key is a directory, but the request needs a key with a value.

    .. versionadded:: 1.0
    """

    CODE = 102


class NotADirectory(KeysError):
    """
    The key has a value, but the request needs a directory.

    .. versionadded:: 1.0
    """

    CODE = 104


class KeyExists(KeysError):
    """
    The key exists already.

    .. versionadded:: 1.0
    """

    CODE = 105


class RootReadOnly(KeysError):
    """
    The root directory can be neither written nor removed.

    .. versionadded:: 1.0
    """

    CODE = 107


class DirectoryNotEmpty(KeysError):
    """
    The directory is not empty; what is in it may be hidden.

    .. versionadded:: 1.0
    """

    CODE = 108


class Unauthorized(KeysError):
    """
    The user, or a client without one, lacks the permission.

    .. versionadded:: 1.0
    """

    CODE = 110


class InvalidField(KeysError):
    """
    The request has a field that the server does not understand.

    .. versionadded:: 1.0
    """

    CODE = 209


class InvalidForm(KeysError):
    """
    The server could not read the request, or it was too long.

    .. versionadded:: 1.0
    """

    CODE = 210


class TtlRequired(KeysError):
    """
    A refresh came without a time to live.

    .. versionadded:: 1.0
    """

    CODE = 212


class WatcherCleared(KeysError):
    """
    The server dropped the watch while it recovered.

    .. versionadded:: 1.0
    """

    CODE = 400


class EventIndexCleared(KeysError):
    """
    The server's event history no longer reaches back to the requested index.

    .. versionadded:: 1.0
    """

    CODE = 401


_BY_CODE = {each.CODE: each for each in KeysError.__subclasses__()}


def keys_error(code: int, message: str, cause: str, index: int) -> KeysError:
    """Make the error of a code: of its own class, if it has one."""
    return _BY_CODE.get(code, KeysError)(code, message, cause, index)
