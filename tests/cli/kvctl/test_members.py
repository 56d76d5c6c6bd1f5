"""Tests for the requests and output of ``kvctl member``."""

import pytest

from kvd.cli.kvctl.errors import EndpointFailed
from kvd.cli.kvctl.members import new_member_environment
from kvd.frontend.checks.member import Member
from tests.cli.kvctl.fake_transport import run

ONE = {
    "id": "a1",
    "name": "one",
    "peerURLs": ["http://a:1", "http://a:2"],
    "clientURLs": ["http://a:3"],
}
NEW = {"id": "b2", "name": "", "peerURLs": ["http://b:1"], "clientURLs": []}
BOTH = {"members": [ONE, NEW]}


def test_member_list_shows_leader_and_unstarted_members():
    said = run("member list", BOTH, ONE)
    assert said.out == (
        "a1: name=one peerURLs=http://a:1,http://a:2 clientURLs=http://a:3 "
        "isLeader=true\n"
        "b2[unstarted]: peerURLs=http://b:1\n"
    )
    assert [target for _, target, _ in said.sent] == [
        "/v2/members",
        "/v2/members/leader",
    ]
    assert "isLeader=false" in run("member list", BOTH, {"id": "c3"}).out


@pytest.mark.parametrize(
    ("responses", "said"),
    [
        ([(404, b"")], "unexpected status code 404"),
        ([(401, {"message": "no"})], "unexpected status code 401"),
        ([b""], "the response is not valid JSON: b''"),
        ([b"<html>"], "the response is not valid JSON: b'<html>'"),
        ([b"404 page"], "the response is not valid JSON: b'404 page'"),
        ([b"[]"], "the response is not a JSON object: []"),
        ([{"members": 5}], "response field members is not of type list: 5"),
        (
            [{"members": [5]}],
            "response field members is not a list of objects: [5]",
        ),
        ([{"members": [{"id": 1}]}], "response field id is not of type string: 1"),
        (
            [{"members": [{"peerURLs": [1]}]}],
            "response field peerURLs is not a list of strings: [1]",
        ),
        ([BOTH, (404, b"")], "Failed to get leader:  unexpected status code 404"),
        (
            [BOTH, (503, {"message": "During election"})],
            (
                "Failed to get leader:  client: etcd cluster is unavailable or "
                "misconfigured"
                "; error #0: client: etcd member http://m1:2379 has no leader\n"
            ),
        ),
        (
            [(502, b"")],
            (
                "client: etcd cluster is unavailable or misconfigured; error #0: "
                "client: "
                "etcd member http://m1:2379 returns server error [Bad Gateway]\n"
            ),
        ),
    ],
)
def test_member_list_failure_reports_the_reason(responses, said):
    result = run("member list", *responses)
    assert (result.status, result.out, result.err) == (1, "", f"{said}\n")


@pytest.mark.parametrize("document", [{}, None, {"members": None}, {"members": []}])
def test_empty_member_list_is_not_an_error(document):
    result = run("member list", document, {})
    assert (result.status, result.out, result.err) == (0, "", "")


def test_new_member_environment_lists_all_peer_urls():
    listed = [
        Member("a1", "one", ("http://a:1", "http://a:2")),
        Member("b2", "", ("http://b:1",)),
    ]
    assert new_member_environment('t"o', listed[1], listed) == [
        'ETCD_NAME="t\\"o"',
        'ETCD_INITIAL_CLUSTER="one=http://a:1,one=http://a:2,t\\"o=http://b:1"',
        'ETCD_INITIAL_CLUSTER_STATE="existing"',
    ]


def test_member_add_prints_startup_environment():
    result = run("member add two http://b:1", (201, NEW), BOTH)
    first, empty, *environ = result.out.splitlines()
    assert (result.status, first) == (0, "Added member named two with ID b2 to cluster")
    assert (empty, environ[0]) == ("", 'ETCD_NAME="two"')
    assert result.sent[0] == ("POST", "/v2/members", '{"peerURLs":["http://b:1"]}')


