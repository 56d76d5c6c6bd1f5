"""Hashes passwords with bcrypt, and compares them; both take long, and run in threads."""

from __future__ import annotations

from collections import OrderedDict
from hashlib import blake2b
from typing import Final

import bcrypt

_KEY_BYTES: Final = 32
_BYTES_MAX: Final = 72  # bcrypt looks at no more, as etcd's


class PasswordCache:
    """
    Remembers passwords that were right, or others that were wrong, so that they need no second
    comparison.

    A password is remembered together with the bcrypt hash that it was compared with, so that
    nothing that is remembered holds for a new password.

    :param secret: random bytes of this process, the key of the hashes under which passwords
        are remembered.
    :param most: maximum number of remembered passwords; the least recently used are forgotten.
    """

    def __init__(self, secret: bytes, most: int) -> None:
        self._secret: Final = secret[:_KEY_BYTES]
        self._most: Final = most
        self._known: OrderedDict[bytes, None] = OrderedDict()

    def has(self, password: bytes, password_hash: bytes) -> bool:
        """True if a password was compared with a hash before."""
        key = self._key(password, password_hash)
        if key not in self._known:
            return False
        self._known.move_to_end(key)
        return True

    def add(self, password: bytes, password_hash: bytes) -> None:
        """Remember a password that was compared with a hash."""
        self._known[self._key(password, password_hash)] = None
        if len(self._known) > self._most:
            self._known.popitem(last=False)

    def _key(self, password: bytes, password_hash: bytes) -> bytes:
        # A bcrypt hash has no zero byte, so that the first one here is its end.
        return blake2b(b"%b\0%b" % (password_hash, password), key=self._secret).digest()


def hash_password(password: bytes, cost: int) -> str:
    """
    Hash a password, in etcd's format.

    :param cost: bcrypt's cost: it takes 2 to this power rounds.
    """
    salt = bcrypt.gensalt(cost, prefix=b"2a")
    return bcrypt.hashpw(password[:_BYTES_MAX], salt).decode("ascii")


def dummy_hash(cost: int) -> bytes:
    """
    Make a hash that no password has, and that takes as long to compare.

    An unknown user is checked against it, so that the time does not tell names.
    """
    return b"$2a$%02d$%b" % (cost, b"." * 53)


def matches(password: bytes, password_hash: bytes) -> bool:
    """Compare a password with a hash."""
    try:
        return bcrypt.checkpw(password[:_BYTES_MAX], password_hash)
    except ValueError:  # not a bcrypt hash
        return False
