"""The client of a cluster, with all operations of the v2 API."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final
from urllib.parse import quote

from twisted.internet.defer import Deferred

from kvd.client.accounts import Auth
from kvd.client.cluster_client import ClusterClient
from kvd.client.documents import (
    document_of,
    done,
    healthy_of,
    member_of,
    members_of,
    response_of,
    version_of,
)
from kvd.client.endpoints import endpoint_of
from kvd.client.failover import Failover
from kvd.client.keys import (
    Text,
    delete_request,
    get_request,
    import_request,
    write_request,
)
from kvd.client.retries import Backoff
from kvd.client.values import Member, Node, Response, Version
from kvd.client.watch import Watch
from kvd.client.wire import Request, json_request

_MEMBERS: Final = "/v2/members"


class Client(ClusterClient):
    """
    A client of a cluster, with everything that a v2 server does, of kvd or of etcd.

    Every method that sends a request returns a Deferred, which can be awaited.
    Cancelling it only stops the waiting: a write may be carried out all the same. Each
    raises :class:`ClientError`, of which :class:`KeysError` is the server's own
    refusal, :class:`NoResponse` means that nothing was changed, and :class:`OutcomeUnknown` that
    a write may or may not have been carried out; it is never sent twice.

    :param reactor: connections and time; not imported, so any one will do.
    :param endpoints: URLs of client ports; the last that answered is asked first.
    :param tls: certificates for https; None: those that the system trusts.
    :param auth: a user's name and password.
    :param sync_seconds: ask for the cluster's members before a request if it was not
        done for so long; None: only when :meth:`sync` is called.
    :param http: something like ``treq.client.HTTPClient`` instead of its own one.
    :param observe: called with an endpoint and a request before each is sent.
    :raises ValueError: an endpoint, or a certificate, that cannot be used.

    .. versionadded:: 1.0
    """

    lease_name: str = ""
    """
    Name of a lease, for :mod:`kvd.client.recipes`: the v2 API has none. So the server chooses the
    name of a key that is created in order, and a client knows it by its unique value.
    """

    def __attrs_post_init__(self) -> None:
        super().__attrs_post_init__()
        self.members = Members(self._failover)
        self.auth = Auth(self._failover)

    @property
    def tree(self) -> Client:
        """The keys as :mod:`kvd.client.recipes` need them: the client itself."""
        return self

    # -- reading --------------------------------------------------------------------------

    def get(
        self,
        key: Text,
        *,
        recursive: bool = False,
        in_order: bool = False,
        quorum: bool = False,
    ) -> Deferred[Response]:
        """
        Read a key, or a directory with what is in it.

        :param in_order: sort directories by key.
        :param quorum: no older than the newest acknowledged write; without it one
            member answers with the state that it has.
        :raises KeyNotFound:
        """
        return self._keys(
            get_request(key, recursive=recursive, sorted=in_order, quorum=quorum)
        )

    def ls(
        self, key: Text = "/", *, recursive: bool = False, quorum: bool = False
    ) -> Deferred[tuple[Node, ...]]:
        """
        List a directory, sorted; each directory comes before what is in it.

        A key with a value is listed itself.

        :raises KeyNotFound:
        """

        def listed(response: Response) -> tuple[Node, ...]:
            node = response.node
            return tuple(node.walk()) if node.dir else (node,)

        found = self.get(key, recursive=recursive, in_order=True, quorum=quorum)
        return found.addCallback(listed)

    # -- writing --------------------------------------------------------------------------

    def set(
        self, key: Text, value: Text, *, ttl: int | None = None
    ) -> Deferred[Response]:
        """
        Set the value of a key, whether it exists or not.

        :param ttl: seconds after which it vanishes; None: it stays.
        :raises NotAFile: a directory.
        """
        return self._keys(write_request(key, value=value, ttl=ttl))

    def create(
        self, key: Text, value: Text, *, ttl: int | None = None
    ) -> Deferred[Response]:
        """
        Create a key that does not exist yet.

        :raises KeyExists:
        """
        return self._keys(write_request(key, value=value, ttl=ttl, prevExist=False))

    def update(
        self, key: Text, value: Text, *, ttl: int | None = None
    ) -> Deferred[Response]:
        """
        Change the value of an existing key; without a ``ttl`` it stays.

        :raises KeyNotFound:
        """
        return self._keys(write_request(key, value=value, ttl=ttl, prevExist=True))

    def refresh(
        self,
        key: Text,
        ttl: int,
        *,
        prev_value: Text | None = None,
        prev_index: int | None = None,
    ) -> Deferred[Response]:
        """
        Change the time to live of an existing key; watches see no event.

        :param prev_value: only if the key has this value.
        :param prev_index: only if this is its modified index.
        :raises KeyNotFound:
        :raises CompareFailed:
        """
        return self._keys(
            write_request(
                key,
                ttl=ttl,
                refresh=True,
                prevExist=True,
                prevValue=prev_value,
                prevIndex=prev_index,
            )
        )

    def delete(self, key: Text, *, recursive: bool = False) -> Deferred[Response]:
        """
        Remove a key; with ``recursive`` also a directory with all that is in it.

        :raises KeyNotFound:
        :raises NotAFile: a directory, and not ``recursive``.
        """
        return self._keys(delete_request(key, recursive=recursive))

    def compare_and_swap(
        self,
        key: Text,
        value: Text,
        *,
        prev_value: Text | None = None,
        prev_index: int | None = None,
        ttl: int | None = None,
    ) -> Deferred[Response]:
        """
        Set the value of a key if it has the expected value, or modified index, or both.

        :raises CompareFailed: it has not.
        :raises KeyNotFound:
        :raises ValueError: nothing to compare with.
        """
        compared = _compared(prev_value, prev_index)
        return self._keys(write_request(key, value=value, ttl=ttl, **compared))

    def compare_and_delete(
        self,
        key: Text,
        *,
        prev_value: Text | None = None,
        prev_index: int | None = None,
    ) -> Deferred[Response]:
        """
        Remove a key if it has the expected value, or modified index, or both.

        :raises CompareFailed: it has not.
        :raises KeyNotFound:
        :raises ValueError: nothing to compare with.
        """
        return self._keys(delete_request(key, **_compared(prev_value, prev_index)))

    def create_in_order(
        self, directory: Text, value: Text, *, ttl: int | None = None
    ) -> Deferred[Response]:
        """
        Create a key in the directory, with a name that sorts after all that were made
        so.
        """
        return self._keys(write_request(directory, method="POST", value=value, ttl=ttl))

    def mkdir(self, key: Text, *, ttl: int | None = None) -> Deferred[Response]:
        """
        Create a directory that does not exist yet.

        :raises KeyExists:
        """
        return self._keys(write_request(key, dir=True, prevExist=False, ttl=ttl))

    def set_dir(self, key: Text, *, ttl: int | None = None) -> Deferred[Response]:
        """
        Create a directory; it replaces a key of that name.

        :raises NotAFile: a directory is there.
        """
        return self._keys(write_request(key, dir=True, ttl=ttl))

    def update_dir(self, key: Text, *, ttl: int | None = None) -> Deferred[Response]:
        """
        Change the time to live of an existing directory; None: it stays.

        :raises KeyNotFound:
        """
        return self._keys(write_request(key, dir=True, prevExist=True, ttl=ttl))

    def import_node(
        self,
        key: Text,
        value: Text | None,
        *,
        created_index: int,
        modified_index: int,
        ttl: int | None = None,
    ) -> Deferred[Response]:
        """
        Store a key with the indexes that it had in another cluster. Requires root.

        This discards the cluster's event history and disconnects all watchers.

        :param value: None for a directory.
        :raises RequestRejected: with status 404 if the cluster is etcd or has kvd 1.0 members.

        .. versionadded:: 1.1
        """
        request = import_request(
            key,
            value=value,
            dir=value is None,
            ttl=ttl,
            createdIndex=created_index,
            modifiedIndex=modified_index,
        )
        return self._keys(request)

    def rmdir(self, key: Text) -> Deferred[Response]:
        """
        Remove an empty directory; a key with a value is removed, too.

        :raises DirectoryNotEmpty:
        """
        return self._keys(delete_request(key, dir=True))

    def watch(
        self,
        key: Text,
        *,
        recursive: bool = False,
        after_index: int | None = None,
        relist: bool = True,
    ) -> Watch:
        """
        Watch a key, or everything below it: each change once and in order.

        :param after_index: only events after it, such as the ``etcd_index`` of a
            :class:`Response`; None: those after the watch has started.
        :param relist: False: when history was lost the watch fails with
            :class:`EventIndexCleared` instead of reading all nodes into one
            :class:`Relisted`.
        """
        return Watch(
            failover=self._failover,
            clock=self.clock,
            key=key,
            recursive=recursive,
            index=after_index,
            relists=relist,
            watch_idle_seconds=self._limits.watch_idle_seconds,
            backoff=Backoff(self.retries),
        )

    # -- the servers themselves; an endpoint says which one -------------------------------

    def version(self, endpoint: str | None = None) -> Deferred[Version]:
        """The version that a member runs."""
        request = Request("GET", "/version")
        return self._failover.read(request, version_of, _only(endpoint))

    def health(self, endpoint: str | None = None) -> Deferred[bool]:
        """
        True if a member says that it can serve writes.

        :raises NoResponse: it cannot be asked.
        """
        request = Request("GET", "/health", final=frozenset({503}))
        return self._failover.read(request, healthy_of, _only(endpoint))

    def stats(
        self, what: str = "self", endpoint: str | None = None
    ) -> Deferred[dict[str, Any]]:  # counts, texts and tables
        """
        The statistics of a member.

        :param what: ``self``, ``store``, or ``leader``.
        :raises RequestRejected: ``leader``, of one that does not lead.
        """
        if what not in {"self", "store", "leader"}:
            raise ValueError(
                f"unknown statistics {what!r}; expected self, store or leader"
            )
        request = Request("GET", f"/v2/stats/{what}")
        return self._failover.read(request, document_of, _only(endpoint))

    # -- inside ---------------------------------------------------------------------------

    async def _list_members(self) -> Sequence[Member]:
        return await self.members.list()

    def _keys(self, request: Request) -> Deferred[Response]:
        async def ask() -> Response:
            await self._sync_if_due()
            return response_of(await self._failover.ask(request))

        return Deferred.fromCoroutine(ask())


def _only(endpoint: str | None) -> tuple[str, ...]:
    return () if endpoint is None else (endpoint_of(endpoint),)


def _compared(prev_value: Text | None, prev_index: int | None) -> dict[str, Any]:
    """The form's fields that name the comparison; Any: values of any type, by name."""
    if prev_value is None and not prev_index:
        raise ValueError("prev_value or prev_index is required for the comparison")
    if prev_value is not None and not prev_value:
        raise ValueError(
            "prev_value must not be empty; compare with prev_index instead"
        )
    return {"prevValue": prev_value, "prevIndex": prev_index}


