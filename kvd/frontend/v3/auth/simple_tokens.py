"""
Simple authentication tokens, which are issued through Raft and stored by every member.
"""

from collections import OrderedDict
from hashlib import sha256
from math import inf
from typing import Final, cast

import attrs

from kvd.frontend.v3.calls import Caller
from kvd.frontend.v3.context import ServiceContext
from kvd.frontend.v3.coroutine_calls import propose
from kvd.store.membership.feature_level import HASHED_TOKENS
from kvd.store.mvcc.accounts import V3Identity
from kvd.store.protobuf.messages import IssueTokenRequest

TOKENS_MAX: Final = 100_000
"""
Maximum number of tokens. The least recently used are evicted, and their clients must
authenticate again.
"""

# How many times per token TTL this member sends a Raft ReadIndex request, to confirm
# that it is not lagging behind the leader.
_FRESHNESS_CHECKS_PER_TTL: Final = 3
_LETTERS: Final = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ"
_SECRET_LETTERS: Final = 16
_HASHED: Final = "sha256:"


def _hash_secret(token: str) -> str:
    """Replace the secret in ``SECRET`` or ``SECRET.INDEX`` with its hash."""
    secret, dot, index = token.partition(".")
    return f"{_HASHED}{sha256(secret.encode(errors='replace')).hexdigest()}{dot}{index}"


@attrs.define(eq=False, slots=False)
class SimpleTokens:
    """
    Stores the recently issued simple tokens.

    Each member tracks a token's idle time independently. A token is invalid if it was
    issued before its user's password changed, or before authentication was last
    disabled.

    A member may apply a token's entry late, after a restart, a pause or a network
    partition. The token's age then comes from wall clocks, but is capped by the time
    since this member was last known to be up to date. A wrong clock therefore cannot
    expire a token on a member that is up to date.
    """

    _context: ServiceContext

    def __attrs_post_init__(self) -> None:
        self._ttl_seconds = self._context.config.auth_token_ttl
        # Each hashed token with its user and the time of its last use; the least
        # recently used first.
        self._tokens: OrderedDict[str, tuple[V3Identity, float]] = OrderedDict()
        # When the last ReadIndex request was sent, and when the last successful one was
        # sent. All entries committed before the latter have been applied.
        self._requested_at = self._current_at = -inf
        self._context.store.token_issued = self._store_token

    async def issue(self, principal: V3Identity) -> str:
        """
        Create a random token for a user, and replicate its hash through the Raft log.

        The log is copied to backups, so it must not contain anything that logs in.
        """
        numbers = map(self._context.randbelow, [len(_LETTERS)] * _SECRET_LETTERS)
        secret = "".join([_LETTERS[number] for number in numbers])
        issue = IssueTokenRequest(user=principal.user, secret=_hash_secret(secret))
        if self._context.store.feature_level < HASHED_TOKENS:
            issue.secret = secret  # Entries below that level have no hash.
        caller = Caller()
        caller.principal = principal
        done = await propose(self._context.proposer, caller, issue)
        return secret + cast(str, done.value).removeprefix(issue.secret)

    def verify(self, token: str) -> V3Identity | None:
        """Return the user of a token, or None if it is unknown or has expired."""
        now = self._context.clock.seconds()
        if now - self._requested_at > self._ttl_seconds / _FRESHNESS_CHECKS_PER_TTL:
            self._request_read_index(now)
        token = _hash_secret(token)
        known = self._tokens.pop(token, None)
        if known is None:
            return None
        principal, used = known
        if (
            now - used > self._ttl_seconds
            or not self._context.store.accounts.is_credential_valid(principal)
        ):
            return None
        self._tokens[token] = principal, now
        return principal

    def _request_read_index(self, now: float) -> None:
        self._requested_at = now

        def on_read_index(_: int) -> None:
            self._current_at = now

        self._context.node.read_index().addCallbacks(on_read_index, lambda _: None)

    def _store_token(self, token: str, principal: V3Identity, time_ns: int) -> None:
        """Store a new token, and evict up to two expired or excess ones."""
        if not token.startswith(_HASHED):
            token = _hash_secret(token)
        now = self._context.clock.seconds()
        age = (self._context.wall_time_ns() - time_ns) / 1e9
        issued = min(now, max(now - age, self._current_at))
        for _eviction in range(min(2, len(self._tokens))):
            _, last_used = next(iter(self._tokens.values()))
            if now - last_used <= self._ttl_seconds and len(self._tokens) < TOKENS_MAX:
                break
            self._tokens.popitem(last=False)
        self._tokens[token] = principal, issued
