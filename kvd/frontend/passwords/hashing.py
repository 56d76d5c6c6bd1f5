"""Hashes and verifies passwords with bcrypt. Both are slow and must run in threads."""

from collections import OrderedDict
from hashlib import blake2b
from typing import Final

import bcrypt

_KEY_BYTES: Final = 32
# bcrypt ignores password bytes beyond this length, as it does in etcd.
_BYTES_MAX: Final = 72


class PasswordCache:
    """
    An LRU set of (password, bcrypt hash) pairs, which avoids repeating slow checks.

    One instance holds either correct or incorrect passwords. Entries include the hash,
    so they stop matching when a user's password changes.

    :param secret: a random per-process key for the keyed digests that are stored.
    :param size_max: the maximum number of entries.
    """

    def __init__(self, secret: bytes, size_max: int) -> None:
        self._secret: Final = secret[:_KEY_BYTES]
        self._size_max: Final = size_max
        self._known: OrderedDict[bytes, None] = OrderedDict()

    def has(self, password: bytes, password_hash: bytes) -> bool:
        """Return whether this password and hash are in the cache."""
        key = self._cache_key(password, password_hash)
        if key not in self._known:
            return False
        self._known.move_to_end(key)
        return True

    def add(self, password: bytes, password_hash: bytes) -> None:
        """
        Add a password and its hash, evicting the least recently used entry if full.
        """
        self._known[self._cache_key(password, password_hash)] = None
        if len(self._known) > self._size_max:
            self._known.popitem(last=False)

    def _cache_key(self, password: bytes, password_hash: bytes) -> bytes:
        # A bcrypt hash contains no zero byte, so the separator is unambiguous.
        return blake2b(b"%b\0%b" % (password_hash, password), key=self._secret).digest()


def hash_password(password: bytes, cost: int) -> str:
    """
    Hash a password in etcd's bcrypt format.

    :param cost: the base-2 logarithm of the number of bcrypt rounds.
    """
    salt = bcrypt.gensalt(cost, prefix=b"2a")
    return bcrypt.hashpw(password[:_BYTES_MAX], salt).decode("ascii")


def dummy_hash(cost: int) -> bytes:
    """
    Return a bcrypt hash that matches no password but takes the usual time to check.

    Unknown users are checked against it, so that timing does not reveal which users
    exist.
    """
    return b"$2a$%02d$%b" % (cost, b"." * 53)


def password_matches(password: bytes, password_hash: bytes) -> bool:
    """Compare a password with a hash."""
    try:
        return bcrypt.checkpw(password[:_BYTES_MAX], password_hash)
    except ValueError:  # the stored value is not a valid bcrypt hash
        return False
