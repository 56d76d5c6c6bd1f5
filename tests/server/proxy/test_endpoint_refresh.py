"""Refreshing the proxy's endpoints from the cluster's member list."""

from __future__ import annotations

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock

from kvd.errors import PeerError, StorageError
from kvd.server.proxy.documents import MemberUrls
from kvd.server.proxy.endpoints import EndpointRefresh, Endpoints

PEERS = ("http://p1:2380",)
LISTED = MemberUrls(("http://p1:2380", "http://p2:2380"), ("http://c1:2379",))


class RefreshHarness:
    def __init__(self, interval_seconds=30.0):
        self.clock = Clock()
        self.endpoints = Endpoints(
            clock=self.clock, shuffle=lambda urls: None, failure_wait_seconds=5.0
        )
        self.asked = []
        self.kept = []
        self.question = None
        self.keeping = None
        self.refreshing = EndpointRefresh(
            clock=self.clock,
            endpoints=self.endpoints,
            fetch_members=self.ask,
            save_peer_urls=self.keep,
            interval_seconds=interval_seconds,
        )

    async def ask(self, peer_urls):
        self.asked.append(peer_urls)
        self.question = Deferred()
        return await self.question

    async def keep(self, peer_urls):
        self.kept.append(peer_urls)
        if self.keeping is not None:
            await self.keeping

    def start(self, kept=()):
        self.first = []
        self.refreshing.start(PEERS, saved=kept).addCallback(self.first.append)
        return self

    def answer(self, listed=LISTED):
        self.question.callback(listed)

    def fail(self):
        self.question.errback(PeerError("refused"))

    def stop(self):
        stopped = []
        self.refreshing.stop().addCallback(stopped.append)
        return stopped


def test_member_list_updates_the_endpoints_and_peer_urls():
    house = RefreshHarness().start()
    assert house.first == []
    house.answer()
    assert house.first == [None]
    assert house.endpoints.available() == LISTED.client_urls
    assert house.kept == [LISTED.peer_urls]
    house.clock.advance(29.9)
    assert house.asked == [PEERS]
    house.clock.advance(0.1)
    assert house.asked == [PEERS, LISTED.peer_urls]
    house.answer()
    assert house.kept == [LISTED.peer_urls]  # unchanged URLs are not saved again


def test_refresh_queries_added_members_but_not_removed_ones():
    house = RefreshHarness().start()
    house.answer()
    house.clock.advance(30)
    house.answer(MemberUrls(("http://p2:2380", "http://p3:2380"), ("http://c3:2379",)))
    assert house.endpoints.available() == ("http://c3:2379",)
    house.clock.advance(30)
    assert house.asked[-1] == ("http://p2:2380", "http://p3:2380")
    assert len(house.kept) == 2


def test_unchanged_peer_urls_are_not_saved_again():
    house = RefreshHarness().start(saved=LISTED.peer_urls)
    house.answer()
    assert house.kept == []


def test_refresh_runs_every_second_while_there_is_no_endpoint():
    house = RefreshHarness().start()
    house.fail()
    assert house.first == [None]  # fires even after a failure
    for times in range(2, 5):
        house.clock.advance(1)
        assert len(house.asked) == times
        house.fail()
    house.clock.advance(1)
    house.answer()
    house.clock.advance(1)
    assert len(house.asked) == 5


def test_short_refresh_interval_is_used_even_without_endpoints():
    house = RefreshHarness(interval_seconds=2.0).start()
    house.fail()
    house.clock.advance(1.9)
    assert len(house.asked) == 1
    house.clock.advance(0.1)
    assert len(house.asked) == 2


def test_failed_refresh_keeps_the_endpoints():
    house = RefreshHarness().start()
    house.answer()
    house.clock.advance(30)
    house.fail()
    assert house.endpoints.available() == LISTED.client_urls
    assert house.refreshing.peer_urls == LISTED.peer_urls
    house.clock.advance(30)
    # no client URLs are published yet
    house.answer(MemberUrls(("http://p9:2380",), ()))
    assert house.endpoints.available() == LISTED.client_urls
    assert house.refreshing.peer_urls == ("http://p9:2380",)


def test_invalid_member_urls_are_skipped():
    house = RefreshHarness().start()
    house.answer(
        MemberUrls(
            ("ftp://p1:2380",), ("https://c1:2379", "unix://c", "http://c2:2379")
        )
    )
    assert set(house.endpoints.available()) == {"https://c1:2379", "http://c2:2379"}
    assert house.refreshing.peer_urls == PEERS
    assert house.kept == []


def test_failure_to_save_peer_urls_does_not_stop_the_refresh():
    house = RefreshHarness(interval_seconds=1.0)
    house.keeping = Deferred()
    house.start()
    house.answer()
    assert house.first == []
    house.keeping.errback(StorageError("no space"))
    assert house.first == [None]
    assert house.endpoints.available() == LISTED.client_urls
    house.keeping = None
    house.clock.advance(1)
    house.answer()
    assert house.kept == [LISTED.peer_urls] * 2  # the write is retried


def test_unexpected_exception_is_logged_and_refresh_continues(logged_failures):
    house = RefreshHarness(interval_seconds=1.0).start()
    house.question.errback(ZeroDivisionError())
    assert house.first == [None]
    assert logged_failures.pop().check(ZeroDivisionError)
    house.clock.advance(1)
    assert len(house.asked) == 2


def test_stop_cancels_a_refresh_in_flight():
    house = RefreshHarness().start()
    assert house.stop() == [None]
    assert house.first == [None]
    assert not house.clock.getDelayedCalls()


def test_stop_cancels_the_delay_between_refreshes():
    house = RefreshHarness().start()
    house.answer()
    assert house.stop() == [None]
    assert not house.clock.getDelayedCalls()


def test_start_after_stop_does_nothing():
    house = RefreshHarness()
    assert house.stop() == [None]
    house.start()
    assert house.first == [None]
    assert house.asked == []
