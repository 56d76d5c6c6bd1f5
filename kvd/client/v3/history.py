"""The past changes of keys, with their times and users."""

from collections.abc import Awaitable, Callable, Iterator
from datetime import UTC, datetime, timedelta
from functools import partial
from http import HTTPStatus
from typing import Final, Literal

import attrs

from kvd.client.errors import RequestRejected
from kvd.client.v3.gateway import Message
from kvd.client.v3.messages import Keyspace, KeyValue
from kvd.net.change_pages import ChangePages

_EPOCH: Final = datetime.fromtimestamp(0, UTC)
_MILLISECOND: Final = timedelta(milliseconds=1)
_CAUSES: Final[dict[str, Literal["write", "revocation", "expiry"]]] = {
    "WRITE": "write",
    "REVOCATION": "revocation",
    "EXPIRY": "expiry",
}


@attrs.frozen
class PastChange:
    """
    A change to one key, and who made it.

    :ivar kv: the key after the change. For a deletion, only ``key`` and
        ``mod_revision`` are set.
    :ivar removed: True if the key was deleted, directly or with its lease.
    :ivar previous: the key before the change, if that was requested. None if the key
        did not exist or that revision was compacted.
    :ivar time: when the change was proposed. None if that was not recorded, and then
        ``user`` and ``cause`` are None too.
    :ivar user: who made it. Empty without authentication, and for an expiry.
    :ivar cause: a ``write``, or the ``revocation`` or ``expiry`` of the key's lease.
    """

    kv: KeyValue
    removed: bool
    previous: KeyValue | None
    time: datetime | None
    user: str | None
    cause: Literal["write", "revocation", "expiry"] | None

    @property
    def revision(self) -> int:
        """The revision of the change."""
        return self.kv.mod_revision


@attrs.frozen
class History:
    """
    A listing of changes. Iteration, indexing and ``len()`` apply to ``changes``.

    :ivar changes: the changes, newest first.
    :ivar more: True if the limit may have cut off older changes.
    :ivar compacted: the revision of a compaction that may hide older changes, or 0 if
        none does.
    :ivar widened: True if the members' clocks disagree about ``since``, so that older
        changes may be listed too.
    """

    changes: tuple[PastChange, ...]
    more: bool
    compacted: int
    widened: bool = False

    def __iter__(self) -> Iterator[PastChange]:
        return iter(self.changes)

    def __len__(self) -> int:
        return len(self.changes)

    def __getitem__(self, position: int) -> PastChange:
        return self.changes[position]


type _Parse = Callable[[Message], list[PastChange]]


def encode_time(name: str, time: datetime | None) -> int:
    """
    Convert a bound of a listing to milliseconds since 1970, or None to 0.

    :raises ValueError: the time has no zone.
    """
    if time is None:
        return 0
    if time.utcoffset() is None:
        raise ValueError(f"{name} needs a time zone, as in datetime.now(UTC)")
    return max(1, (time - _EPOCH) // _MILLISECOND)


async def read_history(
    send: Callable[[Message, _Parse], Awaitable[list[PastChange]]],
    keyspace: Keyspace,
    pages: ChangePages,
) -> History:
    """
    Read all pages of a listing.

    :param send: sends the request for one page, and parses the response.
    """
    changes: list[PastChange] = []
    parse = partial(_parse_page, keyspace, pages)
    try:
        while pages.request is not None:
            changes += await send(pages.request, parse)
    except RequestRejected as problem:
        if problem.status != HTTPStatus.NOT_FOUND:
            raise
        raise RequestRejected(
            problem.status,
            "this server cannot list changes; it is etcd or an older kvd, or "
            "enable-grpc-gateway is not set",
            problem.code,
        ) from None
    compacted = pages.compact_revision if pages.is_compacted else 0
    return History(
        tuple(changes), bool(pages.next_revision), compacted, pages.is_widened
    )


def _parse_page(
    keyspace: Keyspace, pages: ChangePages, page: Message
) -> list[PastChange]:
    return [_parse_change(keyspace, change) for change in pages.receive(page)]


def _parse_change(keyspace: Keyspace, change: Message) -> PastChange:
    tombstone = {"key": change["key"], "mod_revision": change["revision"]}
    previous = change.get("prev_kv")
    has_stamp = "time_ms" in change
    return PastChange(
        keyspace.parse_key_value(change.get("kv", tombstone)),
        removed="kv" not in change,
        previous=keyspace.parse_key_value(previous) if previous else None,
        time=_EPOCH + int(change["time_ms"]) * _MILLISECOND if has_stamp else None,
        user=change.get("user", "") if has_stamp else None,
        cause=_CAUSES[change.get("cause", "WRITE")] if has_stamp else None,
    )
