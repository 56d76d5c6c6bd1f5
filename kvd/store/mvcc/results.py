"""The results of applied v3 requests, before they are encoded as responses."""

from typing import Final

from kvd.base.value_class import ValueClass
from kvd.store.mvcc.change_log import ChangeMap
from kvd.store.protobuf.messages import RangeRequest


class ApplyResult(ValueClass):
    """
    The result of a successfully applied v3 request.

    :ivar revision: the store's revision after the request, for the response header.
    :ivar value: the payload, whose type depends on the kind of request.
    """

    __slots__ = ("revision", "value")

    def __init__(self, revision: int, value: object = None) -> None:
        self.revision: Final = revision
        self.value: Final = value


class WriteResult(ValueClass):
    """
    The result of a request that has no result class of its own.

    :ivar has_changes: True if the request created a revision.
    :ivar response: the encoded response without its header, for the default handler.
    """

    __slots__ = ("has_changes", "response")

    def __init__(self, has_changes: bool, response: bytes = b"") -> None:
        self.has_changes: Final = has_changes
        self.response: Final = response


class DeleteResult(ValueClass):
    """
    The result of a range deletion.

    :ivar records: the deleted records in key order, if the request set ``prev_kv``.
    """

    __slots__ = ("count", "records")

    def __init__(self, count: int, records: list[bytes]) -> None:
        self.count: Final = count
        self.records: Final = records


class ReadView(ValueClass):
    """
    The state that a range request reads: a revision, plus any uncommitted changes.

    A range request inside a transaction sees the writes that precede it in the
    transaction, but not those that follow it. It is evaluated after the commit, and
    only on the member that responds to the client.

    :ivar changes: all changes of the enclosing transaction, if there is one.
    :ivar seen: the number of those changes that precede the range request.
    """

    __slots__ = ("revision", "changes", "seen")

    def __init__(
        self, revision: int, changes: ChangeMap | None = None, seen: int = 0
    ) -> None:
        self.revision: Final = revision
        self.changes: Final = changes
        self.seen: Final = seen


class PendingRange(ValueClass):
    """A transaction's range request, to be evaluated after the transaction commits."""

    __slots__ = ("request", "view")

    def __init__(self, request: RangeRequest, view: ReadView) -> None:
        self.request: Final = request
        self.view: Final = view


class PutResult(ValueClass):
    """
    The result of a put.

    :ivar previous: the key's previous record, if it had one and ``prev_kv`` was set.
    """

    __slots__ = ("previous",)

    def __init__(self, previous: bytes | None) -> None:
        self.previous: Final = previous


class TxnResult(ValueClass):
    """
    The result of a transaction.

    :ivar succeeded: True if all comparisons held.
    :ivar results: the results of the executed operations, in order.
    :ivar unchanged: the number of operations that ran before the first one that
        modified a key.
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


type OperationResult = PutResult | DeleteResult | PendingRange | TxnResult
