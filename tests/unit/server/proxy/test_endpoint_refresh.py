"""Refreshing the proxy's endpoints from the cluster's member list."""

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock

from kvd.errors import PeerError, StorageError
from kvd.server.proxy.documents import MemberUrls
from kvd.server.proxy.endpoints import EndpointRefresher, Upstreams

PEERS = ("http://p1:2380",)
LISTED = MemberUrls(("http://p1:2380", "http://p2:2380"), ("http://c1:2379",))


class RefreshHarness:
    def __init__(self, interval_seconds=30.0):
        self.clock = Clock()
        self.endpoints = Upstreams(
            clock=self.clock, shuffle=lambda urls: None, failure_wait_seconds=5.0
        )
        self.requests = []
        self.kept = []
        self.pending_fetch = None
        self.keeping = None
        self.refreshing = EndpointRefresher(
            clock=self.clock,
            endpoints=self.endpoints,
            fetch_members=self.fetch,
            save_peer_urls=self.keep,
            interval_seconds=interval_seconds,
        )

    async def fetch(self, peer_urls):
        self.requests.append(peer_urls)
        self.pending_fetch = Deferred()
        return await self.pending_fetch

    async def keep(self, peer_urls):
        self.kept.append(peer_urls)
        if self.keeping is not None:
            await self.keeping

    def start(self, saved=()):
        self.first = []
        self.refreshing.start(PEERS, saved=saved).addCallback(self.first.append)
        return self

    def respond(self, listed=LISTED):
        self.pending_fetch.callback(listed)

    def fail(self):
        self.pending_fetch.errback(PeerError("refused"))

    def stop(self):
        stopped = []
        self.refreshing.stop().addCallback(stopped.append)
        return stopped


def test_member_list_updates_the_endpoints_and_peer_urls():
    harness = RefreshHarness().start()
    assert harness.first == []
    harness.respond()
    assert harness.first == [None]
    assert harness.endpoints.available() == LISTED.client_urls
    assert harness.kept == [LISTED.peer_urls]
    harness.clock.advance(29.9)
    assert harness.requests == [PEERS]
    harness.clock.advance(0.1)
    assert harness.requests == [PEERS, LISTED.peer_urls]
    harness.respond()
    assert harness.kept == [LISTED.peer_urls]  # unchanged URLs are not saved again


def test_refresh_queries_added_members_but_not_removed_ones():
    harness = RefreshHarness().start()
    harness.respond()
    harness.clock.advance(30)
    harness.respond(
        MemberUrls(("http://p2:2380", "http://p3:2380"), ("http://c3:2379",))
    )
    assert harness.endpoints.available() == ("http://c3:2379",)
    harness.clock.advance(30)
    assert harness.requests[-1] == ("http://p2:2380", "http://p3:2380")
    assert len(harness.kept) == 2


def test_unchanged_peer_urls_are_not_saved_again():
    harness = RefreshHarness().start(saved=LISTED.peer_urls)
    harness.respond()
    assert harness.kept == []


def test_refresh_runs_every_second_while_there_is_no_endpoint():
    harness = RefreshHarness().start()
    harness.fail()
    assert harness.first == [None]  # fires even after a failure
    for times in range(2, 5):
        harness.clock.advance(1)
        assert len(harness.requests) == times
        harness.fail()
    harness.clock.advance(1)
    harness.respond()
    harness.clock.advance(1)
    assert len(harness.requests) == 5


def test_short_refresh_interval_is_used_even_without_endpoints():
    harness = RefreshHarness(interval_seconds=2.0).start()
    harness.fail()
    harness.clock.advance(1.9)
    assert len(harness.requests) == 1
    harness.clock.advance(0.1)
    assert len(harness.requests) == 2


def test_failed_refresh_keeps_the_endpoints():
    harness = RefreshHarness().start()
    harness.respond()
    harness.clock.advance(30)
    harness.fail()
    assert harness.endpoints.available() == LISTED.client_urls
    assert harness.refreshing.peer_urls == LISTED.peer_urls
    harness.clock.advance(30)
    # no client URLs are published yet
    harness.respond(MemberUrls(("http://p9:2380",), ()))
    assert harness.endpoints.available() == LISTED.client_urls
    assert harness.refreshing.peer_urls == ("http://p9:2380",)


def test_invalid_member_urls_are_skipped():
    harness = RefreshHarness().start()
    harness.respond(
        MemberUrls(("ftp://p1:2380",), ("http://c1:2379", "unix://c", "http://c2:2379"))
    )
    assert set(harness.endpoints.available()) == {"http://c1:2379", "http://c2:2379"}
    assert harness.refreshing.peer_urls == PEERS
    assert harness.kept == []


def test_failure_to_save_peer_urls_does_not_stop_the_refresh():
    harness = RefreshHarness(interval_seconds=1.0)
    harness.keeping = Deferred()
    harness.start()
    harness.respond()
    assert harness.first == []
    harness.keeping.errback(StorageError("no space"))
    assert harness.first == [None]
    assert harness.endpoints.available() == LISTED.client_urls
    harness.keeping = None
    harness.clock.advance(1)
    harness.respond()
    assert harness.kept == [LISTED.peer_urls] * 2  # the write is retried


def test_unexpected_exception_is_logged_and_refresh_continues(logged_failures):
    harness = RefreshHarness(interval_seconds=1.0).start()
    harness.pending_fetch.errback(ZeroDivisionError())
    assert harness.first == [None]
    assert logged_failures.pop().check(ZeroDivisionError)
    harness.clock.advance(1)
    assert len(harness.requests) == 2


def test_stop_cancels_a_refresh_in_flight():
    harness = RefreshHarness().start()
    assert harness.stop() == [None]
    assert harness.first == [None]
    assert not harness.clock.getDelayedCalls()


def test_stop_cancels_the_delay_between_refreshes():
    harness = RefreshHarness().start()
    harness.respond()
    assert harness.stop() == [None]
    assert not harness.clock.getDelayedCalls()


def test_start_after_stop_does_nothing():
    harness = RefreshHarness()
    assert harness.stop() == [None]
    harness.start()
    assert harness.first == [None]
    assert harness.requests == []


WITH_LOOPBACK = MemberUrls(
    (*PEERS, "http://localhost:2380"), ("http://127.0.0.1:2379", "http://c1:2379")
)


def test_proxy_ignores_the_loopback_urls_of_a_remote_cluster():
    harness = RefreshHarness().start()
    harness.respond(WITH_LOOPBACK)
    assert harness.endpoints.available() == ("http://c1:2379",)
    assert harness.kept == [PEERS]


def test_proxy_uses_the_loopback_urls_of_a_local_cluster():
    harness = RefreshHarness()
    harness.refreshing.start(("http://localhost:2380",), saved=())
    harness.respond(WITH_LOOPBACK)
    assert harness.endpoints.available() == WITH_LOOPBACK.client_urls
