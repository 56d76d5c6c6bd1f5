"""A peer that sends raw bytes to a member's transport."""

from twisted.protocols import amp

from kvd.replica.transport.commands import Hello
from kvd.replica.transport.settings import PROTOCOL_VERSION


class RawPeerClient:
    """A client that writes arbitrary bytes to a member's peer port."""

    def __init__(self, cluster, member):
        self.cluster = cluster
        self.url = member.url
        self.received = bytearray()
        self.closed = False
        cluster.network.connect(self, member.url)
        self.stream = cluster.network.connections[-1][1]

    def buildProtocol(self, addr):
        return self

    def makeConnection(self, transport):
        self.transport = transport

    def dataReceived(self, data):
        self.received += data

    def connectionLost(self, reason):
        self.closed = True

    def write(self, data):
        self.stream.write(data)
        # Keep the member that this client impersonates from reconnecting meanwhile.
        listening = self.cluster.network.listening
        factory = listening.pop(self.url)
        self.cluster.run(0.01)
        listening[self.url] = factory
        return self

    def hello(self, *, later_fields=0, **changes):
        values = {
            "newest": PROTOCOL_VERSION,
            "oldest": PROTOCOL_VERSION,
            "cluster": 0xC1,
            "member": 2,
            "expected": 1,
            "purpose": b"messages",
            "ping_milliseconds": 500,
        }
        values.update(changes)
        box = Hello.makeArguments(values, None)
        box[b"_command"], box[b"_ask"] = b"Hello", b"1"
        box.update({b"later%d" % item: b"x" * 100 for item in range(later_fields)})
        return self.write(box.serialize())

    def hello_response(self):
        """Parse the first received AMP box as a Hello response."""
        return Hello.parseResponse(amp.parseString(bytes(self.received))[0], None)
