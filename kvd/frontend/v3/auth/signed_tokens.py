"""
Signed authentication tokens (JWT), which name their user and need no stored state.
"""

from collections.abc import Callable, Mapping
from typing import Any, Final

import jwt

from kvd.base.process.key_files import read_key_file
from kvd.config import TokenSigning
from kvd.errors import ConfigError
from kvd.net.pem import find_blocks
from kvd.net.tls.certificate_names import PARSE_ERRORS
from kvd.net.tls.parsing import parse_certificates, parse_private_key
from kvd.store.mvcc.accounts import V3Identity
from kvd.store.mvcc.rpc_errors import Rejection, RequestRejected, Status

_REVISIONS: Final = 1 << 63
# Disable the JWT library's claim checks. kvd checks the expiry against its own clock,
# and etcd ignores the other standard claims.
_UNCHECKED: Final = {
    f"verify_{claim}": False
    for claim in ("exp", "iat", "nbf", "aud", "iss", "sub", "jti")
}
_VERIFY_ONLY: Final = Rejection(
    Status.UNKNOWN,
    "auth: this member has no private key to sign tokens; set priv-key in auth-token",
)


class SignedTokens:
    """
    Issues and verifies JWTs without using the Raft log.

    A token becomes invalid when it expires or when its user's password changes.

    :param wall_time_ns: the clock that token expiry is checked against.
    :raises ConfigError: a key cannot be read.
    """

    def __init__(
        self, settings: TokenSigning, *, wall_time_ns: Callable[[], int]
    ) -> None:
        self._settings: Final = settings
        self._wall_time_ns: Final = wall_time_ns
        self._jwt: Final = jwt.PyJWT()
        self._private: Final = _read_key(settings.method, settings.private_key)
        public = _read_key(settings.method, settings.public_key) or self._private
        self._public: Final = public and _verification_key(public)
        if self._private is not None:
            self._check_signing_keys()

    def _check_signing_keys(self) -> None:
        """
        Check at startup that the JWT signing keys work.

        :raises ConfigError: the keys cannot sign a token and then verify it.
        """
        settings = self._settings
        try:
            token = self._sign(V3Identity("", 0))
        except AttributeError, TypeError, ValueError, jwt.PyJWTError:
            raise _invalid_key_error(
                settings.private_key, f"private key for {settings.method}"
            ) from None
        if self.verify(token) is None:
            raise _invalid_key_error(
                settings.public_key, f"public key that matches {settings.private_key}"
            )

    async def issue(self, principal: V3Identity) -> str:
        """Return a signed JWT for a user. This requires the private key."""
        return self._sign(principal)

    def _sign(self, principal: V3Identity) -> str:
        if self._private is None:
            raise RequestRejected(_VERIFY_ONLY)
        now = self._wall_time_ns() // 10**9
        claims = {
            "username": principal.user,
            "revision": principal.revision,
            "exp": now + round(self._settings.ttl_seconds),
        }
        return self._jwt.encode(claims, self._private)

    def verify(self, token: str) -> V3Identity | None:
        """Return the user of a JWT, or None if it is invalid or has expired."""
        if self._public is None:
            return None
        try:
            claims = self._jwt.decode(
                token,
                self._public,
                options=_UNCHECKED,  # type: ignore[arg-type]  # valid option names
            )
        except jwt.PyJWTError:
            return None
        return self._principal_from_claims(claims)

    def _principal_from_claims(self, claims: Mapping[str, object]) -> V3Identity | None:
        user, revision, end = map(claims.get, ("username", "revision", "exp"))
        if (
            not isinstance(user, str)
            or not isinstance(revision, int | float)
            or not 0 <= revision < _REVISIONS
            or not isinstance(end, int | float)
            or end * 10**9 <= self._wall_time_ns()
        ):
            return None
        return V3Identity(user, int(revision))


def _verification_key(key: jwt.Key) -> jwt.Key:
    """Return the public half of a private key. Any other key is used as it is."""
    if not hasattr(key.prepared, "public_key"):
        return key
    return jwt.Key.load(key.prepared.public_key(), key.algorithm_name)


def _read_key(method: str, path: str) -> jwt.Key | None:
    """Load a JWT signing key from a file."""
    if not path:
        return None
    try:
        data = read_key_file(path)
        return jwt.Key.load(data if method[:2] == "HS" else _parse_key(data), method)
    except OSError as error:
        # The secret itself is easily given in place of its file's name.
        may_be_secret = method[:2] == "HS" or "PRIVATE KEY" in path
        file = "the file that holds the secret" if may_be_secret else path
        raise ConfigError([f"auth-token: {file}: {error.strerror}"]) from None
    except (*PARSE_ERRORS, jwt.PyJWTError):
        raise _invalid_key_error(path, f"key for {method}") from None


def _parse_key(data: bytes) -> Any:  # noqa: ANN401 -- PyJWT checks the key's type
    """Return a PEM file's private key, its public key, or its certificate's key."""
    blocks = list(find_blocks(data))
    if any(b"PRIVATE KEY" in block.label for block in blocks):
        return parse_private_key(data)
    for block in blocks:
        if b"PUBLIC KEY" in block.label:
            return block.canonical()
    return parse_certificates(data)[0].public_key()


def _invalid_key_error(path: str, wanted: str) -> ConfigError:
    return ConfigError([f"auth-token: {path} contains no PEM {wanted}"])
