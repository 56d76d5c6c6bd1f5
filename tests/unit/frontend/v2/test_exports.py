"""``/v2/export``."""

import json

import pytest

from kvd.client import RequestRejected
from kvd.client.v2 import KeyNotFound
from kvd.testing import InMemoryMember
from tests.unit.frontend.v2.accounts import basic_auth_header, enable_auth


@pytest.fixture
def member():
    with InMemoryMember() as started:
        for key in ("/a/b", "/a/_c/_d", "/_e"):
            started.result_of(started.client().set(key, "v"))
        yield started


@pytest.mark.parametrize(
    ("key", "recursive", "expected"),
    [
        ("/", True, {"/a", "/a/b", "/a/_c", "/a/_c/_d", "/_e"}),
        ("/", False, {"/a", "/_e"}),
        ("/a/", False, {"/a/b", "/a/_c"}),
    ],
)
def test_export_lists_hidden_keys(member, key, recursive, expected):
    found = member.result_of(member.client().export_node(key, recursive=recursive))
    assert {node.key for node in found.node.walk()} == expected
    assert found.etcd_index == member.result_of(member.client().get("/")).etcd_index


def test_export_of_a_missing_key_is_a_key_error(member):
    with pytest.raises(KeyNotFound):
        member.result_of(member.client().export_node("/missing"))


def test_v3_authentication_also_restricts_the_export_to_root(member):
    for method, message in [
        ("auth/user/add", {"name": "root", "password": "pw"}),
        ("auth/role/add", {"name": "root"}),
        ("auth/user/grant", {"user": "root", "role": "root"}),
        ("auth/enable", {}),
    ]:
        member.result_of(member.v3_client().call(method, message))
    with pytest.raises(RequestRejected, match="401: listing hidden keys needs"):
        member.result_of(member.client().export_node("/"))
    root = member.client(auth=("root", "pw"))
    assert member.result_of(root.export_node("/a/_c")).node.nodes


def test_only_the_v2_root_user_may_list_hidden_keys(port):
    enable_auth(port)
    for user, status in (("ann", 401), ("root", 200)):
        response = port.request(
            "GET", "/v2/export/", "", f"{basic_auth_header(user)}\r\n"
        )
        assert response.status == status
        assert ("node" in json.loads(response.body)) is (user == "root")
