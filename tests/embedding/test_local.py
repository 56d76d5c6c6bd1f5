"""In-process clients for a complete member, with a fake reactor and disk."""

from __future__ import annotations

import attrs
import pytest

from kvd.client import Limits, NoResponse, OutcomeUnknown
from kvd.client.recipes import Lock
from kvd.client.v3 import Put, owned
from kvd.embedding import local_client, v3_client
from kvd.embedding.local import ENDPOINT
from kvd.errors import StorageError
from tests.client.cluster import result, waiting
from tests.server.test_service import CONFIG, THREE, MemberHarness, Reactor


@pytest.fixture
def house():
    return MemberHarness()


def test_client_created_before_startup_waits_for_the_member(house):
    service = house.start()
    client = local_client(service)
    first = client.set("/a", "1")
    assert waiting(first)
    house.run()
    assert result(first).node.value == "1"
    read = client.get("/a", quorum=True)
    house.run(0.1)
    assert result(read).node.value == "1"
    assert b'"value":"1"' in house.ask(
        b"GET /v2/keys/a HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n"
    )
    house.stop()


def test_v3_client_works_without_a_socket(house):
    service = house.start()
    client = v3_client(service, namespace="/shop")
    house.run()
    acquiring = Lock(client, "/lock").acquire()
    house.run(0.1)
    held = result(acquiring)
    done = client.txn(when=[owned(held)], then=[Put("/a", "1")])
    watch = client.watch("/a", after=held.token)
    change = watch.next()
    house.run(0.1)
    assert result(done).succeeded
    assert result(change).events[0].kv.text == "1"
    watch.close()
    released = held.release()
    done = client.txn(when=[owned(held)], then=[Put("/a", "2")])
    house.run(0.1)
    result(released)
    assert not result(done).succeeded
    house.stop()


def test_local_client_uses_the_advertised_urls_as_endpoints(house):
    urls = ("http://localhost:2379", "http://127.0.0.1:2379")
    service = house.start(attrs.evolve(CONFIG, advertise_client_urls=urls))
    client = local_client(service)
    house.run()
    synced = client.sync()
    health = client.health("http://127.0.0.1:2379")
    house.run(0.1)
    assert set(result(synced)) == set(urls)
    assert result(health)
    house.stop()


def test_member_without_an_http_url_gets_a_default_endpoint(house):
    config = attrs.evolve(CONFIG, advertise_client_urls=("unix:///run/kvd:0",))
    client = local_client(house.start(config))
    assert client.endpoints == (ENDPOINT,)
    house.stop()


def test_request_to_a_stopped_member_fails(house):
    service = house.start()
    client = local_client(service)
    house.run()
    watch = client.watch("/a").next()
    watch.addErrback(lambda failure: failure.type)
    house.run(0.1)
    house.stop()
    for late in (client.set("/a", "1"), client.get("/a")):
        house.run(0.1)
        with pytest.raises(NoResponse, match="the member is stopping"):
            result(late)
    closed = client.close()
    house.run(0.1)
    assert watch.called
    result(closed)


def test_request_to_a_member_without_a_leader_times_out(house):
    service = house.start(THREE)
    late = local_client(service, limits=Limits(request_seconds=3)).set("/a", "1")
    house.run(4)
    with pytest.raises(NoResponse, match="is not serving requests yet"):
        result(late)
    house.stop()


def test_failed_startup_rejects_queued_requests(house):
    reactor = Reactor()
    reactor.taken = {2379}
    late = local_client(house.start(reactor=reactor)).set("/a", "1")
    house.run(0.1)
    with pytest.raises(NoResponse, match="the member has stopped"):
        result(late)
    assert house.process.said == ["prepare", 1]


def test_fatal_error_gives_a_pending_write_an_unknown_outcome(house):
    service = house.start()
    client = local_client(service)
    house.run()
    house.worker.held = True
    write = client.set("/a", "1")
    house.run(0.1)
    service._on_fatal_error(StorageError("gone"))
    late = client.set("/b", "1")
    house.run(0.1)
    with pytest.raises(NoResponse, match="the member has stopped"):
        result(late)
    assert waiting(write)
    stopped = service.stopService()
    house.run(0.1)
    with pytest.raises(OutcomeUnknown):
        result(write)
    house.worker.held = False
    house.worker.release()
    house.run(0.1)
    assert stopped.called