class Members:
    """
    Lists and changes the cluster's members: ``client.members``; each method raises
    :class:`RequestRejected` with the server's words.

    .. versionadded:: 1.0
    """

    def __init__(self, failover: Failover) -> None:
        self._failover = failover

    def list(self) -> Deferred[tuple[Member, ...]]:
        """All members, sorted by id."""
        return self._failover.read(Request("GET", _MEMBERS), members_of)

    def leader(self) -> Deferred[Member]:
        """
        The leader.

        :raises NoResponse: there is none, as far as the members know.
        """
        return self._failover.read(Request("GET", f"{_MEMBERS}/leader"), member_of)

    def add(self, peer_urls: Sequence[str]) -> Deferred[Member]:
        """Add a member, which is started afterwards."""
        request = json_request("POST", _MEMBERS, {"peerURLs": list(peer_urls)})
        return self._failover.read(request, member_of)

    def update(self, member_id: str, peer_urls: Sequence[str]) -> Deferred[None]:
        """Change a member's peer URLs."""
        urls = {"peerURLs": list(peer_urls)}
        return self._failover.read(json_request("PUT", _one(member_id), urls), done)

    def remove(self, member_id: str) -> Deferred[None]:
        """Remove a member from the cluster, for good."""
        return self._failover.read(Request("DELETE", _one(member_id)), done)


def _one(member_id: str) -> str:
    return f"{_MEMBERS}/{quote(member_id, safe='')}"
