"""Tests for the requests and output of ``kvctl member``."""

import subprocess

import pytest

from kvd.cli.kvctl.commands.member import new_member_environment
from kvd.cli.kvctl.errors import EndpointFailed
from kvd.health.member import Member
from kvd.store.mvcc import rpc_errors
from tests.unit.cli.kvctl.fake_transport import make_context, run, run_command

ONE = {
    "ID": "161",
    "name": "one",
    "peerURLs": ["http://a:1", "http://a:2"],
    "clientURLs": ["http://a:3"],
}
NEW = {"ID": "178", "peerURLs": ["http://b:1"]}
OK = {"header": {}}
BOTH = OK | {"members": [ONE, NEW]}
V2_NEW = {"id": "b2", "name": "", "peerURLs": ["http://b:1"]}
V2_LIST = {"members": [V2_NEW]}
NOT_SERVED = (404, b"404 page not found")
NO_USER = (400, {"message": "etcdserver: user name is empty", "code": 3})
V2_DENIED = (401, {"message": "Insufficient credentials"})
LISTED = (
    "a1: name=one peerURLs=http://a:1,http://a:2 clientURLs=http://a:3 isLeader={}\n"
    "b2[unstarted]: peerURLs=http://b:1\n"
)


def targets(result):
    return [target for _, target, _ in result.sent]


def test_member_list_shows_leader_and_unstarted_members():
    result = run("member list", BOTH, {"leader": "161", "version": "3.6.0"})
    assert (result.status, result.out) == (0, LISTED.format("true"))
    assert targets(result) == ["/v3/cluster/member/list", "/v3/maintenance/status"]


def test_member_list_prints_the_members_but_exits_nonzero_if_there_is_no_leader():
    result = run("member list", BOTH, OK)
    assert (result.status, result.out) == (1, LISTED.format("false"))
    assert result.err.endswith("no leader\n")


@pytest.mark.parametrize("line", ["member list", "member add two http://b:1"])
def test_member_command_reports_the_404_if_neither_api_is_served(line):
    result = run(line, NOT_SERVED, NOT_SERVED)
    assert result.err == "the endpoint does not serve the v3 API over HTTP\n"


def test_member_list_logs_in_only_if_the_server_requires_it():
    context = make_context(
        "member list", NO_USER, OK | {"token": "t"}, BOTH, {"leader": "1"}
    )
    context.transport.auth = "ann", "sesame"
    assert run_command(context).status == 0
    assert context.transport.tokens == ["", "", "t", "t"]


@pytest.mark.parametrize(
    "unusable",
    [
        NOT_SERVED,
        NO_USER,
        (403, {"message": "etcdserver: permission denied", "code": 7}),
        (400, {"message": "etcdserver: rpc not supported for learner", "code": 9}),
        (400, b"CommonName of client sending a request against gateway"),
        (501, b""),  # a read-only proxy
        (503, {"message": "transport is closing", "code": 14}),
    ],
)
def test_member_commands_fall_back_to_v2_if_the_v3_gateway_is_unusable(unusable):
    listing = unusable, V2_LIST
    for line, responses, request in (
        ("list", [*listing, unusable, V2_NEW], ("GET", "/v2/members/leader")),
        (
            "add two http://b:1",
            [unusable, (201, V2_NEW), BOTH],
            ("POST", "/v2/members"),
        ),
        (
            "update b2 http://b:2",
            [*listing, unusable, (204, b"")],
            ("PUT", "/v2/members/b2"),
        ),
        ("remove b2", [*listing, unusable, (204, b"")], ("DELETE", "/v2/members/b2")),
    ):
        result = run(f"member {line}", *responses)
        assert (result.status, result.err) == (0, "")
        assert request in [sent[:2] for sent in result.sent]


@pytest.mark.parametrize(
    ("v2_responses", "api"),
    [
        ([NOT_SERVED, NOT_SERVED], "v3"),
        ([V2_DENIED, {"enabled": False}], "v3"),
        ([V2_DENIED, {"enabled": True}], "v2"),
    ],
)
def test_denied_membership_change_says_which_credentials_it_needs(v2_responses, api):
    result = run("member add two http://b:1", NO_USER, *v2_responses)
    assert result.status == 1
    assert f"needs a {api} user with the root role: pass --user" in result.err


def test_member_add_prints_an_initial_cluster_with_every_member_and_peer_url():
    listed = [
        Member("a1", "one", ("http://a:1", "http://a:2")),
        Member("b2", "", ("http://b:1",)),
        Member("c3", "", ("http://c:1",)),
    ]
    assert new_member_environment("two", listed[1], listed, with_peer_urls=True) == [
        'ETCD_NAME="two"',
        'ETCD_INITIAL_CLUSTER="one=http://a:1,one=http://a:2,two=http://b:1,c3=http://c:1"',
        'ETCD_INITIAL_ADVERTISE_PEER_URLS="http://b:1"',
        'ETCD_INITIAL_CLUSTER_STATE="existing"',
    ]


@pytest.mark.parametrize(
    "name", ["$(echo X)", "`echo X`", "$HOME", "a\\", "'\"", "é b"]
)
def test_shell_reads_the_names_in_the_printed_environment_unchanged(name):
    listed = [Member("a1", name, ("http://a:1",)), Member("b2")]
    lines = new_member_environment(name, listed[1], listed)
    script = "\n".join([*lines, 'printf %s "$ETCD_NAME $ETCD_INITIAL_CLUSTER"'])
    shown = subprocess.check_output(["sh", "-c", script], text=True)
    assert shown == f"{name} {name}=http://a:1"


