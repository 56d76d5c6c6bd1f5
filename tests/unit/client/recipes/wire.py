"""Observes and disturbs the requests between a client and an in-memory member."""

import json

from twisted.internet.defer import CancelledError, Deferred, fail, succeed
from twisted.internet.error import ConnectError, ConnectionLost
from twisted.internet.task import deferLater
from twisted.python.failure import Failure
from twisted.web.client import ResponseNeverReceived

from kvd.client import Closed
from kvd.client.v3 import Put, prefix
from tests.unit.client.cluster import FakeResponse

LOSSES = ("lose response", "late")
"""
The faults after which the client cannot know whether its request was applied.

A late request looks like one that was lost, until the test delivers it.
"""
FAULTS = (*LOSSES, "refuse")


class _Canned(FakeResponse):
    def __init__(self, code, body):
        super().__init__(code, {})
        self._body = body

    def deliverBody(self, protocol):
        super().deliverBody(protocol)
        self.send_chunk(self._body)
        self.end()


class Wire:
    """
    A treq client that forwards to a member, unless a fault applies.

    :ivar methods: the v3 method of each request so far.
    :ivar received_bytes: the size of all responses so far, except those of watches.
    :ivar outage: a fault for all requests, or None.
    :ivar broken: a fault for all requests of a method, by its name.
    :ivar delay_seconds: the time that a request without a fault takes to arrive.
    """

    def __init__(self, member):
        self._member = member
        self._planned = {}
        self._late = []
        self._paused = []
        self.methods = []
        self.received_bytes = 0
        self.outage = None
        self.broken = {}
        self.delay_seconds = 0

    def plan(self, *faults, skip=0):
        """Apply faults to consecutive requests, after letting ``skip`` of them pass."""
        self._planned.update(enumerate(faults, len(self.methods) + skip))

    def reset(self):
        assert not self._planned, "a planned fault did not occur"
        self.methods, self.received_bytes = [], 0

    def deliver_late_requests(self):
        """Let the member receive the requests that the fault ``late`` held back."""
        while self._late:
            self._member.result_of(self._late.pop(0)())

    def resume_oldest(self):
        """Like :meth:`resume`, but for only one request or response."""
        self._paused.pop(0).callback(None)
        self._member.settle()

    def resume(self):
        """Deliver what the faults ``pause`` and ``pause response`` held back."""
        while self._paused:
            self._paused.pop(0).callback(None)
        self._member.settle()

    def request(self, method, url, **options):
        name = url.partition("/v3/")[2]
        fault = self._planned.pop(len(self.methods), self.broken.get(name, self.outage))
        self.methods.append(name)

        def send(_=None):
            pending = self._member.http.request(method, url, **options)
            return pending if name == "watch" else pending.addCallback(self._read)

        lost = Failure(ResponseNeverReceived([Failure(ConnectionLost())]))
        match fault:
            case None if self.delay_seconds:
                return deferLater(self._member.reactor, self.delay_seconds, send)
            case None:
                return send()
            case "pause":
                self._paused.append(Deferred())
                return self._paused[-1].addCallback(send)
            case "pause response":
                self._paused.append(resumed := Deferred())
                return send().addCallback(lambda it: resumed.addCallback(lambda _: it))
            case "refuse":
                return fail(ConnectError())
            case "deny":
                error = {"message": "etcdserver: permission denied", "code": 7}
                return succeed(_Canned(403, json.dumps(error).encode()))
            case "buffer body":
                return succeed(FakeResponse(200, {}))
            case "garble":
                return succeed(_Canned(200, b"hello"))
            case "lose response" if name != "watch":
                return send().addCallback(lambda _: lost)
            case "late" if name != "watch":
                self._late.append(send)
        return fail(lost)

    def _read(self, response):
        def replay(body):
            self.received_bytes += len(body)
            return _Canned(response.code, body)

        return response.content().addCallback(replay)


class Store:
    """Reads and changes the member's keys as another client would."""

    def __init__(self, member, client):
        self._member = member
        self._client = client

    def _run(self, pending):
        result = self._member.result_of(pending)
        self._member.settle()
        return result

    def put(self, key, value, **options):
        return self._run(self._client.put(key, value, **options))

    def put_all(self, pairs):
        """Create many keys, a hundred in each revision."""
        puts = [Put(key, value) for key, value in pairs]
        for start in range(0, len(puts), 100):
            self._run(self._client.txn(then=puts[start : start + 100]))

    def delete(self, keys):
        self._run(self._client.delete(keys))

    def get(self, key):
        return self._run(self._client.get(key))

    def values(self, start):
        listing = self._run(self._client.range(prefix(start)))
        return {kv.name: kv.text for kv in listing}

    def leases(self):
        response = self._run(self._client.call("lease/leases", {}, reads=True))
        return [int(lease["ID"]) for lease in response.get("leases", ())]

    def revoke(self, lease_id):
        self._run(self._client.call("lease/revoke", {"ID": lease_id}))

    def compact(self):
        """Discard all history."""
        self.put("/unrelated", "")
        self._run(self._client.compact(self.put("/unrelated", "")))


def is_waiting(member, deferred, seconds=1):
    """Return True if a Deferred has no result after some time."""
    results = []

    def record(result):
        results.append(result)
        # A wait that the test leaves pending fails when its client is closed.
        is_closed = isinstance(result, Failure) and result.check(Closed)
        return None if is_closed else result

    deferred.addBoth(record)
    member.advance(seconds)
    return not results


def cancel(deferred):
    """Cancel a Deferred, and check that it fails with CancelledError."""
    results = []
    deferred.addBoth(results.append).cancel()
    assert results[0].check(CancelledError)


def suspend(monkeypatch, client, seconds):
    """Move the clock that a client reads, without running its timers."""
    clock = client.retries.clock

    class Jumped:
        callLater = staticmethod(clock.callLater)

        def seconds(self):
            return clock.seconds() + seconds

    monkeypatch.setattr(client.retries, "clock", Jumped())
