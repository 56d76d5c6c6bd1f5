"""The errors of the v2 API, which are recognized by their error codes."""

from kvd.client.errors import KeysError


class KeyNotFound(KeysError):
    """The key does not exist."""

    CODE = 100


class NotAFile(KeysError):
    """The key is a directory, but the request needs a key with a value."""

    CODE = 102


class NotADirectory(KeysError):
    """The key has a value, but the request needs a directory."""

    CODE = 104


class KeyExists(KeysError):
    """The key already exists."""

    CODE = 105


class RootReadOnly(KeysError):
    """The root directory cannot be modified or deleted."""

    CODE = 107


class DirectoryNotEmpty(KeysError):
    """
    The directory cannot be deleted because it has children, possibly only hidden ones.
    """

    CODE = 108


class Unauthorized(KeysError):
    """The user or guest does not have the required permission."""

    CODE = 110


class InvalidField(KeysError):
    """The request has a field that the server does not understand."""

    CODE = 209


class InvalidForm(KeysError):
    """The request is malformed or too large."""

    CODE = 210


class TtlRequired(KeysError):
    """A refresh request had no TTL."""

    CODE = 212


class WatcherCleared(KeysError):
    """The server dropped the watch while restoring its store from a snapshot."""

    CODE = 400


class EventIndexCleared(KeysError):
    """The requested index is older than the server's event history."""

    CODE = 401


_BY_CODE = {subclass.CODE: subclass for subclass in KeysError.__subclasses__()}


def make_keys_error(code: int, message: str, cause: str, index: int) -> KeysError:
    """Create the KeysError subclass that matches an etcd v2 error code."""
    return _BY_CODE.get(code, KeysError)(code, message, cause, index)