@pytest.mark.parametrize("name", ["b,c", "b=c", "''"])
def test_member_add_rejects_a_name_under_which_no_member_starts(name):
    result = run(f"member add {name} http://b:1")
    assert (result.status, result.sent) == (1, [])


def test_member_add_prints_startup_environment():
    result = run("member add two http://b:1", OK | {"member": NEW}, BOTH)
    first, empty, *environ = result.out.splitlines()
    assert (result.status, first) == (0, "Added member named two with ID b2 to cluster")
    assert (empty, environ[0]) == ("", 'ETCD_NAME="two"')
    assert result.sent[0][1:] == (
        "/v3/cluster/member/add",
        '{"peerURLs":["http://b:1"]}',
    )


def test_member_add_reports_success_even_if_listing_fails():
    result = run(
        "member add two http://b:1", OK | {"member": NEW}, NOT_SERVED, NOT_SERVED
    )
    assert result.status == 1
    assert result.out == "Added member named two with ID b2 to cluster\n"


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("member add two", "give the peer URL"),
        ("member add two b:1", "expected a peer URL like http://host:port"),
        ("member update b2 http://b:1/x", "expected a peer URL like http://host:port"),
        ("member update b2 http://b", "expected a peer URL like http://host:port"),
        ("member update b2", "give the peer URL"),
        ("member remove", "Missing argument"),
        ("member list all", "unexpected extra argument"),
    ],
)
def test_invalid_member_arguments_send_no_request(line, message):
    result = run(line)
    assert (result.status, result.sent) == (1, [])
    assert message in result.err


def test_membership_change_rejected_by_v3_as_invalid_is_not_retried_through_v2():
    message = "Peer URLs already exists"
    result = run("member add two http://b:1", (400, {"message": message}))
    assert (result.status, result.out, result.err) == (1, "", f"{message}\n")


@pytest.mark.parametrize(
    "responses",
    [
        [(400, {"message": rpc_errors.MEMBER_EXIST.text})],
        [(400, {"message": rpc_errors.PEER_URL_EXIST.text})],
        [NOT_SERVED, (409, {"message": "membership: ID exists"})],
        [NOT_SERVED, (409, {"message": "membership: peerURL exists"})],
    ],
)
def test_repeated_member_add_says_how_to_continue(responses):
    result = run("member add two http://b:1", *responses)
    assert result.status == 1
    assert "already has this peer URL; see kvctl member list" in result.hint


def test_member_add_prints_the_v2_api_error_if_the_v3_gateway_is_disabled():
    message = "peerURL exists"
    result = run("member add two http://b:1", NOT_SERVED, (409, {"message": message}))
    assert (result.status, result.out, result.err) == (1, "", f"{message}\n")


@pytest.mark.parametrize("given", ["a1", "0A1", "one"])
def test_member_update_and_remove_accept_an_id_or_a_name(given):
    result = run(f"member update {given} http://b:2,http://b:1", BOTH, OK)
    assert result.out == "Updated member with ID a1 in cluster\n"
    assert result.sent[1][2] == '{"ID":"161","peerURLs":["http://b:1","http://b:2"]}'
    result = run(f"member remove {given}", BOTH, OK)
    assert result.out == "Removed member a1 from cluster\n"
    assert result.sent[1][1:] == ("/v3/cluster/member/remove", '{"ID":"161"}')


def test_member_argument_is_matched_against_ids_before_names():
    listed = OK | {"members": [{**ONE, "name": "b2"}, NEW]}
    assert run("member remove b2", listed, OK).sent[1][2] == '{"ID":"178"}'


@pytest.mark.parametrize(
    ("given", "message"),
    [
        ("one", "several members are named one; use an ID: a1, c3"),
        ("two", "no member has the ID or name two"),
        ("''", "no member has the ID or name "),
    ],
)
def test_member_remove_rejects_an_ambiguous_or_unknown_name(given, message):
    result = run(
        f"member remove {given}", OK | {"members": [ONE, NEW, {**ONE, "ID": "195"}]}
    )
    assert (result.status, result.err) == (1, f"{message}\n")


@pytest.mark.parametrize(
    "responses",
    [[(404, {"message": "etcdserver: member not found"})], [NOT_SERVED, (410, {})]],
)
def test_member_remove_succeeds_if_already_removed(responses):
    result = run("member remove b2", BOTH, *responses)
    assert (result.status, result.out) == (0, "Removed member b2 from cluster\n")


@pytest.mark.parametrize("v2_response", [NOT_SERVED, (500, {})])
def test_member_removal_that_would_lose_quorum_prints_the_server_error_and_a_hint(
    v2_response,
):
    unhealthy = 503, {"message": "etcdserver: unhealthy cluster", "code": 14}
    result = run("member remove b2", BOTH, unhealthy, v2_response)
    assert result.status == 1
    assert "unhealthy cluster" in result.err
    assert "strict-reconfig-check" in result.hint


def test_member_command_does_not_fall_back_to_v2_if_the_cluster_is_unreachable():
    nobody = EndpointFailed("http://m1:2379", "connection refused", connection=True)
    result = run("member add two http://b:1", nobody)
    assert (result.status, "strict-reconfig-check" in result.hint) == (2, False)
