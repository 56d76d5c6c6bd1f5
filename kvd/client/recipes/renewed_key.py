"""A key whose owner keeps renewing its TTL, so it expires if the owner dies."""

from __future__ import annotations

import secrets
from collections.abc import Callable

import attrs

from kvd.client.errors import ClientError, CompareFailed
from kvd.client.recipes.keys import Tree, normalize_directory, v2_style_key_api
from kvd.client.recipes.register import (
    ABSENT,
    AmbiguousWrite,
    CompareAndSwapRegister,
    KeyState,
)
from kvd.client.renewal import KeyRenewal, TtlSettings
from kvd.client.v2.errors import KeyNotFound, NotAFile
from kvd.client.validation import checked


def random_unique_string() -> str:
    """Generate a random string that is unique across clients."""
    return secrets.token_hex(16)


class KeyLost(ClientError):
    """A key that the client kept alive has expired, was deleted, or cannot be found."""


@checked
@attrs.define(eq=False, repr=False)
class RecipeWithRenewedKeys:
    """
    The base class of recipes, such as locks, that keep renewing their keys' TTL.

    :param ttl: the TTL in seconds. Keys are renewed every third of it.
    :param margin_seconds: the allowance for clock skew. Defaults to a tenth of ``ttl``.
    :param unique: generates unique strings without spaces.
    :raises ValueError: ``ttl`` is too short for the margin.
    """

    _client: Tree = attrs.field(converter=v2_style_key_api)
    _path: str
    _ttl: int = attrs.field(default=30, kw_only=True)
    _margin_seconds: float | None = attrs.field(default=None, kw_only=True)
    _unique: Callable[[], str] = attrs.field(default=random_unique_string, kw_only=True)
    _ttl_settings: TtlSettings = attrs.field(init=False)

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self._path!r}>"

    def __attrs_post_init__(self) -> None:
        if not self._path:
            raise ValueError("path must not be empty")
        self._path = normalize_directory(self._client, self._path)
        self._ttl_settings = TtlSettings.from_ttl(self._ttl, self._margin_seconds)


@attrs.define(eq=False, repr=False)
class RenewedKey(KeyRenewal):
    """
    A key with a TTL that its owner keeps refreshing, until the key is lost or removed.

    Its value is unique, so the owner never refreshes or removes another client's key.
    Each refresh is conditional on the modified index of the previous one. Otherwise a
    delayed refresh could arrive after a newer one, and make the key expire too early.

    :param value: the key's unique value.
    :ivar tree: the client's v2-style key interface. With the v3 API, it also holds the
        key's lease.
    """

    _missing_reason = "the key expired or was deleted"

    tree: Tree = attrs.field(converter=v2_style_key_api)
    _value: str
    # The key's latest known modified index.
    _index: int = attrs.field(default=0, init=False)

    async def create(self, key: str, seen: KeyState = ABSENT) -> KeyState | None:
        """
        Write the key and start renewing it, unless it has changed since it was read.

        :param seen: the state in which the key was read. By default, it must not exist.
        :return: the new state, or None if another client changed the key first.
        :raises ClientError: see :meth:`CompareAndSwapRegister.compare_and_swap`.
        """
        self.key = key
        register = CompareAndSwapRegister(self.tree, key)
        try:
            made = await register.compare_and_swap(
                seen, self._value, ttl=self._ttl_settings.ttl
            )
        except AmbiguousWrite:
            return None
        if made is not None:
            self.start_renewing(key, made.index, register.unapplied_until_seconds)
        return made

    def start_renewing(self, key: str, index: int, start_seconds: float) -> None:
        """
        Start refreshing a key that has just been created.

        :param index: the key's modified index.
        :param start_seconds: the clock time at which the creation request was sent.
        """
        self.key, self._index = key, index
        self.start(start_seconds)

    async def _renew(self) -> bool:
        """Refresh the key. Return False if it is gone or belongs to another client."""
        tree = self.tree.for_renewal(self._ttl_settings.ttl)
        try:
            while True:
                try:
                    made = await tree.refresh(
                        self.key,
                        self._ttl_settings.ttl,
                        prev_value=self._value,
                        prev_index=self._index,
                    )
                except CompareFailed:
                    # The refresh failed its index comparison. Either another client
                    # owns the key, or an earlier refresh changed the index and its
                    # response was lost.
                    found = (await tree.get(self.key, quorum=True)).node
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
