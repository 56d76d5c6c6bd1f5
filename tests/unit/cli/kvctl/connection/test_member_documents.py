"""Tests for parsing member lists."""

import pytest

from kvd.cli.kvctl.connection.documents import parse_members
from kvd.cli.kvctl.errors import InvalidResponse
from kvd.health.member import Member


def test_unstarted_member_is_displayed_by_its_peer_address():
    listed = {"id": "a1", "name": "", "peerURLs": ["http://p"], "clientURLs": []}
    (found,) = parse_members({"members": [listed]})
    assert found == Member("a1", peer_urls=("http://p",))
    assert (found.has_started, found.display_name) == (False, "p")


@pytest.mark.parametrize(
    "members",
    [5, [5], [{"id": 5}], [{"id": "../x"}], [{"ID": -1}], [{"peerURLs": [1]}]],
)
def test_malformed_member_list_is_an_invalid_response(members):
    with pytest.raises(InvalidResponse):
        parse_members({"members": members})
