"""The results of applied requests, before they are made into responses."""

from __future__ import annotations

from typing import Final, TypeAlias

from kvd.base.value_class import ValueClass
from kvd.store.mvcc.change_log import ChangeMap
from kvd.store.mvcc.messages import RangeRequest


class ApplyResult(ValueClass):
    """
    The result of a request that was carried out.

    :ivar revision: the store's revision after the request, for the response's header.
    :ivar value: the answer, whose type depends on the kind of request.
    """

    __slots__ = ("revision", "value")

    def __init__(self, revision: int, value: object = None) -> None:
        self.revision: Final = revision
        self.value: Final = value


class DeleteResult(ValueClass):
    """
    Keys that a request deleted.

    :ivar records: last records of the keys, in the order of these, if the request asks for
        them.
    """

    __slots__ = ("count", "records")

    def __init__(self, count: int, records: list[bytes]) -> None:
        self.count: Final = count
        self.records: Final = records


class ReadView(ValueClass):
    """
    The state of the keys after a revision, and after some changes of the next one.

    A range amid a transaction sees what was done before it, and nothing later. It is
    evaluated when all is applied, and only where a client waits for it.

    :ivar changes: changes of the next revision, by key; the state has the first ``seen``.
    """

    __slots__ = ("revision", "changes", "seen")

    def __init__(
        self, revision: int, changes: ChangeMap | None = None, seen: int = 0
    ) -> None:
        self.revision: Final = revision
        self.changes: Final = changes
        self.seen: Final = seen


class PendingRange(ValueClass):
    """A range of a transaction, with the state that it is to be evaluated on."""

    __slots__ = ("request", "view")

    def __init__(self, request: RangeRequest, view: ReadView) -> None:
        self.request: Final = request
        self.view: Final = view


class PutResult(ValueClass):
    """
    A key that was put.

    :ivar previous: the key's record before, if the request asks for it and there was one.
    """

    __slots__ = ("previous",)

    def __init__(self, previous: bytes | None) -> None:
        self.previous: Final = previous


class TxnResult(ValueClass):
    """
    The result of a transaction.

    :ivar succeeded: true if all comparisons were.
    :ivar results: results of the operations that ran, in their order.
    :ivar unchanged: number of results that come before the first change.
    """

    __slots__ = ("succeeded", "results", "unchanged")

    def __init__(
        self, succeeded: bool, results: list[OperationResult], unchanged: int
    ) -> None:
        self.succeeded: Final = succeeded
        self.results: Final = results
        self.unchanged: Final = unchanged

    @property
    def has_changes(self) -> bool:
        """True if the transaction created a revision."""
        return self.unchanged < len(self.results)


OperationResult: TypeAlias = PutResult | DeleteResult | PendingRange | TxnResult
