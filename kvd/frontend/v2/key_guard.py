"""Applies the access rule to ``/v2/keys`` requests and to the events of watches."""

from typing import Final

from kvd.frontend.v2.authorization import describe_user
from kvd.frontend.v2.key_params import KeyParams
from kvd.store.mvcc.permissions import quote_name
from kvd.store.v2.access import KeyAccess, prefix_of
from kvd.store.v2.commands import Op, V2Identity
from kvd.store.v2.events import Event
from kvd.store.v2.text import encode_text


class EventScreen:
    """
    Checks a watch's access before each event, so that withdrawn access ends the watch.

    :param by: the user who opened the watch, or the guest if none had to log in.
    """

    __slots__ = ("_access", "_by", "path", "recursive")

    def __init__(
        self, access: KeyAccess, by: V2Identity, path: str, recursive: bool
    ) -> None:
        self._access: Final = access
        self._by: Final = by
        self.path: Final = path
        self.recursive: Final = recursive

    def visible_part(self, event: Event) -> Event | None:
        """Return what the user may see of an event, or None if the watch must end."""
        access = self._access
        if access.is_open:
            return event
        if not access.may_watch(self._by, self.path, recursive=self.recursive):
            return None
        if self.recursive and event.node.key.startswith(prefix_of(self.path)):
            return event
        return access.visible_part(self._by, event, is_own=False)


def is_request_allowed(
    access: KeyAccess, by: V2Identity, method: str, path: str, params: KeyParams
) -> bool:
    """Return whether a user may make a request for a path."""
    if params.wait and not params.quorum:  # As in etcd, a quorum read does not wait.
        return access.may_watch(by, path, recursive=params.recursive)
    if method in {"GET", "HEAD"}:
        return access.may_get(by, path)
    return access.may_write(
        by,
        store_operation_for(method, params),
        path,
        is_dir=params.dir,
        compares_value=params.prev_value is not None,
    )


def describe_denial(
    access: KeyAccess, by: V2Identity | None, method: str, path: str, params: KeyParams
) -> str:
    """
    Say which permission a denied request needs, without revealing what is at its path.

    :param by: None if the client has not logged in.
    """
    if by is None:
        return "log in with a valid user name and password, or a client certificate"
    is_read = method in {"GET", "HEAD"}
    kind = "read" if is_read else "write"
    if not is_read and params.prev_value is not None:
        kind = "read and write"
    needs = f"{describe_user(by)} needs {kind} permission for"
    if is_request_allowed(access, by, method, path, params):
        # Only etcd's rule objects, which compares the path as the client has sent it.
        return f"{needs} the pattern {_quote(path + '*')}"
    prefix = f"the prefix {_quote(prefix_of(path))}"
    if method == "POST" or (params.recursive and params.wait):
        return f"{needs} {prefix}"
    return f"{needs} the key {_quote(path)}, or for {prefix} if that is a directory"


def store_operation_for(method: str, params: KeyParams) -> Op:
    """Return the store operation for a write's HTTP method and parameters."""
    compares = params.prev_value is not None or params.prev_index > 0
    if method == "PUT":
        if params.prev_exist is False:
            return Op.CREATE
        if compares:
            return Op.COMPARE_AND_SWAP
        return Op.UPDATE if params.prev_exist else Op.SET
    if method == "POST":
        return Op.CREATE_IN_ORDER
    return Op.COMPARE_AND_DELETE if compares else Op.DELETE


def _quote(path: str) -> str:
    return quote_name(encode_text(path))
