"""Tests for parsing member lists."""

import pytest

from kvd.cli.kvctl.errors import InvalidResponse
from kvd.cli.kvctl.member_list import parse_members
from kvd.frontend.checks.member import Member
from tests.cli.kvctl.observations import json_response


def test_unstarted_member_is_displayed_by_id():
    body = (
        b'{"members":[{"id":"a1","name":"","peerURLs":["http://p"],"clientURLs":[]}]}\n'
    )
    (found,) = parse_members(json_response(body))
    assert found == Member("a1", peer_urls=("http://p",))
    assert (found.started, found.shown) == (False, "a1")


@pytest.mark.parametrize(
    "body",
    [b"[]", b'{"members":5}', b'{"members":[5]}', b'{"members":[{"id":5}]}', b"x"],
)
def test_malformed_member_list_is_an_invalid_response(body):
    with pytest.raises(InvalidResponse):
        parse_members(json_response(body))


def test_unexpected_status_is_an_invalid_response():
    with pytest.raises(InvalidResponse, match="unexpected status code 404"):
        parse_members(json_response(b"{}", 404))
