"""
Tests which differences the conformance comparison tolerates, and which it reports.
"""

import time

import pytest

from tests.conformance.normalization import (
    NormalizedResponse,
    describe_difference,
    normalize_body,
    normalize_response,
)
from tests.conformance.rows import Row, Step, fill_placeholders
from tests.conformance.side_by_side import ComparedServer, ServerPair
from tests.conformance.wire import WireResponse

LISTING = b'{"action":"get","node":{"dir":true,"nodes":[{"key":"/b"},{"key":"/a"}]}}\n'


def normalized(body: bytes, now: float = 0.0, **changes) -> NormalizedResponse:
    response = WireResponse(
        "HTTP/1.1 200 OK",
        (("X-Raft-Index", "7"), ("Date", "Mon, 01 Jan 2024 00:00:00 GMT")),
        "length",
        (body,),
        complete=True,
    )
    return normalize_response(response._replace(**changes), now, sorted_nodes=True)


def test_comparing_equal_responses_reports_no_difference() -> None:
    assert describe_difference(normalized(b"x"), normalized(b"x")) == ""


@pytest.mark.parametrize(
    "changes",
    [
        {"status": "HTTP/1.1 201 Created"},
        {"headers": (("X-Raft-Index", "7"),)},
        {"headers": (("x-raft-index", "7"), ("Date", "Mon, 01 Jan 2024 00:00:00 GMT"))},
        {"headers": (("X-Raft-Index", "0"), ("Date", "Mon, 01 Jan 2024 00:00:00 GMT"))},
        {"headers": (("X-Raft-Index", "7"), ("Date", "2024-01-01"))},
        {"framing": "chunked"},
        {"complete": False},
        {"chunks": (b"y",)},
        {"chunks": (b"x\n",)},
    ],
)
def test_difference_in_status_headers_http_framing_or_body_is_reported(changes) -> None:
    assert describe_difference(normalized(b"x"), normalized(b"x", **changes)) != ""


def test_date_and_raft_position_headers_may_differ_between_servers() -> None:
    later = (("X-Raft-Index", "9"), ("Date", "Tue, 02 Jan 2024 00:00:00 GMT"))
    assert describe_difference(normalized(b"x"), normalized(b"x", headers=later)) == ""


def test_content_length_may_differ_only_if_the_body_contains_a_timestamp() -> None:
    def response(length: str, body: bytes) -> NormalizedResponse:
        return normalized(body, headers=(("Content-Length", length),))

    timed = b'"expiration":"1970-01-01T00:00:00.5Z"'
    assert describe_difference(response("1", b"x"), response("2", b"x")) != ""
    assert describe_difference(response("1", timed), response("2", timed)) == ""


def test_response_comparison_treats_expirations_as_relative_to_the_request_time() -> (
    None
):
    first = normalized(b'"expiration":"1970-01-01T00:01:40.25Z","ttl":100', now=0.0)
    later = normalized(b'"expiration":"1970-01-01T00:02:40Z","ttl":100', now=60.0)
    assert first.numbers == (100.25, 100.0)
    assert describe_difference(first, later) == ""


@pytest.mark.parametrize(
    "body",
    [
        b'"expiration":"1970-01-01T00:01:45Z","ttl":100',
        b'"expiration":"1970-01-01T00:01:40Z","ttl":95',
        b'"expiration":"1970-01-01T00:01:40.50Z","ttl":100',  # a trailing zero
        b'"expiration":"1970-01-01T00:01:40","ttl":100',
        b'"expiration":"1970-01-01T00:01:40Z","ttl":"100"',
        b'"expiration":"1970-01-01T00:01:40Z"',
    ],
)
def test_different_expirations_are_reported(body) -> None:
    first = normalized(b'"expiration":"1970-01-01T00:01:40Z","ttl":100')
    assert describe_difference(first, normalized(body)) != ""


def test_response_comparison_parses_expiration_times_centuries_away() -> None:
    body = b'"expiration":"1734-03-01T12:00:00Z"'
    assert normalize_body(body, 0.0)[1] == (-7442280000.0,)
    assert normalize_body(b'"expiration":"2262-04-11T23:47:16Z"', 0.0)[1] == (
        9223372036.0,
    )


def test_response_comparison_keeps_a_ttl_of_zero_instead_of_masking_it() -> None:
    assert normalize_body(b'"ttl":0', 0.0) == ('"ttl":0', ())


def test_response_comparison_does_not_mask_a_timestamp_inside_a_keys_value() -> None:
    body = b'{"value":"\\"ttl\\":5,\\"expiration\\":\\"1970-01-01T00:00:00Z\\""}'
    assert normalize_body(body, 0.0) == (body.decode(), ())


def test_response_comparison_ignores_node_order_unless_the_listing_is_sorted() -> None:
    other = LISTING.replace(b"/b", b"/c").replace(b"/a", b"/b").replace(b"/c", b"/a")
    assert other != LISTING
    loose = [normalize_body(item, 0.0, sorted_nodes=False) for item in (LISTING, other)]
    strict = [normalize_body(item, 0.0, sorted_nodes=True) for item in (LISTING, other)]
    assert loose[0] == loose[1]
    assert strict[0] != strict[1]


def test_response_comparison_notices_json_field_order_even_in_unsorted_listings() -> (
    None
):
    one = b'{"node":{"nodes":[{"key":"/a","value":"1"}]}}'
    two = b'{"node":{"nodes":[{"value":"1","key":"/a"}]}}'
    loose = [normalize_body(item, 0.0, sorted_nodes=False) for item in (one, two)]
    assert loose[0] != loose[1]


def test_placeholders_in_a_test_request_are_replaced_by_the_key_prefix_and_index() -> (
    None
):
    step = fill_placeholders(
        "PUT $/a?prevIndex=@-1&waitIndex=@2 value=@@3", "/v2/keys/t", 10
    )
    assert step == f"PUT /v2/keys/t/a?prevIndex=9&waitIndex=12 value={13:020}"


class ExpiringServer(ComparedServer):
    """A fake server whose key has expired if it is read half a second late."""

    def __init__(self, pauses: list[float]) -> None:
        super().__init__(port=0)
        self._pauses = pauses
        self.requests_seen: list[str] = []

    def step(self, step: Step) -> NormalizedResponse:
        self.requests_seen.append(str(step))
        if "PUT" in str(step) or not self._pauses:
            return NormalizedResponse("set")
        pause = self._pauses.pop()
        time.sleep(pause)
        return NormalizedResponse("gone" if pause else "there")

    def etcd_index(self) -> int:
        return 7

    def counters(self) -> dict[str, int]:
        return {}

    def delete_keys(self, prefix: str) -> None: ...


@pytest.mark.parametrize(
    ("ttl", "difference", "attempts"), [(1, "", 2), (1000, "gone", 1)]
)
def test_comparison_with_etcd_is_retried_if_a_key_expired_because_it_ran_too_slowly(
    ttl, difference, attempts
) -> None:
    oracle, subject = ExpiringServer([0.0, 0.0]), ExpiringServer([0.0, 0.6])
    row = Row("a key is there", (f"PUT $/a value=1&ttl={ttl}", "GET $/a"))
    assert difference in ServerPair(oracle, subject).difference(row)
    assert len(subject.requests_seen) == 2 * attempts