def test_member_add_reports_success_even_if_listing_fails():
    result = run("member add two http://b:1", (201, NEW), (404, b""))
    assert result.status == 1
    assert result.out == "Added member named two with ID b2 to cluster\n"
    assert result.err == "unexpected status code 404\n"


@pytest.mark.parametrize(
    ("line", "said"),
    [
        ("member add two", "Provide a name and a single member peerURL"),
        ("member add two b:1", "expected a peer URL like http://host:port"),
        ("member update b2 http://b:1/x", "expected a peer URL like http://host:port"),
        ("member update b2 http://b", "expected a peer URL like http://host:port"),
        ("member update b2", "Provide an ID and a list of comma separated peerURL"),
        ("member remove", "Provide a single member ID"),
        ("member list all", "No arguments accepted"),
    ],
)
def test_invalid_member_arguments_send_no_request(line, said):
    result = run(line)
    assert (result.status, result.sent) == (1, [])
    assert result.err.startswith(said)


@pytest.mark.parametrize(
    ("response", "said"),
    [
        (
            (409, {"message": "membership: peerURL exists"}),
            "membership: peerURL exists",
        ),
        ((409, {}), ""),
        ((400, {"message": "bad"}), "unexpected status code 400"),
    ],
)
def test_rejected_member_add_or_update_prints_error(response, said):
    for line in ("member add two http://b:1", "member update b2 http://b:1"):
        result = run(line, response)
        assert (result.status, result.out, result.err) == (1, "", f"{said}\n")


def test_member_update_sorts_urls_and_cleans_id_path():
    result = run("member update b2/../b3 http://b:2,http://b:1", (204, b""))
    assert result.out == "Updated member with ID b2/../b3 in cluster\n"
    assert result.sent == [
        ("PUT", "/v2/members/b3", '{"peerURLs":["http://b:1","http://b:2"]}')
    ]


@pytest.mark.parametrize("status", [204, 410])
def test_member_remove_succeeds_if_already_removed(status):
    result = run("member remove b2", BOTH, (status, b""))
    assert (result.status, result.out) == (0, "Removed member b2 from cluster\n")
    assert result.sent[1][:2] == ("DELETE", "/v2/members/b2")


def test_rejected_member_remove_prints_error():
    result = run("member remove b2", BOTH, (404, b""))
    assert (result.status, result.out) == (1, "")
    assert result.err == (
        "Received an error trying to remove member b2: unexpected status code 404\n"
    )
    result = run("member remove b2", (404, b""))
    assert result.err == (
        "Error while verifying ID against known members: unexpected status code 404\n"
    )


def test_member_remove_by_name_suggests_matching_ids():
    twice = {"members": [ONE, {**ONE, "id": "c3"}]}
    result = run("member remove one", twice)
    assert result.status == 1
    assert result.err.count("Found a member named one") == 2
    assert "\tkvctl member remove a1\n" in result.err
    assert "\tkvctl member remove c3\n" in result.err
    assert result.err.endswith(
        "Couldn't find a member in the cluster with an ID of one.\n"
    )


@pytest.mark.parametrize(
    ("line", "before"),
    [
        ("member add two http://b:1", []),
        ("member update b2 http://b:1", []),
        ("member remove b2", [BOTH]),
    ],
)
def test_status_500_on_membership_change_hints_at_strict_reconfig_check(line, before):
    result = run(line, *before, (500, {"message": "Internal Server Error"}))
    assert result.status == 1
    assert "has no leader" in result.err
    assert "strict-reconfig-check" in result.hint
    nobody = EndpointFailed("http://m1:2379", "dial tcp: no", connection=True)
    assert run(line, *before, nobody).hint == ""
    assert run(line, *before, (400, {})).hint == ""
