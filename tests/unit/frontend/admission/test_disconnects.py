"""The requests of connections that close together are canceled gradually."""

from itertools import product

import pytest

from kvd.store.protobuf import messages as pb
from tests.support.admission import assert_nothing_is_charged
from tests.support.client_port import Client
from tests.support.sizes import sized
from tests.unit.frontend.admission.member import KIB

pytestmark = pytest.mark.source_only("patches compiled code")

LOCK_QUEUE = pb.RangeRequest(key=b"a/", range_end=b"a0")
WAITING_CALLS = {
    "lock/lock": {"name": b"a"},
    "election/campaign": {"name": b"a"},
    "election/observe": {"name": b"a"},
    "watch": {"create_request": {"key": b"a/", "range_end": b"a0"}},
}


def lose_while_busy(member, client):
    """Disconnect when there is no CPU time left, and return the queued cleanup."""
    cleanups = []
    with pytest.MonkeyPatch.context() as patch:
        scheduler = member.admission.scheduler
        patch.setattr(scheduler, "has_time_left", lambda: False)
        patch.setattr(scheduler, "queue_cleanup", lambda task, _: cleanups.append(task))
        client.lose()
    # Like a TLS transport, this one fails if it is used from now on.
    client.wire.write = client.wire.abortConnection = None
    (cleanup,) = cleanups
    return cleanup


@pytest.mark.parametrize("path", WAITING_CALLS)
def test_waiting_call_counts_against_the_limits_until_it_is_canceled(
    start_member, path
):
    member = start_member()
    member.call("Lock", pb.LockRequest(name=b"a"))
    client = member.post("client", path, WAITING_CALLS[path])
    member.settle()
    cleanup = lose_while_busy(member, client)
    assert member.ledger.used_bytes and member.site.connections
    cleanup()
    member.settle()
    assert not member.site.connections
    assert_nothing_is_charged(member.admission)
    assert member.call("Range", LOCK_QUEUE).count == 1


@pytest.mark.parametrize("size", [1, 200 * KIB])
@pytest.mark.parametrize("path", ["watch", "election/observe"])
def test_stream_that_sends_after_the_disconnect_still_ends(start_member, path, size):
    """The observer has not even sent its headers, because there was no leader."""
    member = start_member()
    client = member.post("client", path, WAITING_CALLS[path])
    member.settle()
    cleanup = lose_while_busy(member, client)
    member.call("Campaign", pb.CampaignRequest(name=b"a", value=bytes(size)))
    cleanup()
    member.settle()
    assert_nothing_is_charged(member.admission)


def test_disconnect_that_is_read_from_a_socket_cancels_its_call_at_once(start_member):
    """Otherwise, a later unlock would pass the lock to the client that has left."""
    member = start_member()
    member.call("Lock", pb.LockRequest(name=b"a"))
    client = member.post("client", "lock/lock", {"name": b"a"})
    member.settle()
    member.admission.scheduler.has_time_left = lambda _size=0: False
    member.admission.after_reading.read(client.lose)
    assert not member.site.connections


def test_pipelined_request_does_not_start_after_the_disconnect(start_member):
    member = start_member()
    put = "PUT /v2/keys/{}?value=1 HTTP/1.1\r\nHost: k\r\n\r\n"
    watch = "GET /v2/keys/a?wait=true HTTP/1.1\r\nHost: k\r\n\r\n"
    client = Client(member, "client").send(watch + put.format("b"))
    member.settle()
    cleanup = lose_while_busy(member, client)
    other = Client(member, "other").send(put.format("a"))
    member.settle()
    cleanup()
    other.send("GET /v2/keys/b HTTP/1.1\r\nHost: k\r\n\r\n")
    member.settle()
    assert b"Key not found" in other.output


@pytest.mark.parametrize(
    ("action", "path"),
    [*product(["drain", "abort", "time_out", "resume"], WAITING_CALLS)][
        :: sized(1, small=3)
    ],
)
def test_port_can_act_on_a_connection_that_awaits_its_cleanup(
    start_member, path, action
):
    member = start_member()
    member.call("Lock", pb.LockRequest(name=b"a"))
    client = member.post("client", path, WAITING_CALLS[path])
    member.settle()
    cleanup = lose_while_busy(member, client)
    getattr(client.protocol, action)()
    cleanup()
    member.settle()
    assert_nothing_is_charged(member.admission)


@pytest.mark.parametrize("action", ["drain", "abort", "time_out", "resume"])
def test_http2_connection_counts_against_the_limit_until_its_streams_are_dropped(
    start_member, action
):
    """Nothing else bounds the uploads and streams that are outside the budget."""
    member = start_member()
    connection = member.connect("client")
    for _ in range(3):
        connection.start("Put", pb.PutRequest(key=b"a", value=bytes(KIB)), withheld=1)
    member.settle()
    (accepted,) = member.site.connections
    cleanup = lose_while_busy(member, connection.client)
    assert accepted in member.site.connections
    getattr(accepted, action)()
    cleanup()
    assert not (member.site.connections or member.site.deadlines)
    assert_nothing_is_charged(member.admission)
