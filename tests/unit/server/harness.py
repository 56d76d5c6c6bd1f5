"""A member's service on a fake reactor, ports, worker and process."""

import errno
from random import Random

import attrs
import pytest
from twisted.internet.defer import Deferred, succeed
from twisted.internet.error import CannotListenError, ConnectionDone
from twisted.internet.testing import MemoryReactorClock, StringTransport
from twisted.logger import globalLogPublisher
from twisted.python.failure import Failure

from kvd.base.histogram import Histogram
from kvd.config import Config
from kvd.server.service import KvdService
from kvd.store.membership.directory_ids import InitialMembers
from kvd.store.membership.feature_level import NEWEST
from kvd.testing.disk import SimulatedDisk
from tests.support import clock_steps

CONFIG = Config(
    data_dir="/data",
    listen_client_urls=("http://127.0.0.1:2379",),
    listen_peer_urls=("http://127.0.0.1:2380", "http://[::1]:2380"),
)
THREE = attrs.evolve(
    CONFIG,
    initial_cluster=(
        ("default", ("http://localhost:2380",)),
        ("second", ("http://10.0.0.2:2380",)),
        ("third", ("http://third.example:2380",)),
    ),
)


class Port:
    """A fake listening port."""

    def __init__(self, host, port, factory):
        self.where = (host, port)
        self.factory = factory
        self.reading = True
        self.closed = False

    def startReading(self):
        self.reading = True

    def stopReading(self):
        self.reading = False

    def stopListening(self):
        self.closed = True
        self.factory.doStop()
        return succeed(None)


class Reactor(MemoryReactorClock):
    """A fake reactor whose ports can be marked as in use, or paused."""

    def __init__(self):
        super().__init__()
        self.taken = set()
        self.ports = {}

    def callFromThread(self, do):
        self.callLater(0, do)

    def listenTCP(self, port, factory, backlog=50, interface=""):
        if port in self.taken:
            problem = OSError(errno.EADDRINUSE, "Address already in use")
            raise CannotListenError(interface, port, problem)
        factory.doStart()
        opened = self.ports[interface, port] = Port(interface, port, factory)
        return opened


class Worker:
    """A fake worker thread that runs each job in the next reactor iteration."""

    def __init__(self, clock):
        self.clock = clock
        self.stopped = False
        self.held = False
        self.hold_when = lambda: False
        self.jobs = []

    def call(self, job):
        done = Deferred()
        self.call_with_callback(done.callback, job)
        return done

    def call_with_callback(self, notified, job):
        self.jobs.append((job, notified))
        self.clock.callLater(0, self._next)

    def _next(self):
        if self.held:
            return
        job, reported = self.jobs.pop(0)
        try:
            result = job()
            self.held = self.hold_when()
        except BaseException as error:
            reported(Failure(error))
        else:
            reported(result)

    def release(self):
        self.held = False
        for _ in list(self.jobs):
            self._next()

    def stop(self):
        self.stopped = True
        done = Deferred()
        self.clock.callLater(0, done.callback, None)
        return done


class Process:
    """A process that records the service's calls."""

    command_line = ()
    gc_pauses = (Histogram((1.0,)),)
    iteration_times = None

    def __init__(self, room=None):
        self.output = []
        self.capacity = room

    def set_log_level(self, level):
        self.output.append(level)
        return True

    def starting(self):
        """Do nothing, since there are no signals and no launcher."""

    stopped = starting

    def prepare(self, *, sockets_per_client=1):
        self.output.append("prepare")
        return self.capacity

    def on_hangup(self, callback):
        self.hangup = callback

    def track_client_memory(self, used_bytes):
        self.client_bytes = used_bytes

    def on_memory_freed(self):
        self.output.append("freed")

    def waiting(self, what):
        """Do nothing, since tests check the server log instead."""

    def serving(self):
        self.output.append("serving")

    def end(self, status):
        self.output.append(status)


class MemberHarness:
    """A fake machine on which a member can be started and restarted."""

    def __init__(self, config=CONFIG):
        self.config = config
        self.disk = SimulatedDisk(Random(1))
        self.reactor = Reactor()
        self.lines = []

    def start(self, config=None, *, reactor=None, capacity=None, **others):
        self.reactor = reactor or Reactor()
        self.process = Process(capacity)
        self.worker = Worker(self.reactor)
        self.service = KvdService(
            reactor=self.reactor,
            config=config or self.config,
            process=self.process,
            disk=self.disk,
            worker=self.worker,
            **others,
        )
        self.service.startService()
        self.run_next_call()  # startService only schedules the start.
        return self.service

    def run(self, seconds=3.0):
        for _ in range(int(seconds / 0.01)):
            self.reactor.advance(0.01)

    def run_next_call(self):
        """Run only the next scheduled call, unlike ``advance``, which runs all."""
        clock_steps.run_next_call(self.reactor)

    def stop(self):
        ended = []
        self.service.stopService().addCallback(ended.append)
        for _ in range(300):
            if ended:
                return
            self.reactor.advance(0.05)
        pytest.fail("the service does not stop")

    def fetch(self, request, port=2379):
        port = self.reactor.ports["127.0.0.1", port]
        assert port.reading
        protocol = port.factory.buildProtocol(None)
        transport = Transport(protocol, self.reactor)
        protocol.makeConnection(transport)
        protocol.dataReceived(request)
        self.run(0.2)
        return transport.value()

    def line(self, *, level, text):
        matches = [line for line in self.lines if line[0] == level and text in line[1]]
        assert len(matches) == 1, (text, self.lines)
        return matches[0][1]


class Transport(StringTransport):
    """A fake transport that reports its closing in a later reactor iteration."""

    def __init__(self, protocol, clock):
        super().__init__()
        self._protocol = protocol
        self._clock = clock

    def loseConnection(self):
        if not self.disconnecting:
            self.disconnecting = True
            gone = Failure(ConnectionDone())
            self._clock.callLater(0, self._protocol.connectionLost, gone)

    abortConnection = loseConnection


def recording_log(harness, *namespaces):
    """Yield a harness, and add the log events of these namespaces to its ``lines``."""

    def observe(event):
        if str(event.get("log_namespace", "")).startswith(namespaces):
            text = event["log_format"].format(**event)
            harness.lines.append((event["log_level"].name, text))

    globalLogPublisher.addObserver(observe)
    yield harness
    globalLogPublisher.removeObserver(observe)


PUT = (
    b"PUT /v2/keys/a HTTP/1.1\r\nHost: x\r\nContent-Length: 7\r\n"
    b"Content-Type: application/x-www-form-urlencoded\r\n\r\nvalue=1"
)
GET = b"GET /v2/keys/a HTTP/1.1\r\nHost: x\r\n\r\n"


class FakeAgreement:
    """A fake ``BootstrapAgreement`` with a fixed result."""

    def __init__(self, response):
        self.response = response

    def __call__(self, **_asked):
        return self

    async def agree(self):
        return await self.response


def skip_bootstrap_agreement(monkeypatch, response=None):
    """Make the bootstrap agreement succeed, although no peer is reachable afterward."""
    response = response or succeed(InitialMembers({1: 0xF1, 2: 0xF2, 3: 0xF3}, NEWEST))
    monkeypatch.setattr(
        "kvd.bootstrap.start.BootstrapAgreement", FakeAgreement(response)
    )


METRICS = b"GET /metrics HTTP/1.1\r\nHost: x\r\n\r\n"
