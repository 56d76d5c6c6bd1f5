"""
Remembers the keys that a client has given up, until their removal is confirmed.

A removal can time out, and a member that restarts gives each lease its full TTL again.
The client's next attempt must not take such a key for that of another client.
"""

from collections.abc import Iterable
from contextlib import suppress
from typing import Final

import attrs

from kvd.client.core.renewal import Renewal
from kvd.client.errors import ClientError

KEYS_MAX: Final = 1024


@attrs.define(eq=False, repr=False)
class AbandonedKeys:
    """The latest ``KEYS_MAX`` keys of one client that may still have to be removed."""

    # The path of each key's recipe, and the key's lease.
    _keys: dict[Renewal, tuple[str, int]] = attrs.field(factory=dict, init=False)

    def add(self, key: Renewal, path: str, lease_id: int) -> None:
        """Remember a key whose removal starts."""
        self._keys.setdefault(key, (path, lease_id))
        if len(self._keys) > KEYS_MAX:
            del self._keys[next(iter(self._keys))]

    def discard(self, key: Renewal) -> None:
        """Forget a key that is gone, or that this client can never remove."""
        self._keys.pop(key, None)

    def at(self, path: str) -> dict[int, Renewal]:
        """
        Return a recipe's abandoned keys by their lease.

        Call this before the request whose response may contain them. A removal can
        complete while that response is in flight.
        """
        return {lease: key for key, (it, lease) in self._keys.items() if it == path}


async def finish_removing(keys: Iterable[Renewal]) -> None:
    """Wait for the removal of abandoned keys, and resume it if it was given up."""
    for key in keys:
        # If the cluster is unreachable, the caller's next request reports that.
        with suppress(ClientError):
            await key.remove()
