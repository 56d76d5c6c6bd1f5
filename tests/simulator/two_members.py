"""Two fake members on a simulated network, of which member 1 contacts member 2."""

from random import Random

from twisted.internet.defer import fail, succeed
from twisted.internet.protocol import Factory, Protocol

from kvd.base.after_reading import AfterReading
from kvd.errors import StorageError
from kvd.raft.messages import (
    Heartbeat,
)
from kvd.testing.clock import MachineClock, SimulatedProcess, VirtualTime
from tests.simulator.network import Network
from tests.simulator.peerport import PeerPort
from tests.simulator.transport import DialingTransport


class HelloClient(Protocol):
    def __init__(self):
        self.received = b""
        self.lost = False

    def connectionMade(self):
        self.transport.write(b"hello")

    def dataReceived(self, data):
        self.received += data

    def connectionLost(self, reason):
        self.lost = True


def url(member_id):
    return f"http://peer-{member_id}:2380"


def beat(number, to=2):
    return Heartbeat(to=to, sender=1, term=1, commit=0, round=number)


class Writer:
    def __init__(self):
        self.content = b""
        self.state = "open"

    def write(self, chunk):
        self.content += chunk
        return succeed(None)

    def commit(self):
        self.state = "committed"
        return succeed(None)

    def abort(self):
        self.state = "aborted"
        return succeed(None)


class FakeMember:
    """A fake member that acts as its own persistence and event handler."""

    def __init__(self, network, member_id):
        self.recorded = []
        self.member_id = member_id
        self.rejection = ""
        self.addresses = {url(member_id)}
        self.accepts_unknown_peers = False
        self.reader = None
        self.writers = []
        machine = MachineClock(network.virtual_time, epoch_ns=0)
        self.process = SimulatedProcess(
            network.virtual_time, machine, crashed=lambda: None
        )
        self.persistence = self.events = self
        self.after_reading = AfterReading(self.process)
        self.transport = DialingTransport(network, member_id, self.process)
        self.transport.owner = self
        network.endpoints[member_id] = self

    def rejection_reason(self, member_id):
        return self.rejection

    def replaced_disk_reason(self, hello):
        return ""

    def has_other_history(self, hello):
        return False

    def hello_for(self, member_id):
        return self.member_id

    def admits(self, hello):
        return self.accepts_unknown_peers or self.transport.knows(hello)

    def open_snapshot(self):
        if self.reader is None:
            return fail(StorageError("there is none"))
        return succeed(self.reader)

    def receive_snapshot(self, meta, size):
        self.writers.append(Writer())
        return self.writers[-1]

    def message_received(self, message):
        self.recorded.append(message)

    def peer_unreachable(self, member_id):
        self.recorded.append(("unreachable", member_id))

    def snapshot_sent(self, member_id, *, ok):
        self.recorded.append(("sent", member_id, ok))

    def removal_reported(self, member_id, reason):
        self.recorded.append(("removed", member_id, reason))


class MemberPair:
    """Two members and their peer ports on one simulated network."""

    def __init__(self, seed=1):
        self.virtual_time = VirtualTime()
        self.network = Network(self.virtual_time, Random(seed))
        self.one = FakeMember(self.network, 1)
        self.two = FakeMember(self.network, 2)
        for end in (self.one, self.two):
            end.transport.set_peers({1: (url(1),), 2: (url(2),)})
        self.ports = {}
        self.client_port, self.server_port = self.port(self.one), self.port(self.two)

    def port(self, member):
        return PeerPort(
            self.network,
            member.process,
            ports=self.ports,
            member_id=member.member_id,
            addresses=lambda: {member.member_id},
        )

    def beat(self, *rounds):
        self.one.transport.send([beat(number) for number in rounds])

    def dial(self, url=2):
        """Connect, and return the Deferred and a list that collects its outcome."""
        attempt = self.client_port.connect(url).connect(
            Factory.forProtocol(HelloClient)
        )
        outcomes = []
        attempt.addBoth(outcomes.append)
        return attempt, outcomes

    def run(self, seconds):
        self.virtual_time.run(self.virtual_time.now + seconds)
