"""A harness for calling v3 services on a real node and state machine."""

import itertools
from contextlib import contextmanager

from twisted.internet.task import Clock

from kvd.base.after_reading import AfterReading
from kvd.config import Config
from kvd.frontend.v3.auth.authorization import Authorization
from kvd.frontend.v3.auth.simple_tokens import SimpleTokens
from kvd.frontend.v3.calls import Caller, join_chunks
from kvd.frontend.v3.failures import translate_error
from kvd.net.admission.control import AdmissionControl
from kvd.store.mvcc.machine import V3
from kvd.store.v2.auth import AuthStore
from kvd.store.v2.machine import V2
from tests.support.client_port import NOW_NS
from tests.support.service_context import service_context
from tests.support.stepped_node import OWN, PEER, SteppedNode


class ServiceHarness:
    """
    Calls the methods of one v3 service.

    :ivar rpcs: the service's RPC table, which the test's fixture sets.
    """

    def __init__(self, cost_seconds=None, members=(OWN, PEER), **options):
        auth = AuthStore()
        self.v3 = V3()
        self.v2 = V2(auth=auth, accounts=lambda: self.v3.accounts)
        self.clock = Clock()
        after_reading = AfterReading(self.clock)
        config = Config(**{"quota_backend_bytes": -1, **options})
        admission = AdmissionControl(self.clock, after_reading, config, cost_seconds)
        machines = [auth, self.v2, self.v3]
        self.member = SteppedNode(
            config, machines, admission, self.wall_time_ns, members
        )
        self.node = self.member.node
        self.randoms = itertools.count()
        parts = {
            "admission": admission,
            "after_reading": after_reading,
            "wall_time_ns": self.wall_time_ns,
            "randbelow": lambda limit: next(self.randoms) % limit,
        }
        self.context = service_context(
            self.node,
            self.v3,
            self.clock,
            parts=parts,
            v2=self.v2,
            **options,
        )
        self.scheduler = self.context.scheduler
        self.tokens = SimpleTokens(self.context)
        self.authorization = Authorization(self.context, self.tokens)
        self.caller = Caller()
        self.rpcs = {}

    def wall_time_ns(self):
        return NOW_NS + int(self.clock.seconds() * 1e9)

    @contextmanager
    def client(self, address):
        """Charge the calls in this block to a new connection from an address."""
        previous = self.scheduler.switch_flow(
            self.context.admission.track_connection(address)
        )
        try:
            yield
        finally:
            self.scheduler.switch_flow(previous)

    def start(self, method, request):
        """Start a call, and return a list that will receive its response or error."""
        (path,) = [
            candidate for candidate in self.rpcs if candidate.endswith(f"/{method}")
        ]
        outcome = []
        kind = self.rpcs[path].method.response
        self.rpcs[path].invoke(self.caller, request).addCallbacks(
            lambda data: outcome.append(kind.FromString(join_chunks(data))),
            lambda failure: outcome.append(translate_error(failure.value)),
        )
        return outcome

    def call(self, method, request):
        outcome = self.start(method, request)
        for _ in range(100):
            if outcome:
                break
            self.member.iterate()
            self.clock.advance(0)
        (result,) = outcome
        return result
