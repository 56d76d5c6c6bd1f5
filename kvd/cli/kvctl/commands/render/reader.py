"""
Reads the prefixes of ``render`` at one revision, and notices changes.

The watches only say when to read again. A copy that they kept up to date could mix the
revisions of two prefixes, and could miss a restore.
"""

from collections.abc import Callable, Sequence
from typing import NamedTuple

from twisted.internet.defer import Deferred

from kvd.base.key_tree import is_placeholder
from kvd.cli.kvctl.apis import prefixes
from kvd.cli.kvctl.command import Context
from kvd.cli.kvctl.errors import ClusterError, CommandError, command_error
from kvd.cli.kvctl.transfer.clients import ClusterClients
from kvd.cli.kvctl.transfer.file_transfer import ClusterEnd, connect_end
from kvd.client import ClientError, Closed, NoResponse, RequestRejected
from kvd.client.v3 import Get, prefix


class Snapshot(NamedTuple):
    """The keys of all prefixes at one revision."""

    revision: int
    values: dict[bytes, bytes]


class RejectedAtStart(CommandError):
    """The flags, the login or the permissions are wrong, so a retry would not help."""


class Reader:
    """
    Reads the keys, and connects first if necessary.

    :param on_change: called in another thread when the keys may have changed since the
        last read. If None, the keys are not watched.
    """

    def __init__(
        self,
        context: Context,
        prefixes: Sequence[str],
        on_change: Callable[[], None] | None,
    ) -> None:
        self._context = context
        self._prefixes = prefixes
        self._on_change = on_change
        self._end: ClusterEnd | None = None
        self._has_read = False
        self._watched: set[str] = set()
        self._watch_error = ""

    def read(self) -> Snapshot:
        """
        Return the current keys.

        :raises CommandError: if they cannot be read.
        """
        end = self._connected()
        try:
            return end.run(self._read(end.clients))
        except CommandError as error:
            cause = error.__cause__
            is_final = isinstance(cause, RequestRejected) and not isinstance(
                cause, NoResponse
            )
            if is_final and not self._has_read:
                raise RejectedAtStart(error.text, error.status, error.hint) from None
            raise

    def is_empty_object(self, revision: int, name: str) -> bool:
        """Return whether a prefix had a placeholder that this user may read."""
        end = self._connected()
        read = end.clients.send(end.clients.v3.range, name[:-1], revision=revision)
        try:
            return any(is_placeholder(kv.value) for kv in end.run(read))
        except CommandError:
            return False

    def empty_prefix_error(self, prefix: str, advice: str = "") -> CommandError:
        """Return the error for a prefix that has no v3 keys."""
        cluster = self._connected().cluster
        return prefixes.empty_prefix_error(self._context, cluster, prefix, advice)

    def _connected(self) -> ClusterEnd:
        self._end = self._end or self._connect()
        return self._end

    def _connect(self) -> ClusterEnd:
        try:
            end = connect_end(self._context)
        except ClusterError as error:
            raise command_error(error) from error
        except CommandError as error:
            raise RejectedAtStart(error.text, error.status, error.hint) from None
        end.clients.report = lambda _: None  # The caller reports an outage once.
        return end

    async def _read(self, clients: ClusterClients) -> Snapshot:
        limit = prefixes.KEYS_MAX + 1
        reads = [Get(prefix(name), limit=limit) for name in self._prefixes]
        done = await clients.send(clients.v3.txn, then=reads)
        self._has_read = True
        for name in self._prefixes:
            if self._on_change is not None and name not in self._watched:
                self._watched.add(name)
                following = self._follow(clients, name, done.revision, self._on_change)
                Deferred.fromCoroutine(following)
        values = {kv.key: kv.value for listing in done.results for kv in listing}
        prefixes.check_key_count(len(values))
        return Snapshot(done.revision, values)

    async def _follow(
        self,
        clients: ClusterClients,
        name: str,
        revision: int,
        on_change: Callable[[], None],
    ) -> None:
        """Report changes until the watch fails. The next read then starts a new one."""
        watch = clients.v3.watch(prefix(name), after=revision)
        try:
            while True:
                await watch.next()
                on_change()
        except Closed:
            pass
        except ClientError as error:
            if str(error) != self._watch_error:
                self._watch_error = str(error)
                self._context.warn(f"kvctl: the watch of {name} failed: {error}")
            self._watched.remove(name)
            on_change()
        finally:
            watch.close()
