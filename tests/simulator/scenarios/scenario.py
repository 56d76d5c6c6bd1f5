"""A simulated cluster for tests that script their own sequence of events."""

from twisted.internet.defer import Deferred

from kvd.errors import KvdError, RequestError
from kvd.frontend.v3.calls import Caller, join_chunks
from kvd.store.v2.auth_codec import AuthRequest, encode_auth_request
from kvd.store.v2.commands import Command, Op, V2Identity, encode_command
from tests.simulator.cluster import CheckedCluster
from tests.simulator.simulated_member import Tuning
from tests.unit.store.v2.states import state_of


class Scenario:
    """A started cluster, with shortcuts for requests, faults and waiting."""

    def __init__(self, members=3, *, seed="named", factories=None, **tuning):
        self.cluster = CheckedCluster(
            seed,
            members,
            tuning=Tuning(**{"snapshot_count": 10_000, **tuning}),
            factories=factories,
        )
        self.network = self.cluster.network
        self.virtual_time = self.cluster.virtual_time
        self.cluster.start_all()

    # -- time ----------------------------------------------------------------

    def run(self, seconds):
        self.cluster.run(seconds)

    def until(self, condition, seconds=15.0):
        """Run until ``condition`` returns a true value, and return that value."""
        until = self.virtual_time.now + seconds
        while not (value := condition()):
            assert self.virtual_time.now < until, "timed out waiting for the condition"
            assert self.virtual_time.step(until), "the simulation has no more events"
            if self.cluster.problems:
                raise self.cluster.problems[0]
        return value

    # -- members -------------------------------------------------------------

    def machine(self, member_id):
        return self.cluster.machines[member_id]

    def member(self, member_id):
        """Wait until a member is serving, and return its process."""
        machine = self.machine(member_id)
        return self.until(lambda: machine.run and machine.run.ready and machine.run)

    def lead(self, among=None):
        """Wait for a leader that has applied its whole log, and return it."""

        def leader():
            run = self.cluster.leader()
            if run is None or (among and run.member_id not in among):
                return None
            status = run.raft.status()
            return run if status.applied == status.last_index else None

        return self.until(leader)

    def level(self):
        """
        Wait until all members serve at their highest feature level, which enables v3.
        """
        self.until(
            lambda: (
                all(
                    run.cluster.feature_level == run.machine.feature_level_max
                    for run in self.cluster.serving()
                )
                and len(self.cluster.serving()) == len(self.cluster.machines)
            )
        )

    def others(self, run):
        return [
            self.member(member_id)
            for member_id, machine in self.cluster.machines.items()
            if member_id != run.member_id and not machine.removed
        ]

    def isolate(self, *member_ids):
        rest = [other for other in self.cluster.machines if other not in member_ids]
        self.network.isolate(member_ids, rest)

    def heal(self):
        self.network.heal()

    def settle(self):
        """
        Run until all members have applied the same entries at the final feature level.
        """

        def same():
            runs = self.cluster.serving()
            up = [m for m in self.cluster.machines.values() if not m.removed]
            leader = self.cluster.leader()
            return (
                leader is not None
                and len(runs) == len(up)
                and len({run.node.applied_index for run in runs}) == 1
                and leader.raft.status().last_index == leader.node.applied_index
                and leader.cluster.feature_level
                == leader.cluster.supported_feature_level
            )

        self.until(same)
        runs = self.cluster.serving()
        assert len({state_of(run.v2) + state_of(run.auth) for run in runs}) == 1

    # -- requests ------------------------------------------------------------

    def submit(self, run, deferred_of):
        """
        Run a request in a member's process. Return a list that will hold the result.
        """
        results = []

        def begin():
            deferred: Deferred = deferred_of(run)
            deferred.addErrback(lambda failure: failure.value)
            deferred.addCallback(results.append)

        run.process.after(0, begin)
        return results

    def begin(self, run, op, key, value="", **fields):
        command = Command(op, key, value=value, **fields)
        return self.submit(
            run, lambda run: run.node.propose("v2", encode_command(command))
        )

    def rpc(self, run, name):
        return run.rpcs[f"/etcdserverpb.KV/{name}"]

    def call(self, run, name, **fields):
        """Call a v3 method, and return a list that will hold the response or error."""
        rpc = self.rpc(run, name)
        request = rpc.method.request(**fields)

        def begin(_):
            response = rpc.invoke(Caller(), request)
            return response.addCallback(
                lambda encoded: rpc.method.response.FromString(join_chunks(encoded))
            )

        return self.submit(run, begin)

    def result(self, run, name, **fields):
        responses = self.call(run, name, **fields)
        self.until(lambda: responses)
        if isinstance(responses[0], Exception):
            raise responses[0]
        return responses[0]

    def change_auth(self, run, change, by=None):
        """Change users, roles or the authentication setting, and return the result."""
        request = AuthRequest(by or V2Identity(), change)
        body = encode_auth_request(request)
        results = self.submit(run, lambda run: run.node.propose("auth", body))
        self.until(lambda: results)
        if isinstance(results[0], KvdError):
            raise results[0]
        return results[0].value

    def put(self, run, key, value, *, ttl=None):
        """Set a v2 key, wait until it is applied, and return the event."""
        expiration = None
        if ttl is not None:
            expiration = run.machine.clock.wall_time_ns() + int(ttl * 1e9)
        results = self.begin(run, Op.SET, key, value, expiration_ns=expiration)
        self.until(lambda: results)
        if isinstance(results[0], KvdError):
            raise results[0]
        return results[0].value

    def read(self, run, key):
        """Read a key with a linearizable read. Return None if it does not exist."""
        results = self.submit(run, lambda run: run.node.read_index())
        self.until(lambda: results)
        if isinstance(results[0], KvdError):
            raise results[0]
        return self.get(run, key)

    @staticmethod
    def get(run, key):
        """Read a key from a member's local state. Return None if it does not exist."""
        try:
            return run.v2.get(key, recursive=False, sorted=False)
        except RequestError as error:
            if error.code == 100:
                return None
            raise

    def value(self, run, key):
        event = self.get(run, key)
        return None if event is None else event.node.value

    def watch(self, run, since, *, stream=True, path="/"):
        """Start a watch, and return a list that collects its events."""
        notified = []
        watched = run.v2.watch(
            path, recursive=True, stream=stream, since=since, callback=notified.append
        )
        if watched.event is not None:
            notified.append(watched.event)
        return notified

    def actions(self, key):
        return self.cluster.event_log.actions(key)
