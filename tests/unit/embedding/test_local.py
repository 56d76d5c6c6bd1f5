"""In-process clients for a complete member, with a fake reactor and disk."""

import attrs
import pytest

from kvd.client import Limits, NoResponse, OutcomeUnknown
from kvd.client.recipes import Lock
from kvd.client.v3 import Put, owned
from kvd.embedding import local_client, v3_client
from kvd.embedding.local import ENDPOINT
from kvd.errors import StorageError
from tests.unit.client.cluster import is_pending, result
from tests.unit.server.harness import CONFIG, THREE, MemberHarness, Reactor


@pytest.fixture
def harness():
    return MemberHarness()


def test_client_created_before_startup_waits_for_the_member(harness):
    service = harness.start()
    client = local_client(service)
    first = client.set("/a", "1")
    assert is_pending(first)
    harness.run()
    assert result(first).node.value == "1"
    read = client.get("/a", quorum=True)
    harness.run(0.1)
    assert result(read).node.value == "1"
    assert b'"value":"1"' in harness.fetch(
        b"GET /v2/keys/a HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n"
    )
    harness.stop()


def test_v3_client_works_without_a_socket(harness):
    service = harness.start()
    client = v3_client(service, namespace="/shop")
    harness.run()
    acquiring = Lock(client, "/lock").acquire()
    harness.run(0.1)
    held = result(acquiring)
    done = client.txn(when=[owned(held)], then=[Put("/a", "1")])
    watch = client.watch("/a", after=held.token)
    change = watch.next()
    harness.run(0.1)
    assert result(done).succeeded
    assert result(change).events[0].kv.text == "1"
    watch.close()
    released = held.release()
    done = client.txn(when=[owned(held)], then=[Put("/a", "2")])
    harness.run(0.1)
    result(released)
    assert not result(done).succeeded
    harness.stop()


def test_local_client_uses_the_advertised_urls_as_endpoints(harness):
    urls = ("http://localhost:2379", "http://127.0.0.1:2379")
    service = harness.start(attrs.evolve(CONFIG, advertise_client_urls=urls))
    client = local_client(service)
    harness.run()
    synced = client.sync()
    health = client.health("http://127.0.0.1:2379")
    harness.run(0.1)
    assert set(result(synced)) == set(urls)
    assert result(health)
    harness.stop()


def test_member_without_an_http_url_gets_a_default_endpoint(harness):
    config = attrs.evolve(CONFIG, advertise_client_urls=("unix:///run/kvd:0",))
    client = local_client(harness.start(config))
    assert client.endpoints == (ENDPOINT,)
    harness.stop()


def test_request_to_a_stopped_member_fails(harness):
    service = harness.start()
    client = local_client(service)
    harness.run()
    watch = client.watch("/a").next()
    watch.addErrback(lambda failure: failure.type)
    harness.run(0.1)
    harness.stop()
    for late in (client.set("/a", "1"), client.get("/a")):
        harness.run(0.1)
        with pytest.raises(NoResponse, match="the member has stopped"):
            result(late)
    closed = client.close()
    harness.run(0.1)
    assert watch.called
    result(closed)


def test_request_to_a_member_without_a_leader_times_out(harness):
    service = harness.start(THREE)
    late = local_client(service, limits=Limits(request_seconds=3)).set("/a", "1")
    harness.run(4)
    with pytest.raises(NoResponse, match="is not serving requests yet"):
        result(late)
    harness.stop()


def test_failed_startup_rejects_queued_requests(harness):
    reactor = Reactor()
    reactor.taken = {2379}
    late = local_client(harness.start(reactor=reactor)).set("/a", "1")
    harness.run(0.1)
    with pytest.raises(NoResponse, match="the member has stopped"):
        result(late)
    assert harness.process.output == ["prepare", 1]


def test_pending_write_fails_with_unknown_outcome_after_a_fatal_member_error(harness):
    service = harness.start()
    client = local_client(service)
    harness.run()
    harness.worker.held = True
    write = client.set("/a", "1")
    harness.run(0.1)
    service._on_fatal_error(StorageError("gone"))
    late = client.set("/b", "1")
    harness.run(0.1)
    with pytest.raises(NoResponse, match="the member has stopped"):
        result(late)
    with pytest.raises(OutcomeUnknown):
        result(write)
    stopped = service.stopService()
    harness.worker.held = False
    harness.worker.release()
    harness.run(0.1)
    assert stopped.called
