"""v2 writes at a member whose system clock has not been set."""

import json

from tests.support.client_port import NOW_NS


def test_ttl_is_rejected_instead_of_storing_a_permanent_key(port):
    port.clock.rightNow = -NOW_NS / 10**9

    response = port.request("PUT", "/v2/keys/a", "value=1&ttl=30")

    assert response.status == 400
    assert "system clock" in json.loads(response.body)["cause"]
    assert port.request("GET", "/v2/keys/a").status == 404
    assert port.request("PUT", "/v2/keys/a", "value=1").status == 201
