"""A member whose client API is mounted in a Twisted Web site."""

import re

from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.settings import SettingCodes
from twisted.internet.address import IPv4Address
from twisted.internet.task import Clock
from twisted.internet.testing import StringTransport
from twisted.web import http
from twisted.web.resource import Resource
from twisted.web.server import Site

from kvd.embedding.mounted import MemberResource
from kvd.store.v2.commands import Command, Op, encode_command
from tests.unit.embedding.inprocess_helpers import EmbeddedMember


class Transport(StringTransport):
    """A fake transport that records its producer and whether it was closed."""

    def __init__(self):
        super().__init__(peerAddress=IPv4Address("TCP", "10.9.8.7", 6))
        self.aborted = False

    def abortConnection(self):
        self.aborted = True


def http2_server(site):
    """Return Twisted's HTTP/2 protocol for one connection to a site."""
    server = http.H2Connection(site.reactor)
    server.requestFactory, server.site, server.factory = site.requestFactory, site, site
    return server


class Http2Client:
    """An in-memory HTTP/2 connection to a site, which may send invalid requests."""

    def __init__(self, site):
        self.transport, self.server = Transport(), http2_server(site)
        self.server.makeConnection(self.transport)
        self.h2 = H2Connection(H2Configuration(validate_outbound_headers=False))
        self.h2.initiate_connection()

    def open_huge_window(self):
        self.h2.update_settings({SettingCodes.INITIAL_WINDOW_SIZE: 1 << 30})
        self.h2.increment_flow_control_window(1 << 30)
        return self

    def request(self, method, target):
        fields = {":method": method, ":scheme": "https", ":authority": "kvd"}
        stream = self.h2.get_next_available_stream_id()
        self.h2.send_headers(stream, [*fields.items(), (":path", target)], True)
        self.flush()
        return self

    def flush(self):
        self.server.dataReceived(self.h2.data_to_send())

    def events(self, kind):
        """Consume the site's output, and return its events of one kind."""
        self.server.site.reactor.advance(0)
        events = self.h2.receive_data(self.transport.value())
        self.transport.clear()
        return [event for event in events if isinstance(event, kind)]


class MountedMember(EmbeddedMember):
    """A ``twisted.web`` site with a member mounted at ``/kvd`` or another path."""

    def __init__(self, *, place="/kvd", calls=None, **options):
        super().__init__(**options)
        resource = MemberResource(calls or self.site)
        for name in reversed(place.encode().split(b"/")[1:]):
            above = Resource()
            above.putChild(name, resource)
            resource = above
        self.place = place
        self.web = Site(resource, reactor=Clock())

    def connect(self):
        channel = self.web.buildProtocol(IPv4Address("TCP", "10.9.8.7", 6))
        transport = Transport()
        channel.makeConnection(transport)
        return channel, transport

    def fetch(self, data):
        """Send raw bytes to the site, and return its raw response."""
        channel, transport = self.connect()
        channel.dataReceived(data)
        self.port.settle()
        return transport.value()

    def request_port(self, *request, **options):
        """Send a request to the member's own port, and return the response."""
        output, _ = self.port.fetch(_request("", *request, **options))
        return _without_date(output)

    def request_site(self, *request, **options):
        """Send a request to the site under the mount point, and return the response."""
        return _without_date(self.fetch(_request(self.place, *request, **options)))

    def request_both(self, *request, **options):
        return self.request_port(*request, **options), self.request_site(
            *request, **options
        )

    def put(self, key, value):
        command = Command(Op.SET, f"/{key}", value=value)
        self.port.node.propose("v2", encode_command(command))
        self.member.iterate()


def _request(place, method, target, head="", body="", version="1.1"):
    host = "" if "Host:" in head or version == "1.0" else "Host: kvd\r\n"
    if body:
        head += f"Content-Length: {len(body)}\r\n"
    text = f"{method} {place}{target} HTTP/{version}\r\n{host}{head}\r\n{body}"
    return text.encode("utf-8", "surrogateescape")


def _without_date(output):
    return re.sub(rb"Date: [^\r]+", b"Date: now", output)
