"""
Tests that acknowledged v2 auth changes take effect on all members of a real cluster.
"""

import json
import os
import threading
from base64 import b64encode
from http.client import HTTPConnection

import pytest

from tests.support.polling import WAIT_TIMEOUT_SECONDS
from tests.support.servers import HOST, Implementation, single_member, start_all

READER = {
    "role": "reader",
    "permissions": {"kv": {"read": ["/mine/*"], "write": ["/mine/*"]}},
}


def send_request(server, method, target, body=None, user=""):
    """
    Send a request as ``user`` (``name:password``), and return the status and body.
    """
    connection = HTTPConnection(HOST, server.port, timeout=WAIT_TIMEOUT_SECONDS)
    headers = {}
    if user:
        headers["Authorization"] = f"Basic {b64encode(user.encode()).decode()}"
    if isinstance(body, str):
        headers["Content-Type"] = "application/x-www-form-urlencoded"
    elif body is not None:
        body = json.dumps(body)
    connection.request(method, target, body, headers)
    response = connection.getresponse()
    data = response.read()
    connection.close()
    return response.status, data


def put(server, kind, account, user="root:pw"):
    """Create or update a user or role, and return the HTTP status."""
    target = f"/v2/auth/{kind}/{account[kind[:-1]]}"
    return send_request(server, "PUT", target, account, user)[0]


def enable_auth(server):
    put(server, "roles", READER)
    put(server, "users", {"user": "ann", "password": "pw", "roles": ["reader"]})
    put(server, "users", {"user": "root", "password": "pw"})
    assert send_request(server, "PUT", "/v2/auth/enable")[0] == 200


@pytest.fixture
def members(make_cluster):
    """Three members with users, a low bcrypt cost, and authentication enabled."""
    servers = make_cluster(3, **{"bcrypt-cost": 4})
    enable_auth(servers[0])
    return servers


def test_revoked_role_and_old_password_are_rejected_by_every_member(members):
    quorum = "/v2/keys/mine/k?quorum=true"
    for server in members:
        assert send_request(server, "GET", quorum, user="ann:pw")[0] in {200, 404}
        assert (
            send_request(server, "PUT", "/v2/keys/mine/k", "value=1", "ann:pw")[0] < 300
        )
    for number, server in enumerate(members):
        revoke = {"user": "ann", "revoke": ["reader"]}
        assert put(server, "users", revoke) == 200
        for other in members:
            written = send_request(other, "PUT", "/v2/keys/mine/k", "value=2", "ann:pw")
            assert written[0] == 401
            assert send_request(other, "GET", quorum, user="ann:pw")[0] == 401
        password = f"new{number}"
        grant = {"user": "ann", "grant": ["reader"], "password": password}
        assert put(server, "users", grant) == 200
        for other in members:
            assert send_request(other, "GET", quorum, user="ann:pw")[0] == 401
            assert send_request(other, "GET", quorum, user=f"ann:{password}")[0] == 200
        again = {"user": "ann", "password": "pw"}
        assert put(server, "users", again) == 200
    _, body = send_request(members[0], "GET", "/v2/keys/mine/k", user="root:pw")
    assert json.loads(body)["node"]["value"] == "1"


def test_users_and_auth_setting_survive_restarts_and_snapshots(make_cluster):
    (server,) = make_cluster(1, **{"bcrypt-cost": 4, "snapshot-count": 20})
    enable_auth(server)
    guest = {"role": "guest", "grant": {"kv": {"read": ["/*"]}}}
    assert put(server, "roles", guest) == 200
    for number in range(60):
        status, _ = send_request(
            server, "PUT", "/v2/keys/mine/k", f"value={number}", "ann:pw"
        )
        assert status < 300
    index = server.etcd_index()
    for end in (server.stop, server.kill):
        end()
        server.start()
        server.wait_ready(index)
        index += 1  # each start publishes the member's attributes
        assert send_request(server, "PUT", "/v2/keys/mine/k", "value=1")[0] == 401
        assert (
            send_request(server, "PUT", "/v2/keys/mine/k", "value=1", "ann:no")[0]
            == 401
        )
        assert (
            send_request(server, "PUT", "/v2/keys/mine/k", "value=1", "ann:pw")[0]
            == 200
        )
        index += 1


def test_a_flood_of_wrong_passwords_delays_no_other_client(make_cluster):
    """
    Cached credentials need no bcrypt check, so they do not queue behind the flood.
    """
    (server,) = make_cluster(1, **{"bcrypt-cost": 10})
    enable_auth(server)
    assert send_request(server, "GET", "/v2/keys/mine/k", user="ann:pw")[0] == 404
    over = threading.Event()
    responses = []

    def guess(number):
        tries = 0
        while not over.is_set():
            tries += 1
            user = f"root:{number}.{tries}"
            responses.append(send_request(server, "GET", "/v2/keys/x", user=user)[0])

    guessers = [threading.Thread(target=guess, args=(n,)) for n in range(8)]
    for guesser in guessers:
        guesser.start()
    try:
        before = len(responses)
        for _ in range(50):
            assert (
                send_request(server, "GET", "/v2/keys/mine/k", user="ann:pw")[0] == 404
            )
            assert send_request(server, "GET", "/health")[0] == 200
        # Otherwise, each of these requests would have waited for one or two checks.
        assert len(responses) - before < 100
    finally:
        over.set()
        for guesser in guessers:
            guesser.join()
    assert set(responses) == {401}


def test_passwords_never_appear_in_logs_or_data_files(make_cluster):
    (server,) = make_cluster(1, **{"snapshot-count": 10, "log-level": "debug"})
    secret = "correct-horse-battery"
    put(server, "users", {"user": "root", "password": secret})
    assert send_request(server, "PUT", "/v2/auth/enable")[0] == 200
    for _ in range(15):
        send_request(server, "PUT", "/v2/keys/k", "value=1", f"root:{secret}")
    send_request(server, "PUT", "/v2/auth/users/x", {"user": "y"}, f"root:{secret}")
    send_request(server, "GET", "/v2/keys", user=f"root:{secret}x")
    server.stop()
    clear = {secret.encode(), b64encode(f"root:{secret}".encode())}
    looked_at = 0
    for path in server.location.directory.rglob("*"):
        if path.is_file():
            looked_at += 1
            data = path.read_bytes()
            assert not [item for item in clear if item in data], path
    assert looked_at > 3


@pytest.mark.parametrize("increment", [0, 5])
def test_passwords_are_hashed_just_below_the_priority_of_the_reactor(
    request, tmp_path, increment
):
    """At a niceness of 10, busy neighbors made every login time out."""
    server = single_member(Implementation.KVD, tmp_path)
    request.addfinalizer(server.kill)
    start_all([server])
    os.setpriority(os.PRIO_PROCESS, server.pid, os.nice(0) + increment)
    assert put(server, "users", {"user": "root", "password": "pw"}) == 201
    threads = map(int, os.listdir(f"/proc/{server.pid}/task"))
    lowest = max(os.getpriority(os.PRIO_PROCESS, thread) for thread in threads)
    assert lowest == min(os.nice(0) + increment + 3, 19)
