"""
The commands that change a v2 store through the log, and their encoding.

Bytes of a command, numbers big-endian (``docs/design/request-format.rst``)::

    version:1 op:1 flags:1 prev_index:8 expiration:8 limit:4
    path_bytes:4 value_bytes:4 prev_value_bytes:4  path value prev_value

While authentication is on, the client's name stands before it (``docs/design/auth.rst``)::

    version:1 (= 2) slash:1 auth_index:8 user_bytes:4  user  command of version 1
"""

from __future__ import annotations

import struct
from enum import IntEnum
from typing import Final, NamedTuple

from kvd.base.value_class import ValueClass
from kvd.errors import ErrorCode, RequestError
from kvd.store.v2.text import LONG_BYTES, Value, as_bytes, text_bytes, value_at

_VERSION: Final = 1
_HEADER: Final = struct.Struct(">BBBQqIIII")
_AUTH_VERSION: Final = 2
_AUTH_HEADER: Final = struct.Struct(">BBQI")
_DIR, _REFRESH, _RECURSIVE, _EXPIRES, _PREV_VALUE = 1, 2, 4, 8, 16
_ALL_FLAGS: Final = 31


class Op(IntEnum):
    """The operations that change a store."""

    SET = 1
    CREATE = 2
    CREATE_IN_ORDER = 3  # POST: path is the directory
    UPDATE = 4
    COMPARE_AND_SWAP = 5
    DELETE = 6
    COMPARE_AND_DELETE = 7
    SYNC = 8  # expire what is due at ``expiration_ns``; path is empty
    # ``prev_index`` is the modified index, ``prev_value`` the created index in 8 bytes.
    IMPORT = 9


_OPS: Final = {int(op): op for op in Op}
_IMPORT: Final = int(Op.IMPORT)


class Principal(NamedTuple):
    """
    The authenticated client of a request, as the member that accepted it knew it.

    :ivar user: the name that its credentials proved; empty: a guest.
    :ivar index: the auth index at that time.
    """

    user: str = ""
    index: int = 0  # type: ignore[assignment]  # hides tuple.index, unused


class Command(ValueClass):
    """
    One request to the v2 store; fields that an operation does not use keep their
    defaults.

    :ivar path: absolute, clean, ``/`` for the root; surrogateescape as in NodeView.
    :ivar value: the new value, text or bytes; always bytes if decoded from the log.
    :ivar prev_value: the expected old value, text or bytes; None: not compared.
    :ivar prev_index: the expected modified index; 0: not compared.
    :ivar expiration_ns: time at which the node expires, None: never; computed by
        :func:`kvd.store.v2.expiry.expiration_from_ttl`.
    :ivar limit: maximum number of nodes that a SYNC expires; 0: all that are due.
    :ivar by: the authenticated client; None while authentication is off.
    :ivar slash: true if the client's path ended with a slash.
    """

    __slots__ = (
        "op",
        "path",
        "value",
        "dir",
        "expiration_ns",
        "refresh",
        "prev_value",
        "prev_index",
        "recursive",
        "limit",
        "by",
        "slash",
    )

    def __init__(
        self,
        op: Op,
        path: str,
        value: str | Value = b"",
        dir: bool = False,
        expiration_ns: int | None = None,
        refresh: bool = False,
        prev_value: str | Value | None = None,
        prev_index: int = 0,
        recursive: bool = False,
        limit: int = 0,
        by: Principal | None = None,
        slash: bool = False,
    ) -> None:
        self.op: Final = op
        self.path: Final = path
        self.value: Final = value
        self.dir: Final = dir
        self.expiration_ns: Final = expiration_ns
        self.refresh: Final = refresh
        self.prev_value: Final = prev_value
        self.prev_index: Final = prev_index
        self.recursive: Final = recursive
        self.limit: Final = limit
        self.by: Final = by
        self.slash: Final = slash

    @property
    def requested_path(self) -> str:
        """The path as the client sent it, for the check of permissions."""
        path = "" if self.path == "/" else self.path
        return f"{path}/" if self.slash else path


