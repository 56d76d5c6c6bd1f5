"""
A key that is updated by compare-and-swap, with safe retries after a lost response.
"""

from __future__ import annotations

import math
from typing import Final

import attrs

from kvd.client.errors import (
    BadResponse,
    ClientError,
    CompareFailed,
    NoResponse,
    OutcomeUnknown,
)
from kvd.client.recipes.keys import Tree, read_linearizable
from kvd.client.v2.errors import KeyExists, KeyNotFound
from kvd.client.v2.values import Node, Response


class AmbiguousWrite(OutcomeUnknown):
    """
    A write got no response, and another client has overwritten the key since.

    It is therefore impossible to tell whether the write was applied. If it was not, it
    never will be.

    .. versionadded:: 1.0
    """


@attrs.frozen
class KeyState:
    """
    The value and indexes of a key at the time it was read.

    :ivar value: the value, or None if the key did not exist.
    :ivar index: the modified index, which never repeats, or 0 if the key did not exist.
    :ivar created_index: the created index, or 0 if the key did not exist.
    :ivar etcd_index: the store's index, after which a watch can start.
    """

    value: str | None
    index: int
    created_index: int
    etcd_index: int = 0

    @classmethod
    def from_node(cls, node: Node, etcd_index: int = 0) -> KeyState:
        """Build the state from a node that was read or written."""
        value = node.value or ""
        return cls(value, node.modified_index, node.created_index, etcd_index)


ABSENT: Final = KeyState(None, 0, 0)
"""The state of a key that does not exist."""


@attrs.define(eq=False, repr=False)
class CompareAndSwapRegister:
    """
    A key that is updated only by compare-and-swap.

    Each write has a unique value, so the client can recognize it after a lost response.
    Each write also compares the modified index, which never repeats, so a resent write
    is applied at most once. The write that creates the key has no index to compare, and
    is safe only if no client deletes the key.

    :ivar unapplied_until_seconds: the latest clock time at which the most recent write
        is known not to have been applied yet.
    """

    _client: Tree
    _key: str
    unapplied_until_seconds: float = attrs.field(default=0.0, init=False)

    def __attrs_post_init__(self) -> None:
        if not self._key or (self._client.lease_name and self._key.endswith("/")):
            raise ValueError("key must not be empty or end with a slash")

    async def read(self, until_seconds: float = math.inf) -> KeyState:
        """
        Read the key with a linearizable read, retrying until a member responds.

        :param until_seconds: the deadline for retries, on the client's clock.
        :raises NoResponse: no member responded before the deadline.
        """
        try:
            found = await read_linearizable(
                self._client, self._key, until_seconds=until_seconds
            )
            return KeyState.from_node(found.node, found.etcd_index)
        except KeyNotFound as absent:
            return attrs.evolve(ABSENT, etcd_index=absent.index)

    async def compare_and_swap(
        self,
        seen: KeyState,
        value: str,
        *,
        ttl: int | None = None,
        until_seconds: float = math.inf,
    ) -> KeyState | None:
        """
        Write a value if the key has not changed since the read that returned ``seen``.

        :param value: the new value, which must be unique.
        :returns: the key's new state, or None if another client changed it first.
        :raises AmbiguousWrite: the write may have been applied, but cannot be applied
            later.
        :raises NoResponse: no member responded before the deadline. The write was not
            applied.
        :raises OutcomeUnknown: the deadline passed, or the read that would reveal the
            outcome was rejected. The write may have been applied, or may be applied
            later.
        """
        unknown_outcome: OutcomeUnknown | None = None

        async def attempt_write() -> Response:
            if unknown_outcome is None:
                self.unapplied_until_seconds = self._client.clock.seconds()
            return await self._send_conditional_write(seen, value, ttl)

        while True:
            try:
                response = await self._client.retries.until_response(
                    attempt_write,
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
                # This attempt failed without effect. If an earlier attempt got no
                # response, the write may still have been applied, so raise that
                # attempt's OutcomeUnknown instead.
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
            self.unapplied_until_seconds = read_seconds
            await self._client.retries.wait(unknown_outcome)

    async def _send_conditional_write(
        self, seen: KeyState, value: str, ttl: int | None
    ) -> Response:
        if seen.value is None:
            return await self._client.create(self._key, value, ttl=ttl)
        return await self._client.compare_and_swap(
            self._key, value, prev_index=seen.index, ttl=ttl
        )
