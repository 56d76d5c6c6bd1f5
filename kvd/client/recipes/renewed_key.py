"""
A key with a time to live that its owner renews, so that it goes when the owner does.
"""

from __future__ import annotations

import secrets
from collections.abc import Callable

import attrs

from kvd.client.errors import ClientError, CompareFailed, KeyNotFound, NotAFile
from kvd.client.recipes.keys import Tree, normalize_directory, tree_of
from kvd.client.recipes.register import ABSENT, AmbiguousWrite, KeyState, Register
from kvd.client.renewal import KeyRenewal, TtlSettings


def unique_text() -> str:
    """Make a random text that no other client makes."""
    return secrets.token_hex(16)


class KeyLost(ClientError):
    """The key no longer exists, or it is unknown whether it does."""


@attrs.define(eq=False, repr=False)
class RenewedDirectory:
    """
    The base of recipes that have a directory of their own, with renewed keys in it.

    :param ttl: seconds; a third of it passes between two refreshes.
    :param margin_seconds: None: a tenth of ``ttl``.
    :param unique: makes unique texts without spaces.
    :raises ValueError: times that leave nothing to hold.
    """

    _client: Tree = attrs.field(converter=tree_of)
    _path: str
    _ttl: int = attrs.field(default=30, kw_only=True)
    _margin_seconds: float | None = attrs.field(default=None, kw_only=True)
    _unique: Callable[[], str] = attrs.field(default=unique_text, kw_only=True)
    _times: TtlSettings = attrs.field(init=False)

    def __attrs_post_init__(self) -> None:
        self._path = normalize_directory(self._client, self._path)
        self._times = TtlSettings.from_ttl(self._ttl, self._margin_seconds)


@attrs.define(eq=False, repr=False)
class RenewedKey(KeyRenewal):
    """
    A key that is refreshed from its creation until it is lost or withdrawn.

    Its value is unique, so that keys of other clients are never refreshed or removed.
    Each refresh names the one before it: a delayed one that arrived after a later one
    would end the key's time too early.

    :param value: value of the key.
    :ivar tree: keys through which it is created, with its lease if there are such.
    """

    _missing_reason = "the key expired or was deleted"

    tree: Tree = attrs.field(converter=tree_of)
    _value: str
    # Index of the key's last change that is known.
    _index: int = attrs.field(default=0, init=False)

    async def create(self, key: str, seen: KeyState = ABSENT) -> KeyState | None:
        """
        Create the key, or replace what was seen; None: another client was faster.

        :raises ClientError: as :meth:`Register.change`.
        """
        self.key = key
        register = Register(self.tree, key)
        try:
            made = await register.change(seen, self._value, ttl=self._times.ttl)
        except AmbiguousWrite:
            return None
        if made is not None:
            self.start_renewing(key, made.index, register.requested_delay_seconds)
        return made

    def start_renewing(self, key: str, index: int, start_seconds: float) -> None:
        """
        Start refreshing the key, which was created.

        :param index: its modified index.
        :param start_seconds: clock time at which its creation was asked for.
        """
        self.key, self._index = key, index
        self.start(start_seconds)

    async def _renew(self) -> bool:
        """Refresh the key; False: it is gone, or what is there is not ours."""
        try:
            while True:
                try:
                    made = await self.tree.refresh(
                        self.key,
                        self._times.ttl,
                        prev_value=self._value,
                        prev_index=self._index,
                    )
                except CompareFailed:
                    # The key is another client's, or a refresh whose answer was lost changed it.
                    found = (await self.tree.get(self.key, quorum=True)).node
                    if found.value != self._value:
                        return False
                    self._index = found.modified_index
                else:
                    self._index = made.node.modified_index
                    return True
        except (KeyNotFound, NotAFile):
            return False

    async def _remove(self) -> None:
        if self.key:
            await self.tree.compare_and_delete(self.key, prev_value=self._value)
