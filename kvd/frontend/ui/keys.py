"""
The web UI's endpoints for listing directories and reading keys in the v2 and v3 stores.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from typing import Final, TypeAlias, cast

import attrs
from twisted.internet.defer import Deferred
from twisted.internet.defer import TimeoutError as DeferredTimeoutError

from kvd.errors import Unavailable
from kvd.frontend.admin.member_context import MemberContext
from kvd.frontend.ui.change_history import ChangeHistory
from kvd.frontend.ui.changes import (
    CHANGE_INDEX,
    LONG_BYTES,
    change_json,
    changes_from_v3_history,
)
from kvd.frontend.ui.endpoints import (
    LIMIT_MAX,
    Attachment,
    EndpointResult,
    ListingQuery,
    Query,
    QueryError,
    forbidden,
    require_readable_v3_keys,
)
from kvd.frontend.ui.v2_tree import V2Tree
from kvd.frontend.ui.v3_tree import HISTORY_MAX, V3Tree
from kvd.frontend.ui.values import count_names_fitting_in_response
from kvd.frontend.v3.lease_clock import UNKNOWN
from kvd.net.admission.scheduler import Scheduler

Steps: TypeAlias = Generator[None, None, EndpointResult]
_LEADER_SECONDS: Final = 1.0


@attrs.frozen
class KeysEndpoints:
    """
    Serves the requests of the web UI's Keys screen.

    :ivar lease_seconds: queries the leader for a lease's remaining TTL, which is
        ``UNKNOWN`` if the lease does not exist.
    :ivar author_of_revision: returns the client that wrote a v3 revision, or an empty
        string.
    """

    member: MemberContext
    scheduler: Scheduler
    history: ChangeHistory
    lease_seconds: Callable[[int], Deferred[int]]
    author_of_revision: Callable[[int], str]

    @property
    def v2_tree(self) -> V2Tree:
        """A read-only view of the v2 tree."""
        return V2Tree(self.member.v2, self.member.wall_time_ns)

    def list_children(self, query: Query) -> EndpointResult | Deferred[EndpointResult]:
        """Return one page of a directory listing."""
        return self.scheduler.run_generator(self._list_children(query))

    def _list_children(self, query: Query) -> Steps:
        request = ListingQuery(
            self._readable_path(query, "of"),
            after=query.string_param("after"),
            match=query.string_param("match"),
            limit=query.int_param("limit", LIMIT_MAX, maximum=LIMIT_MAX),
        )
        if query.root == "v2":
            listing = yield from self.v2_tree.list_children(
                request, query.viewer.readable_tree
            )
        else:
            listing = yield from V3Tree(
                require_readable_v3_keys(query.viewer)
            ).list_children(request)
        return attrs.asdict(listing, recurse=False)

    async def describe_key(self, query: Query) -> EndpointResult:
        """
        Describe a key or directory. With ``quorum=true``, the read is linearizable.
        """
        if query.bool_param("quorum"):
            await self.member.node.read_index()
        if query.root == "v2":
            found = self.scheduler.run_generator(self._describe_v2_key(query))
            return await found if isinstance(found, Deferred) else found
        path, tree = (
            self._readable_path(query, "path"),
            V3Tree(require_readable_v3_keys(query.viewer)),
        )
        changes: list[dict[str, object]] = []
        if query.viewer.can_read_v3(path):
            changes = self._v3_changes(path, tree)
            if query.viewer.is_v3_root:
                for change in changes:
                    change["by"] = self.author_of_revision(cast(int, change["index"]))
        try:
            description = tree.describe_key(path)
        except QueryError as error:
            # The key may have been deleted, so include its history in the error.
            error.details["changes"] = changes
            raise
        result = self._add_key_history(
            query, path, tree.store.revision, description
        ) | {"changes": changes}
        if not description["dir"]:
            result["changes_since"] = self._v3_history_start(path)
        lease = description.get("lease")
        if isinstance(lease, str):
            result |= await self.lease_ttl(int(lease, 16))
        return result

    def _describe_v2_key(self, query: Query) -> Steps:
        path, index = self._readable_path(query, "path"), self.member.v2.index
        readable = query.viewer.readable_tree
        try:
            description = yield from self.v2_tree.describe_key(path, readable)
        except QueryError as error:
            if readable.can_read(path):
                error.details["changes"] = self.history.recent_changes("v2", path)
            raise
        if not (description["dir"] or readable.can_read(path)):
            raise forbidden(query.viewer, path)
        result = self._add_key_history(query, path, index, description)
        # Hide the path's history, because the directory may once have been a key that
        # the viewer may not read.
        if not readable.can_read(path):
            result["changes"] = []
        return result

    def _add_key_history(
        self, query: Query, path: str, index: int, description: dict[str, object]
    ) -> dict[str, object]:
        """Combine the current state of a key with its recorded history."""
        modified = description.get("modified")
        return {
            "path": path,
            "index": index,
            "asked_majority": query.bool_param("quorum"),
            **description,
            **self.history.describe_key_history(
                query.root, path, modified if isinstance(modified, int) else 0
            ),
        }

    def _v3_changes(self, path: str, tree: V3Tree) -> list[dict[str, object]]:
        """
        List the changes of a v3 key, newest first.

        This merges the MVCC history since the last compaction with the UI's own
        history.
        """
        remembered = self.history.recent_changes("v3", path)
        found = {cast(int, change["index"]): change for change in remembered}
        times = self.history.store_history("v3").times
        for change in changes_from_v3_history(path, tree.history(path)):
            if change[CHANGE_INDEX] not in found:
                result = change_json("v3", change, text_max=LONG_BYTES)
                found[change[CHANGE_INDEX]] = result | {
                    "time": times.time_of_index(change[CHANGE_INDEX])
                }
        newest = sorted(found, reverse=True)
        # Each change includes the key's path, so fewer changes fit in the response if
        # the path is long.
        count = count_names_fitting_in_response(
            (len(path) for _ in newest), HISTORY_MAX
        )
        return [found[index] for index in newest[:count]]

    def _v3_history_start(self, path: str) -> int | None:
        """
        Return the time since which a v3 key's history is complete.

        Return None if no part of the key's history is missing.
        """
        remembered = self.history.complete_since_ms("v3", path)
        compacted = self.member.v3.compacted_revision
        if remembered is None or not compacted:
            return None
        time = self.history.store_history("v3").times.time_of_index(compacted)
        return remembered if time is None else min(remembered, time)

    async def lease_ttl(self, lease_id: int) -> dict[str, object]:
        """
        Fetch a lease's remaining TTL from the leader, as a dict of JSON fields.

        The dict is empty if the lease does not exist or the leader does not respond in
        time.
        """
        request = self.lease_seconds(lease_id).addTimeout(
            _LEADER_SECONDS, self.member.clock
        )
        try:
            seconds = await request
        except (Unavailable, DeferredTimeoutError):
            return {}
        return {} if seconds == UNKNOWN else {"ttl": seconds}

    def download_value(self, query: Query) -> Attachment:
        """Return the raw value of a key as a download."""
        path = self._readable_path(query, "path")
        if query.root == "v2" and not query.viewer.readable_tree.can_read(path):
            raise forbidden(query.viewer, path)
        tree = (
            self.v2_tree
            if query.root == "v2"
            else V3Tree(require_readable_v3_keys(query.viewer))
        )
        value = tree.value(path)
        return Attachment(path.rstrip("/").rpartition("/")[2] or "value", value)

    def _readable_path(self, query: Query, name: str) -> str:
        """
        Return a URL parameter as a path in the requested store.

        :raises QueryError: the viewer may read neither the path nor anything below it.
        """
        if query.root == "v3":
            path, keys = (
                query.string_param(name),
                require_readable_v3_keys(query.viewer),
            )
            if not (keys.can_read(path) or keys.can_list(path)):
                raise forbidden(query.viewer, path, read=())
            return path
        return query.path_param(name)
