"""Keeps v3 authentication enabled on a member that has a ``root-password-file``."""

import unicodedata
from functools import partial
from typing import Final

from twisted.internet.task import deferLater
from twisted.logger import Logger

from kvd.base.process.key_files import read_key_file
from kvd.base.secret_text import decode_secret
from kvd.errors import ConfigError, Unavailable
from kvd.frontend.passwords.hashing import hash_password
from kvd.frontend.v3.calls import Caller
from kvd.frontend.v3.coroutine_calls import propose
from kvd.server.components import Components
from kvd.store.mvcc import rpc_errors
from kvd.store.mvcc.accounts import ROOT
from kvd.store.mvcc.rpc_errors import RequestRejected
from kvd.store.protobuf import messages as pb

_log: Final = Logger(__name__)
_CHECK_SECONDS: Final = 1.0
# A step fails with these if it is unnecessary, or another member takes the same steps.
_HARMLESS: Final = (
    rpc_errors.USER_NOT_FOUND,
    rpc_errors.USER_ALREADY_EXIST,
    rpc_errors.ROLE_ALREADY_EXIST,
    rpc_errors.ROOT_USER_NOT_EXIST,
    rpc_errors.ROOT_ROLE_NOT_EXIST,
    rpc_errors.USER_EMPTY,
)


def read_root_password(path: str) -> bytes:
    """
    Return the password in a file, as an editor shows it.

    :raises ConfigError: the file is unreadable, or is not one line of text.
    """
    try:
        password = decode_secret(read_key_file(path))
    except OSError as error:
        problem = error.strerror or str(error)
    except UnicodeDecodeError:
        problem = "the password must be UTF-8 or UTF-16 text"
    else:
        problem = _password_problem(password)
        if not problem:
            return password.encode()
    raise ConfigError(f"root-password-file: {path}: {problem}")


def _password_problem(password: str) -> str:
    """Return why nobody could type a password, or an empty string."""
    if not password:
        return "the file is empty"
    if len(password.splitlines()) > 1:
        return "the file has several lines; leave only the one with the password"
    for character in password.replace("\t", ""):
        if unicodedata.category(character) == "Cc":
            return f"remove the control character U+{ord(character):04X}"
    return ""


async def keep_auth_enabled(components: Components, password: bytes) -> None:
    """Enable authentication again whenever it is disabled, until canceled."""
    while True:
        await deferLater(components.environment.reactor, _CHECK_SECONDS)
        # A member without the option accepts a request to disable it.
        if not components.v3.accounts.enabled:
            await enable_auth(components, password)


async def enable_auth(components: Components, password: bytes) -> None:
    """Enable authentication unless it is enabled, and retry until that succeeds."""
    logged = ""
    while True:
        try:
            await components.node.read_index()
            if not components.v3.accounts.enabled:
                await _create_root_and_enable(components, password)
            if components.v3.accounts.enabled:
                return
        except (Unavailable, RequestRejected) as error:
            if str(error) != logged:
                logged = str(error)
                _log.warn("cannot apply root-password-file yet: {why}", why=logged)
        await deferLater(components.environment.reactor, _CHECK_SECONDS)


async def _create_root_and_enable(components: Components, password: bytes) -> None:
    """
    Propose the requests with which an anonymous client would enable authentication.

    Every release denies anonymous entries once authentication is enabled, so a delayed
    one cannot overwrite a later password. The entry carries the salted hash, so all
    members store the same one.
    """
    _log.info("enabling v3 authentication with the password in root-password-file")
    hashed = await components.password_threads.run(
        partial(hash_password, password, components.config.bcrypt_cost)
    )
    for request in (
        # Anyone could have created this user, even as one that cannot have a password.
        pb.AuthUserDeleteRequest(name=ROOT),
        pb.AuthUserAddRequest(name=ROOT, hashedPassword=hashed),
        pb.AuthRoleAddRequest(name=ROOT),
        pb.AuthUserGrantRoleRequest(user=ROOT, role=ROOT),
        pb.AuthEnableRequest(),
    ):
        try:
            await propose(components.proposer, Caller(), request)
        except RequestRejected as rejected:
            if rejected.rejection not in _HARMLESS:
                raise
