"""Two in-memory clusters with separate clocks, for migration tests."""

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from kvd.cli.kvctl.commands.move.migration import Migration
from kvd.cli.kvctl.commands.move.migrator import StoreMigrator
from kvd.cli.kvctl.transfer.clients import LIMITS, ClusterClients
from kvd.cli.kvctl.transfer.hidden_keys import HiddenNames
from kvd.cli.kvctl.transfer.v2_store import V2Store
from kvd.cli.kvctl.transfer.v3_store import LeaseMirror, V3Store
from kvd.client.v3 import prefix
from kvd.testing import InMemoryMember

STEP_SECONDS = 0.05
STEPS_MAX = 4000


class Cluster:
    """
    A single-member cluster that is the source or target of a migration.

    :ivar v2: the test's own client, separate from the migration's.
    """

    def __init__(self, name, report, limits=LIMITS):
        self.member = InMemoryMember()
        self.v2, self.v3 = self.member.client(), self.member.v3_client()
        clients = self.member.client, self.member.v3_client
        self.side = ClusterClients(
            name, *(make(limits=limits) for make in clients), report
        )

    def result_of(self, awaited):
        return self.member.result_of(awaited)

    def values_by_key(self):
        """All keys of the v3 API, with their values as text."""
        found = self.result_of(self.v3.range(prefix("")))
        return {
            kv.key.decode(errors="surrogateescape"): kv.value.decode(
                errors="surrogateescape"
            )
            for kv in found.kvs
        }

    def tree(self):
        """Return all v2 keys with their values. A directory's value is None."""
        return {
            node.key: node.value for node in self.result_of(self.v2.ls(recursive=True))
        }


class TwoClusters:
    """
    A source cluster and a target cluster.

    :ivar messages: the messages that the migration has reported.
    """

    def __init__(self, limits=LIMITS):
        self.messages = []
        self.source = Cluster("source", self.messages.append, limits)
        self.target = Cluster("target", self.messages.append, limits)

    def close(self):
        for cluster in (self.source, self.target):
            cluster.member.close()

    def move(self, *apis, when_equal=True, back=False, advance=None, quiet=0):
        """
        Create a migration for the given API versions (2, 3) or hidden v2 key names.
        """
        results = self.source.side, self.target.side
        source, target = reversed(results) if back else results
        leases = LeaseMirror(source, target)
        hidden = HiddenNames(api for api in apis if isinstance(api, str))
        stores = {
            2: (V2Store(source, "/", hidden), V2Store(target, "/", hidden)),
            3: (V3Store(source, leases), V3Store(target, leases)),
        }
        clock = source.v3.clock
        movers = [StoreMigrator(*stores[api], clock) for api in apis if api in stores]
        return Migration(
            movers, leases, clock, self.messages.append, when_equal, advance, quiet
        )

    def pass_time(self):
        """Advance both clusters' clocks by one step."""
        for cluster in (self.source, self.target):
            cluster.member.advance(STEP_SECONDS)

    def until(self, condition):
        """Advance time until the condition is true."""
        for _ in range(STEPS_MAX):
            if condition():
                return
            self.pass_time()
        raise AssertionError(f"it did not come; told: {self.messages}")

    def start(self, awaited):
        """Start a coroutine, and return a list that will receive its result."""
        results = []
        Deferred.fromCoroutine(awaited).addBoth(results.append)
        return results

    def finish(self, results):
        self.until(lambda: results)
        if isinstance(results[0], Failure):
            results[0].raiseException()
        return results[0]

    def run_migration(self, move, **claim):
        """Run a migration to completion."""
        self.finish(
            self.start(move.prepare_target(**{"delete_others": False, **claim}))
        )
        self.finish(self.start(move.run()))
        return move
