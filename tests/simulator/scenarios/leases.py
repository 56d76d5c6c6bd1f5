"""Simulated members with leases, their clients, and a checker for lease guarantees."""

from functools import partial
from random import Random

from kvd.frontend.v3.calls import Caller
from kvd.frontend.v3.coroutine_calls import coroutine_rpcs
from kvd.frontend.v3.lease.service import Leases
from kvd.raft.messages import EntryKind
from kvd.replica.apply.applier import Applier
from kvd.replica.apply.request import decode_request
from kvd.replica.node.node import Node
from kvd.store.mvcc.results import ApplyResult
from kvd.store.protobuf.messages import (
    LeaseGrantRequest,
    LeaseKeepAliveRequest,
    LeaseKeepAliveResponse,
    Request,
)
from tests.simulator.member import Factories
from tests.simulator.scenarios.scenario import Scenario
from tests.support.service_context import service_context

NAME = "etcdserverpb.Lease"
SERVICE = f"/{NAME}/"
LATE_SECONDS = 12.0
"""The longest that a lease may outlive its TTL after all faults are reverted."""


class LeaseViolation(AssertionError):
    """A lease expired too early, or was reported alive after it was revoked."""


class LeaseChecker:
    """
    Tracks until when each lease is guaranteed, and when it was revoked.

    Both use virtual time. A guarantee counts from when the client sent its
    request.
    """

    def __init__(self, virtual_time):
        self.virtual_time = virtual_time
        self.until, self.ended = {}, {}
        self.broken = []
        self.kept = 0

    def promise(self, lease_id, *, requested, ttl):
        self.kept += 1
        self.until[lease_id] = max(requested + ttl, self.until.get(lease_id, 0.0))
        self._check(lease_id)

    def gone(self, lease_id, *, requested):
        """Record that a client was told that its lease does not exist."""
        if lease_id in self.until and lease_id not in self.ended:
            self.broken.append(
                f"lease {lease_id} is alive, and was said to be gone, "
                f"asked at {requested:.3f}"
            )

    def alive(self, lease_id, *, requested):
        """Record that a client was told that its lease is alive."""
        if self.ended.get(lease_id, requested) < requested:
            self.broken.append(
                f"lease {lease_id} ended at {self.ended[lease_id]:.3f}, and was said to"
                f" be alive, asked at {requested:.3f}"
            )

    def end(self, lease_id):
        """Record the first time that any member applied a lease's revocation."""
        if lease_id not in self.ended:
            self.ended[lease_id] = self.virtual_time.now
            self._check(lease_id)

    def _check(self, lease_id):
        until, ended = self.until.get(lease_id, 0.0), self.ended.get(lease_id)
        if ended is not None and ended < until:
            self.broken.append(
                f"lease {lease_id} ended at {ended:.3f}, promised until {until:.3f}"
            )


class Outlet:
    is_blocked = False

    def __init__(self, ended):
        self.responses, self._ended = [], ended

    def send(self, response):
        self.responses.append(LeaseKeepAliveResponse.FromString(response))

    def end(self, rejection=None):
        self._ended(self.responses, rejection)


