"""Responses that an HTTP/1 connection receives through a ``Pending``."""

import pytest


@pytest.mark.source_only("patches compiled code")
def test_error_rendering_a_write_response_affects_only_its_client(
    port, logged_failures
):
    """Other writes are applied in the same iteration, and must still get responses."""
    unlucky, other = port.connect(), port.connect()
    unlucky.send("PUT /v2/keys/a?value=1 HTTP/1.1\r\nHost: a\r\n\r\n")
    other.send("PUT /v2/keys/b?value=2 HTTP/1.1\r\nHost: a\r\n\r\n")
    keys = port.site._keys
    render = keys._raft_headers
    responses = iter([ZeroDivisionError])

    def headers(index):
        for error in responses:
            raise error
        return render(index)

    keys._raft_headers = headers
    port.settle()
    assert b"500 Internal Server Error" in unlucky.output
    assert b"201 Created" in other.output
    assert [logged_failure.type for logged_failure in logged_failures] == [
        ZeroDivisionError
    ]
    logged_failures.clear()
