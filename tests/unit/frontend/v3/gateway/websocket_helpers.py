"""A WebSocket client for the gateway."""

import json

from wsproto import events
from wsproto.connection import CLIENT, Connection

HANDSHAKE = {
    "Host": "kvd",
    "Upgrade": "WebSocket",
    "Connection": "keep-alive, Upgrade",
    "Sec-WebSocket-Key": "dGhlIHNhbXBsZSBub25jZQ==",  # the example in RFC 6455 1.3
    "Sec-WebSocket-Version": "13",
}


class Socket:
    """A WebSocket client of an in-memory port."""

    def __init__(self, port, path="watch", headers=None, early=b""):
        self.port, self.client = port, port.connect()
        self.wire, self.protocol = self.client.wire, Connection(CLIENT)
        fields = HANDSHAKE | (headers or {})
        lines = "".join(f"{name}: {value}\r\n" for name, value in fields.items())
        self.write(f"GET /v3/{path} HTTP/1.1\r\n{lines}\r\n".encode() + early)
        head, _, rest = bytes(self.wire.written).partition(b"\r\n\r\n")
        self.status, self.head = int(head.split()[1]), head.decode()
        self.wire.written[:] = rest

    def write(self, data):
        self.client.send(data)
        self.port.settle()

    def send(self, *items):
        items = [events.TextMessage(i) if isinstance(i, str) else i for i in items]
        self.write(b"".join(map(self.protocol.send, items)))
        return self

    def read(self):
        """Return the parsed JSON messages, pong events and close codes that arrived."""
        self.port.settle()
        self.protocol.receive_data(bytes(self.wire.written))
        self.wire.written.clear()
        found, text = [], ""
        for event in self.protocol.events():
            if isinstance(event, events.TextMessage):
                text += event.data
                if event.message_finished:
                    found.append(json.loads(text))
                    text = ""
            else:
                found.append(getattr(event, "code", event))
        assert not text
        return found
