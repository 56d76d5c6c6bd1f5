"""A fake JSON gateway for v3 client tests, in which the test controls each response."""

import json
from base64 import b64encode

from kvd.client.v3 import Client
from tests.unit.client.cluster import A, B, C, FakeCluster


class FakeGateway(FakeCluster):
    """A fake treq client that records v3 requests instead of sending them."""

    def client(self, *endpoints, **options):
        return Client(self.clock, endpoints or (A, B, C), http=self, **options)

    @property
    def message(self):
        """The last request's message."""
        return json.loads(self.last.body)

    @property
    def methods(self):
        """The methods that were called, in that order."""
        return [request.target.removeprefix("/v3/") for request in self.requests]

    def respond(self, revision=9, **fields):
        """Send a successful response to the last request."""
        self.last.reply_with(200, {"header": {"revision": str(revision)}, **fields})

    def respond_to_txn(self, *responses, revision=9):
        """Respond to the last request as a transaction that succeeded."""
        self.respond(revision, succeeded=True, responses=responses)

    def refuse(self, status, code, text):
        """Reject the last request in the error format of etcd 3.4 and 3.5."""
        self.last.reply_with(status, {"error": text, "message": text, "code": code})


def b64(text):
    return b64encode(text.encode()).decode()


def kv(key, value="v", revision=5, **fields):
    """The server's JSON for a key with its value."""
    return {
        "key": b64(key),
        "create_revision": str(revision),
        "mod_revision": str(revision),
        "version": "1",
        "value": b64(value),
        **fields,
    }


def deleted(key, revision):
    """The server's JSON for a removed key."""
    return {"key": b64(key), "mod_revision": str(revision)}


def line(revision, *events, **fields):
    """A response of a watch's stream, as the gateway writes it."""
    found = {"header": {"revision": str(revision)}, **fields}
    if events:
        found["events"] = list(events)
    return json.dumps({"result": found}).encode() + b"\n"


PUT = {"response_put": {"header": {"revision": "9"}}}
OLD_TOKEN = 401, 16, "etcdserver: invalid auth token"
NO_USERS = 412, 9, "etcdserver: authentication is not enabled"
