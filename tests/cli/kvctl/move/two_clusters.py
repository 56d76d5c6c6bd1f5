"""Two clusters in memory, each with a time of its own, and a move between them."""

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
    One side of a move: a cluster of one member.

    :ivar v2: a client of the test; the move has its own ones.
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
        """All keys of the v2 API, with their values; None: a directory."""
        return {node.key: node.value for node in self.do(self.v2.ls(recursive=True))}


class TwoClusters:
    """
    A source and a target.

    :ivar told: what the move has said.
    """

    def __init__(self, limits=LIMITS):
        self.told = []
        self.source = Cluster("source", self.told.append, limits)
        self.target = Cluster("target", self.told.append, limits)

    def close(self):
        for each in (self.source, self.target):
            each.member.close()

    def move(self, *apis, when_equal=True, back=False, advance=None, quiet=0):
        """A move of the keys of these APIs, or of hidden keys by their names, from one to the other."""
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
        """Let a moment pass in both clusters."""
        for each in (self.source, self.target):
            each.member.advance(STEP_SECONDS)

    def until(self, holds):
        """Let time pass until something holds."""
        for _ in range(STEPS_MAX):
            if holds():
                return
            self.pass_time()
        raise AssertionError(f"it did not come; told: {self.told}")

    def begin(self, awaited):
        """Begin something that needs both clusters; returns the list of its result."""
        ends = []
        Deferred.fromCoroutine(awaited).addBoth(ends.append)
        return ends

    def finish(self, ends):
        self.until(lambda: ends)
        if isinstance(ends[0], Failure):
            ends[0].raiseException()
        return ends[0]

    def moved(self, move, **claim):
        """Carry out a whole move."""
        self.finish(self.begin(move.claim_target(**{"delete_others": False, **claim})))
        self.finish(self.begin(move.run()))
        return move
