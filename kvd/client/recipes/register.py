"""A key that changes only if its last value was seen."""

from __future__ import annotations

import math
from typing import Final

import attrs

from kvd.client.errors import (
    BadResponse,
    ClientError,
    CompareFailed,
    KeyExists,
    KeyNotFound,
    NoResponse,
    OutcomeUnknown,
)
from kvd.client.recipes.keys import Tree, read_linearizable
from kvd.client.values import Node, Response


class AmbiguousWrite(OutcomeUnknown):
    """
    Another client has changed the key, which hides the outcome of a write.

    The write may or may not have been applied, but it cannot be applied later.

    .. versionadded:: 1.0
    """


@attrs.frozen
class KeyState:
    """
    The value and index of the key when it was read.

    :ivar value: None: there was none.
    :ivar index: its modified index, 0 if there was none: it is never the same again.
    :ivar created_index: 0 if there was none.
    :ivar etcd_index: the store's, so what happens afterwards can be watched.
    """

    value: str | None
    index: int
    created_index: int
    etcd_index: int = 0

    @classmethod
    def from_node(cls, node: Node, etcd_index: int = 0) -> KeyState:
        """Take them out of a node that was read, or written."""
        value = node.value or ""
        return cls(value, node.modified_index, node.created_index, etcd_index)


ABSENT: Final = KeyState(None, 0, 0)
"""The assumption before the first read: there is no key."""


@attrs.define(eq=False, repr=False)
class Register:
    """
    A key that changes only if its last value was seen. Each change writes a unique
    value, so that a change whose answer was lost can be recognized; and it is compared
    with an index that the key has only once, so that it can be sent again and is made
    at most once all the same. The first one, which has nothing to compare with, is only
    safe if no client removes the key.

    :ivar requested_delay_seconds: clock time until which the latest change was certainly not made.
    """

    _client: Tree
    _key: str
    requested_delay_seconds: float = attrs.field(default=0.0, init=False)

    async def read(self, until_seconds: float = math.inf) -> KeyState:
        """
        Read the key, no older than the newest change that any client was told of.

        :param until_seconds: time on the client's clock until which it is tried again.
        :raises NoResponse: no member answered until then.
        """
        try:
            found = await read_linearizable(
                self._client, self._key, until_seconds=until_seconds
            )
            return KeyState.from_node(found.node, found.etcd_index)
        except KeyNotFound as absent:
            return attrs.evolve(ABSENT, etcd_index=absent.index)

    async def change(
        self,
        seen: KeyState,
        value: str,
        *,
        ttl: int | None = None,
        until_seconds: float = math.inf,
    ) -> KeyState | None:
        """
        Change the value if the key still is as it was seen; None: it is not.

        :param value: a unique one.
        :raises AmbiguousWrite: it may have been made; it will not be made any more.
        :raises NoResponse: no member answered until then; it was not made.
        :raises OutcomeUnknown: no member answered until then, or what would show it was refused;
            it may have been made, or be made.
        """
        unknown_outcome: OutcomeUnknown | None = None

        async def send() -> Response:
            if unknown_outcome is None:
                self.requested_delay_seconds = self._client.clock.seconds()
            return await self._write_once(seen, value, ttl)

        while True:
            try:
                response = await self._client.retries.until_response(
                    send,
                    retry_if=lambda problem: isinstance(problem, NoResponse),
                    deadline_seconds=until_seconds,
                )
                return KeyState.from_node(response.node, response.etcd_index)
            except (CompareFailed, KeyExists, KeyNotFound):
                if unknown_outcome is None:
                    return None
            except BadResponse:
                raise
            except OutcomeUnknown as problem:
                unknown_outcome = problem
            except ClientError as problem:
                # This attempt changed nothing, but an earlier one may have.
                raise (unknown_outcome or problem) from problem.__cause__
            read_seconds = self._client.clock.seconds()
            try:
                now = await self.read(until_seconds)
            except ClientError as problem:
                raise unknown_outcome from problem
            if now.index != seen.index:
                if now.value == value:
                    return now
                raise AmbiguousWrite(unknown_outcome.attempts)
            if self._client.clock.seconds() >= until_seconds:
                raise unknown_outcome
            self.requested_delay_seconds = read_seconds
            await self._client.retries.wait(unknown_outcome)

    async def _write_once(
        self, seen: KeyState, value: str, ttl: int | None
    ) -> Response:
        if seen.value is None:
            return await self._client.create(self._key, value, ttl=ttl)
        return await self._client.compare_and_swap(
            self._key, value, prev_index=seen.index, ttl=ttl
        )
