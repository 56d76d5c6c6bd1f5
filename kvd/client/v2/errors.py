"""The errors of the v2 API, which are recognized by their error codes."""

from kvd.client.errors import KeysError


class KeyNotFound(KeysError):
    """
    The key does not exist.

    .. versionadded:: 1.0
    """

    CODE = 100


class NotAFile(KeysError):
    """
    The key is a directory, but the request needs a key with a value.

    .. versionadded:: 1.0
    """

    CODE = 102


class NotADirectory(KeysError):
    """
    The key has a value, but the request needs a directory.

    .. versionadded:: 1.0
    """

    CODE = 104


class KeyExists(KeysError):
    """
    The key already exists.

    .. versionadded:: 1.0
    """

    CODE = 105


class RootReadOnly(KeysError):
    """
    The root directory cannot be modified or deleted.

    .. versionadded:: 1.0
    """

    CODE = 107


class DirectoryNotEmpty(KeysError):
    """
    The directory cannot be deleted because it has children, possibly only hidden ones.

    .. versionadded:: 1.0
    """

    CODE = 108


class Unauthorized(KeysError):
    """
    The user or guest does not have the required permission.

    .. versionadded:: 1.0
    """

    CODE = 110


class InvalidField(KeysError):
    """
    The request has a field that the server does not understand.

    .. versionadded:: 1.0
    """

    CODE = 209


class InvalidForm(KeysError):
    """
    The request is malformed or too large.

    .. versionadded:: 1.0
    """

    CODE = 210


class TtlRequired(KeysError):
    """
    A refresh request had no TTL.

    .. versionadded:: 1.0
    """

    CODE = 212


class WatcherCleared(KeysError):
    """
    The server dropped the watch while restoring its store from a snapshot.

    .. versionadded:: 1.0
    """

    CODE = 400


class EventIndexCleared(KeysError):
    """
    The requested index is older than the server's event history.

    .. versionadded:: 1.0
    """

    CODE = 401


_BY_CODE = {subclass.CODE: subclass for subclass in KeysError.__subclasses__()}


def make_keys_error(code: int, message: str, cause: str, index: int) -> KeysError:
    """Create the KeysError subclass that matches an etcd v2 error code."""
    return _BY_CODE.get(code, KeysError)(code, message, cause, index)
