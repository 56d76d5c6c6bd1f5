"""The requests of ``kvctl move-leader`` in cases that real members rarely produce."""

from kvd.cli.kvctl.errors import EndpointFailed
from kvd.net.retry_rules import Verdict
from tests.unit.cli.kvctl.fake_transport import URL, make_context, run, run_command

TRANSFER = "/v3/maintenance/transfer-leadership"
NOT_LEADER = (400, {"message": "etcdserver: not leader", "code": 9})


def members(*urls):
    """Return the two responses that list m1, m2 and m3 with these client URLs."""
    listed = [
        {"ID": str(number), "name": f"m{number}", "clientURLs": [url]}
        for number, url in enumerate(urls, 1)
    ]
    return [{"header": {}, "members": listed}] * 2


def leader(number):
    return {"leader": str(number)}


DIRECT = members(URL, "http://m2:2379", "http://m3:2379")


def receivers(line, *responses):
    context = make_context(line, *responses)
    result = run_command(context)
    assert result.status == 0
    pairs = zip(context.transport.endpoints, result.sent, strict=True)
    return [url for url, (_, target, _) in pairs if target == TRANSFER]


def test_endpoint_of_a_follower_is_skipped():
    responses = (*DIRECT, leader(2), {}, leader(3))
    assert receivers("move-leader m3", *responses) == ["http://m2:2379"]


def test_unknown_endpoint_is_tried_before_the_advertised_url():
    listed = members("http://a:1", "http://b:1", "http://c:1")
    responses = (*listed, leader(2), NOT_LEADER, {}, leader(3))
    assert receivers("move-leader m3", *responses) == [URL, "http://b:1"]


def test_advertised_loopback_url_of_a_remote_leader_is_not_used():
    listed = members(URL, "http://127.0.0.1:2379", "http://m3:2379")
    result = run("move-leader m3", *listed, leader(2))
    assert result.err.startswith("cannot reach the leader, m2,")


def test_cluster_without_a_leader_is_an_error():
    result = run("move-leader m2", *DIRECT, {})
    assert (result.status, result.err) == (1, "the member has no leader\n")


def test_request_with_an_unknown_outcome_is_not_repeated():
    lost = EndpointFailed(URL, "connection reset", verdict=Verdict.UNKNOWN)
    result = run("move-leader m2", *DIRECT, leader(1), lost)
    assert result.status != 0
    assert "connection reset; m2 may still take over" in result.err


def test_success_is_not_reported_if_another_member_wins():
    result = run("move-leader m2", *DIRECT, leader(1), {}, leader(3))
    assert (result.status, result.out) == (1, "")
    assert result.err == "member 3 won the election instead of m2\n"
