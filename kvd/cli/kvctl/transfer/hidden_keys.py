"""
Finds the v2 keys whose names start with ``_``, which ``/v2/keys`` does not list.

kvd lists them for a root user. On any other cluster, they can only be read by name.
"""

from collections import defaultdict
from collections.abc import Iterable
from http import HTTPStatus
from typing import Final

from kvd.cli.kvctl.transfer.clients import ClusterClients
from kvd.cli.kvctl.transfer.records import MARKER
from kvd.client import KeysError, RequestRejected

NOT_SERVED: Final = "the server cannot list them"
_REASONS: Final[dict[int, str]] = {
    HTTPStatus.NOT_FOUND: NOT_SERVED,
    HTTPStatus.UNAUTHORIZED: "only a user with the root role can list them",
}


class HiddenNames:
    """
    The hidden keys that the user has named, or that a listing has shown.

    A migration's source and target share one, so that a target that cannot list hidden
    keys is still compared with the source. No name is ever forgotten, because a key
    that is deleted on the source must still be found on the target.

    :param paths: normalized paths. Each stands for all its hidden components.
    """

    def __init__(self, paths: Iterable[str] = ()) -> None:
        self._by_directory = defaultdict[str, set[str]](set)
        for path in paths:
            ancestor = path
            while ancestor:
                self.add(ancestor)
                ancestor, _, _ = ancestor.rpartition("/")

    def add(self, key: str) -> None:
        """Remember a key if its name is hidden."""
        directory, _, name = key.rpartition("/")
        if name.startswith("_"):
            self._by_directory[directory].add(key)

    def in_directory(self, directory: str) -> list[str]:
        """Return the known hidden keys that are directly in a directory."""
        return sorted(self._by_directory.get(directory.rstrip("/"), ()))


async def why_unlisted(clients: ClusterClients) -> str:
    """Return why a cluster's hidden keys cannot be listed, or "" if they can."""
    try:
        await clients.send(clients.v2.export_node, f"/_{MARKER}")
    except KeysError:
        pass
    except RequestRejected as rejection:
        if rejection.status not in _REASONS:
            raise
        return _REASONS[rejection.status]
    return ""
