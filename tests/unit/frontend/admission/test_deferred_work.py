"""Work and memory stay charged to their client while a request waits."""

import pytest

from kvd.net.admission.scheduler import QUANTUM_SECONDS
from kvd.net.http2 import frames
from kvd.net.http2.frames import END_HEADERS, END_STREAM
from tests.support.client_port import Client, Port, parse_responses
from tests.unit.frontend.admission.member import KIB, MIB
from tests.unit.frontend.v2.accounts import basic_auth_header, enable_auth
from tests.unit.net.http2.wire import block


def send_gets(member, address, paths):
    """Send HTTP/2 requests from a client that reads no response data."""
    data = frames.PREFACE + frames.settings({frames.INITIAL_WINDOW_SIZE: 0})
    for number, path in enumerate(paths):
        fields = [(":method", "GET"), (":scheme", "http"), (":path", path)]
        flags = END_HEADERS | END_STREAM
        data += frames.frame(frames.HEADERS, flags, 2 * number + 1, block(fields))
    return Client(member, address).send(data)


def put_v2(member, key, size):
    body = f"value={'x' * size}"
    head = (
        f"PUT /v2/keys/{key} HTTP/1.1\r\nHost: k\r\nContent-Length: {len(body)}\r\n"
        "Content-Type: application/x-www-form-urlencoded\r\n\r\n"
    )
    client = Client(member, "writer").send(head + body)
    member.settle()
    client.lose()


def test_backlog_of_a_stalled_http2_v2_watch_counts_against_the_memory_budget(
    start_member,
):
    member = start_member()
    client = send_gets(member, "attacker", ["/v2/keys/a?wait=true&stream=true"])
    member.settle()
    for _ in range(12):
        put_v2(member, "a", 100 * KIB)
    assert member.ledger.used_bytes > MIB
    client.send(frames.window_update(0, 4 * MIB) + frames.window_update(1, 4 * MIB))
    member.settle()
    assert member.ledger.used_bytes < 100 * KIB


def test_stalled_http2_v2_watch_is_dropped_under_memory_pressure(start_member):
    member = start_member(client_memory_bytes=4 * MIB)
    client = send_gets(member, "attacker", ["/v2/keys/a?wait=true&stream=true"])
    member.settle()
    for _ in range(12):
        put_v2(member, "a", 400 * KIB)
    member.wait(3)
    assert member.admission.events["shed"] == 1
    assert (member.ledger.used_bytes, client.end) == (0, "open")


def sign_in_together(port, count):
    """Send requests that all wait for one password check."""
    header = basic_auth_header("ann", "pw")
    request = f"GET /v2/keys/a HTTP/1.1\r\nHost: k\r\n{header}\r\n\r\n"
    clients = []
    for _ in range(count):
        clients.append(port.connect("10.0.0.1").send(request))
        while port.is_due:
            port.run_next_call()
    return clients


@pytest.mark.source_only("patches compiled code")
def test_requests_sharing_a_password_check_are_each_charged_to_their_own_client():
    port = Port()
    enable_auth(port)
    scheduler, flows = port.admission.scheduler, []
    execute = port.site._keys._authorize

    def authorize(principal, request, *others):
        flows.append(scheduler.current is request.client.flow)
        scheduler.since -= QUANTUM_SECONDS
        return execute(principal, request, *others)

    port.site._keys._authorize = authorize
    sign_in_together(port, 5)
    port.threads.iterate()
    assert len(flows) <= 1  # Each takes a whole quantum.
    port.settle()
    assert flows == [True] * 5


def test_queued_request_is_rejected_if_its_users_password_changes_meanwhile():
    port = Port()
    enable_auth(port)
    (client,) = sign_in_together(port, 1)
    port.admission.scheduler.queue_task(lambda: None)  # so that the request is queued
    port.threads.iterate()
    port.site.authentication._find_hash = lambda _user: "another hash"
    port.settle()
    assert parse_responses(client.output)[0].status == 401