class LeaseScenario(Scenario):
    """
    A simulated cluster in which each member process runs the Lease service.

    :param service: the service class, which mutation tests replace.
    """

    def __init__(self, members=3, *, service=Leases, checkpoints=False, **options):
        self.services, self.stores = {}, {}
        self._service = service
        self._checkpoints = checkpoints
        self.random = Random(f"leases {options.get('seed')}")
        factories = Factories(applier=self._applier, node=self._node)
        super().__init__(members, factories=factories, **options)
        self.promises = LeaseChecker(self.virtual_time)
        self._first_applied = self.cluster.first_applied
        self.cluster.first_applied = self._applied

    def _applied(self, entry, value):
        """Record lease revocations when the first member applies them."""
        self._first_applied(entry, value)
        if entry.kind is EntryKind.NORMAL and isinstance(value, ApplyResult):
            request = Request.FromString(decode_request(entry.data).body)
            if request.HasField("lease_revoke"):
                self.promises.end(request.lease_revoke.ID)

    def _applier(self, machines, cluster):
        (self._store,) = [machine for machine in machines if machine.name == "v3"]
        return Applier(machines, cluster)

    def _node(self, context, **options):
        node, clock = Node(context, **options), context.clock
        of_services = service_context(
            node,
            self._store,
            clock,
            parts={
                "after_reading": context.after_reading,
                "randbelow": self.random.randrange,
            },
            election_timeout=500,
            experimental_enable_lease_checkpoint=self._checkpoints,
        )
        service = self._service(of_services, lambda _caller, _request: None)
        service.start()
        self.services[node.member_id] = service
        self.stores[node.member_id] = self._store
        return node

    # -- calls ---------------------------------------------------------------

    def rpc(self, run, name):
        return coroutine_rpcs(NAME, self.services[run.member_id])[SERVICE + name]

    def grant(self, run, ttl, lease_id=0):
        requested = self.virtual_time.now
        response = self.result(run, "LeaseGrant", TTL=ttl, ID=lease_id)
        self.promises.promise(response.ID, requested=requested, ttl=response.TTL)
        return response.ID

    def keep_alive(self, run, lease_id):
        """Renew a lease once, and return a list that will hold the TTL or the error."""
        results = []
        requested = self.virtual_time.now

        def ended(responses, rejection):
            for response in responses:
                if response.TTL:
                    self.promises.alive(lease_id, requested=requested)
                    self.promises.promise(
                        lease_id, requested=requested, ttl=response.TTL
                    )
                else:
                    self.promises.gone(lease_id, requested=requested)
                results.append(response.TTL)
            if rejection is not None:
                results.append(rejection)

        def begin():
            rpc = self.rpc(run, "LeaseKeepAlive")
            stream = rpc.open(Caller(), Outlet(ended))
            stream.on_request(LeaseKeepAliveRequest(ID=lease_id))
            stream.on_half_close()

        run.process.after(0, begin)
        return results

    def renew(self, run, lease_id):
        results = self.keep_alive(run, lease_id)
        return self.until(lambda: results)[0]

    def members_with_lease(self, lease_id):
        """Return the IDs of the members on which the lease exists."""
        return [
            run.member_id
            for run in self.cluster.serving()
            if lease_id in self.stores[run.member_id].lessor.leases
        ]

    def check(self):
        if self.promises.broken:
            raise LeaseViolation(self.promises.broken[0])


class Client:
    """A client that repeatedly grants a lease and renews it through random members."""

    def __init__(self, scenario, random):
        self.scenario, self.random = scenario, random
        self.stopped = False
        self._later(self._grant)

    def _later(self, function, *args, seconds=0.3):
        self.scenario.virtual_time.after(seconds, function, *args)

    def _any(self):
        runs = self.scenario.cluster.serving()
        return self.random.choice(runs) if runs else None

    def _grant(self):
        run = self._any()
        if self.stopped:
            return
        if run is None:
            self._later(self._grant)
            return
        scenario, requested = self.scenario, self.scenario.virtual_time.now
        ttl = self.random.randrange(2, 6)
        lease_id = self.random.randrange(1, 2**63)
        request = LeaseGrantRequest(TTL=ttl, ID=lease_id)
        rpc = scenario.rpc(run, "LeaseGrant")

        def granted(_):
            scenario.promises.promise(lease_id, requested=requested, ttl=ttl)
            self._later(self._renew, lease_id, ttl, self.random.randrange(12))

        def begin():
            rpc.unary(Caller(), request).addCallbacks(granted, lambda _: None)

        run.process.after(0, begin)
        self._later(self._grant, seconds=2.0 + 4.0 * self.random.random())

    def _renew(self, lease_id, ttl, times):
        run = self._any()
        if times and run is not None and not self.stopped:
            self.scenario.keep_alive(run, lease_id)
            seconds = ttl * self.random.random()
            self._later(self._renew, lease_id, ttl, times - 1, seconds=seconds)


def run_lease_scenario(seed, *, nemesis, names, seconds=40.0, clients=6, **options):
    """
    Run lease clients under faults, then heal and wait for all leases to expire.

    :raises LeaseViolation: a lease expired early, or never expires.
    """
    scenario = LeaseScenario(3, seed=f"leases {seed}", **options)
    scenario.lead()
    scenario.level()
    random = Random(f"lease clients {seed}")
    running = [Client(scenario, random) for _ in range(clients)]
    faults = nemesis(scenario.cluster, random, names=names, pause_seconds=2.0)
    faults.start()
    scenario.run(seconds)
    faults.stop()
    for client in running:
        client.stopped = True
    scenario.cluster.heal()
    scenario.check()
    scenario.run(6.0 + LATE_SECONDS)
    scenario.check()
    scenario.settle()
    for member_id, store in scenario.stores.items():
        if store.lessor.leases:
            raise LeaseViolation(f"leases of member {member_id} do not end")
    return scenario


run_with_faults = partial(
    run_lease_scenario,
    names=(
        "partition",
        "one_way_cut",
        "pause",
        "kill",
        "transfer",
        "drop",
        "slow_disk",
    ),
)
