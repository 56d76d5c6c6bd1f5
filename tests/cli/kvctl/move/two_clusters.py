"""Two in-memory clusters with separate clocks, for migration tests."""

from __future__ import annotations

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from kvd.cli.kvctl.move.command import LIMITS
from kvd.cli.kvctl.move.migration import Migration
from kvd.cli.kvctl.move.migrator import StoreMigrator
from kvd.cli.kvctl.transfer.clients import ClusterClients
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

    def __init__(self, name, tell, limits=LIMITS):
        self.member = InMemoryMember()
        self.v2, self.v3 = self.member.client(), self.member.v3_client()
        clients = self.member.client, self.member.v3_client
        self.side = ClusterClients(
            name, *(make(limits=limits) for make in clients), tell
        )

    def do(self, awaited):
        return self.member.result_of(awaited)

    def values_by_key(self):
        """All keys of the v3 API, with their values as text."""
        found = self.do(self.v3.range(prefix("")))
        return {kv.name: kv.text for kv in found.kvs}

    def tree(self):
        """Return all v2 keys with their values. A directory's value is None."""
        return {node.key: node.value for node in self.do(self.v2.ls(recursive=True))}


class TwoClusters:
    """
    A source cluster and a target cluster.

    :ivar told: the messages that the migration has reported.
    """

    def __init__(self, limits=LIMITS):
        self.told = []
        self.source = Cluster("source", self.told.append, limits)
        self.target = Cluster("target", self.told.append, limits)

    def close(self):
        for each in (self.source, self.target):
            each.member.close()

    def move(self, *apis, when_equal=True, back=False, advance=None, quiet=0):
        """
        Create a migration for the given API versions (2, 3) or hidden v2 key names.
        """
        ends = self.source.side, self.target.side
        source, target = reversed(ends) if back else ends
        leases = LeaseMirror(source, target)
        stores = {
            2: (V2Store(source), V2Store(target)),
            3: (V3Store(source, leases), V3Store(target, leases)),
        }
        for top in set(apis) - stores.keys():
            stores[top] = V2Store(source, top), V2Store(target, top)
        clock = source.v3.clock
        movers = [StoreMigrator(*stores[api], clock) for api in apis]
        return Migration(
            movers, leases, clock, self.told.append, when_equal, advance, quiet
        )

    def pass_time(self):
        """Advance both clusters' clocks by one step."""
        for each in (self.source, self.target):
            each.member.advance(STEP_SECONDS)

    def until(self, holds):
        """Advance time until the condition is true."""
        for _ in range(STEPS_MAX):
            if holds():
                return
            self.pass_time()
        raise AssertionError(f"it did not come; told: {self.told}")

    def begin(self, awaited):
        """Start a coroutine, and return a list that will receive its result."""
        ends = []
        Deferred.fromCoroutine(awaited).addBoth(ends.append)
        return ends

    def finish(self, ends):
        self.until(lambda: ends)
        if isinstance(ends[0], Failure):
            ends[0].raiseException()
        return ends[0]

    def moved(self, move, **claim):
        """Run a migration to completion."""
        self.finish(self.begin(move.claim_target(**{"delete_others": False, **claim})))
        self.finish(self.begin(move.run()))
        return move
