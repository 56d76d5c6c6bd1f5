"""Tests that an HTTP/1 client which closes long after its request has given up."""

import pytest


def put(key: str) -> str:
    return f"PUT /v2/keys/{key}?value=1 HTTP/1.1\r\nHost: kvd\r\n\r\n"


@pytest.mark.parametrize("is_open", [True, False], ids=["serving", "starting"])
@pytest.mark.parametrize(("seconds", "status"), [(0.4, 200), (0.6, 404)])
def test_write_is_dropped_after_a_late_close(make_port, is_open, seconds, status):
    port = make_port(is_open=is_open)
    port.clock.advance(1)
    client = port.connect().send(put("a"))
    port.clock.advance(seconds)
    client.protocol.readConnectionLost()
    port.clock.advance(2)  # A prompt half-close survives an election.
    port.site.start_serving()
    port.settle()
    assert client.output.startswith(b"HTTP/1.1 201 ") == (status == 200)
    assert port.request("GET", "/v2/keys/a").status == status


def test_each_pipelined_response_restarts_the_time_for_a_half_close(port, read):
    user = '{"user":"ann","password":"slow"}'
    head = f"Host: kvd\r\nContent-Length: {len(user)}\r\n"
    add_user = f"PUT /v2/auth/users/ann HTTP/1.1\r\n{head}\r\n{user}"
    client = port.connect().send(put("a") + add_user)
    port.clock.advance(1)
    while not (first := client.output):
        port.member.iterate()
    assert len(read(first)) == 1
    client.protocol.readConnectionLost()
    port.settle()
    assert [response.status for response in read(client.output)] == [201]