def encode_command(command: Command) -> bytes:
    """
    Encode a command.

    :raises RequestError: a number does not fit its field.
    """
    expires, prev, by = command.expiration_ns, command.prev_value, command.by
    path_bytes = text_bytes(command.path)
    value_bytes = as_bytes(command.value)
    prev_bytes = b"" if prev is None else as_bytes(prev)
    flags = (
        (_DIR if command.dir else 0)
        | (_REFRESH if command.refresh else 0)
        | (_RECURSIVE if command.recursive else 0)
        | (0 if expires is None else _EXPIRES)
        | (0 if prev is None else _PREV_VALUE)
    )
    try:
        header = _HEADER.pack(
            _VERSION,
            command.op,
            flags,
            command.prev_index,
            expires or 0,
            command.limit,
            len(path_bytes),
            len(value_bytes),
            len(prev_bytes),
        )
        parts = (header, path_bytes, value_bytes, prev_bytes)
        if by is None:
            return b"".join(parts)
        user = text_bytes(by.user)
        checked = _AUTH_HEADER.pack(_AUTH_VERSION, command.slash, by.index, len(user))
    except struct.error:
        raise RequestError(
            ErrorCode.RAFT_INTERNAL_ERROR,
            "a number in the v2 command is too large to encode",
        ) from None
    return b"".join((checked, user, *parts))


def is_import(body: bytes) -> bool:
    """Return True if an encoded command is an import, without decoding all of it."""
    at = 1
    if body.startswith(b"\2"):
        end = _AUTH_HEADER.size
        at += end + int.from_bytes(body[end - 4 : end], "big")
    return at < len(body) and body[at] == _IMPORT


def decode_command(body: bytes) -> Command:
    """
    Decode a command.

    :raises RequestError: these bytes are no command of a known version.
    """
    if body[:1] == b"\2":
        return _decode_authenticated(body)
    try:
        (
            version,
            number,
            flags,
            prev_index,
            expires,
            limit,
            path_size,
            value_size,
            prev_size,
        ) = _HEADER.unpack_from(body)
    except struct.error:
        raise _decode_error("it is truncated") from None
    op = _OPS.get(number)
    if version != _VERSION or op is None or flags > _ALL_FLAGS:
        raise _decode_error(
            f"its version {version}, operation {number} or flags {flags} are unknown"
        )
    path_end = _HEADER.size + path_size
    prev_at = path_end + value_size
    if prev_at + prev_size != len(body):
        raise _decode_error("its length is wrong")
    path = body[_HEADER.size : path_end].decode("utf-8", "surrogateescape")
    if op is not Op.SYNC and (
        path[:1] != "/" or "//" in path or (path[-1] == "/" and path != "/")
    ):
        raise _decode_error("its path is not normalized")
    value: Value
    if len(body) < LONG_BYTES:  # as most are
        value = body[path_end:prev_at]
    else:
        value = value_at(body, path_end, prev_at)
    prev_value = None
    if flags & _PREV_VALUE:
        prev_value = value_at(body, prev_at, len(body))
    return Command(
        op,
        path,
        value,
        flags & _DIR != 0,
        _expiration(op, expires) if flags & _EXPIRES else None,
        flags & _REFRESH != 0,
        prev_value,
        prev_index,
        flags & _RECURSIVE != 0,
        limit,
    )


def _decode_authenticated(body: bytes) -> Command:
    try:
        _, slash, index, size = _AUTH_HEADER.unpack_from(body)
    except struct.error:
        raise _decode_error("it is truncated") from None
    at = _AUTH_HEADER.size + size
    inner = body[at:]
    if slash > 1 or inner[:1] == b"\2":
        raise _decode_error("unknown version or trailing-slash flag")
    user = body[_AUTH_HEADER.size : at].decode("utf-8", "surrogateescape")
    return decode_command(inner)._replace(by=Principal(user, index), slash=slash == 1)


def _expiration(op: Op, instant: int) -> int | None:
    """A node cannot end at the instant 0: etcd takes that as permanent."""
    return instant if op is Op.SYNC else instant or None


def _decode_error(why: str) -> RequestError:
    return RequestError(
        ErrorCode.RAFT_INTERNAL_ERROR, f"cannot decode a v2 command: {why}"
    )
