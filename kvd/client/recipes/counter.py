"""A counter that many clients add to."""

from __future__ import annotations

from collections.abc import Callable

import attrs
from twisted.internet.defer import Deferred

from kvd.client.errors import ClientError
from kvd.client.recipes.keys import Tree, tree_of
from kvd.client.recipes.register import AmbiguousWrite, Register
from kvd.client.recipes.renewed_key import unique_text
from kvd.deprecation import renamed


class NotANumber(ClientError):
    """
    The counter's key holds something else than a counter.

    .. versionadded:: 1.0
    """


@renamed(patience_seconds="retry_seconds", remembered_max="history_max")
@attrs.define(eq=False, repr=False)
class Counter:
    """
    A counter: one key, whose value is the number and the last client that added to it.

    Guarantees:

    * An addition that fires was made once, and what it fires with is the number just
      after it. So no two additions fire with the same number, unless clients subtract.
    * One that fails with :class:`NoResponse` was not made, and will not be. One that
      fails with :class:`OutcomeUnknown` was made once, or was not, or will be once: to be
      sure, give each operation a name, and repeat it with the same one. It fails so if
      no member answers for ``retry_seconds``, or if more than ``history_max``
      others were made while its answer was lost; never because of a lost answer alone.
    * The same operation repeated, by any client, is not made a second time as long as
      not more than ``history_max`` others were made since.

    That holds as long as no client removes the key, or writes to it in another way
    during an addition. If the key has a plain number, the counter begins there.

    :param key: a key of the counter's own.
    :param history_max: additions whose names the key's value keeps, each in some
        33 bytes.
    :param retry_seconds: time for which an addition, or a look, is tried.
    :param unique: makes unique texts without spaces.
    :raises ValueError: fewer than one to be remembered.

    .. versionadded:: 1.0
    """

    _client: Tree = attrs.field(converter=tree_of)
    _key: str
    _history_max: int = attrs.field(default=32, kw_only=True)
    _retry_seconds: float = attrs.field(default=10.0, kw_only=True)
    _unique: Callable[[], str] = attrs.field(default=unique_text, kw_only=True)
    _register: Register = attrs.field(init=False)

    def __attrs_post_init__(self) -> None:
        if self._history_max < 1:
            raise ValueError("history_max must be at least 1")
        self._register = Register(self._client, self._key)

    def value(self) -> Deferred[int]:
        """
        Read the number, no older than the newest addition that any client was told of.

        :raises NoResponse: no member answers.
        :raises NotANumber: there is something else.
        """
        return Deferred.fromCoroutine(self._value())

    def add(self, amount: int = 1, *, operation: str | None = None) -> Deferred[int]:
        """
        Add to the counter; one that does not exist yet is 0.

        :param amount: may be negative.
        :param operation: a name that this addition has, and no other one, without a
            space: of an order, for instance. If it is remembered, nothing is added, and
            the number is what it is now.
        :raises NoResponse: nothing was added.
        :raises OutcomeUnknown: it may have been added.
        :raises NotANumber: there is something else; nothing was added.
        :raises ValueError: an operation that cannot be written down.
        """
        if operation is not None and (
            not operation or operation.split() != [operation]
        ):
            raise ValueError(
                "the operation name must not be empty or contain whitespace"
            )
        return Deferred.fromCoroutine(self._add(amount, operation or self._unique()))

    async def _value(self) -> int:
        until = self._client.clock.seconds() + self._retry_seconds
        return _Count.read((await self._register.read(until)).value).number

    async def _add(self, amount: int, operation: str) -> int:
        until = self._client.clock.seconds() + self._retry_seconds
        while True:
            seen = await self._register.read(until)
            before = _Count.read(seen.value)
            if operation in before.operations:
                return before.number
            after = before.added(amount, operation, self._history_max)
            try:
                made = await self._register.change(
                    seen, after.text, until_seconds=until
                )
            except AmbiguousWrite as doubt:
                try:
                    now = _Count.read((await self._register.read(until)).value)
                except ClientError as problem:
                    raise doubt from problem
                if operation in now.operations:
                    return after.number
                if not now.remembers_all_since(before):
                    raise
            else:
                if made is not None:
                    return after.number


@attrs.frozen
class _Count:
    """
    The parsed value of the counter's key: ``number serial operation operation ...``.

    :ivar serial: number of additions that were made.
    :ivar operations: the names of the latest, the newest last.
    """

    number: int = 0
    serial: int = 0
    operations: tuple[str, ...] = ()

    @classmethod
    def read(cls, value: str | None) -> _Count:
        if value is None:
            return cls()
        number, *rest = value.split() or [""]
        try:
            serial = int(rest[0]) if rest else 0
            return cls(int(number), serial, tuple(rest[1:]))
        except ValueError:
            raise NotANumber("the value of the counter's key is not a number") from None

    @property
    def text(self) -> str:
        return " ".join((str(self.number), str(self.serial), *self.operations))

    def added(self, amount: int, operation: str, history_max: int) -> _Count:
        kept = (*self.operations, operation)[-history_max:]
        return _Count(self.number + amount, self.serial + 1, kept)

    def remembers_all_since(self, before: _Count) -> bool:
        return 0 <= self.serial - before.serial <= len(self.operations)
