"""Authentication on whole members: both APIs, withdrawn access, and denials."""

import json

import pytest

from kvd.client.errors import RequestRejected
from kvd.client.v2 import Unauthorized
from kvd.client.v3 import AuthenticationFailed, PermissionDenied, prefix
from tests.support.secured_cluster import SecuredCluster

WITHDRAWALS = [
    ("user/delete", {"name": "ann"}),
    ("user/revoke", {"name": "ann", "role": "ann"}),
    ("role/delete", {"role": "ann"}),
    ("user/changepw", {"name": "ann", "password": "other"}),
]
each_withdrawal = pytest.mark.parametrize(("method", "message"), WITHDRAWALS)


@pytest.fixture
def open_cluster():
    with SecuredCluster(1) as cluster:
        yield cluster
        cluster.members[0].kill()  # This closes the streams that are still open.
        cluster.advance(1)


@pytest.fixture
def cluster(open_cluster):
    open_cluster.enable()
    open_cluster.add_user("ann", "READWRITE /app/*")
    return open_cluster


def enable_v2_auth(cluster):
    auth = cluster.client().auth
    cluster.result_of(auth.create_user("root", "pw"))
    cluster.result_of(auth.enable())


def log_in(cluster, user):
    login = {"name": user, "password": "pw"}
    return cluster.result_of(cluster.v3_client().call("auth/authenticate", login))


def grant_lease(cluster, client):
    return {"ID": cluster.result_of(client.call("lease/grant", {"TTL": 60}))["ID"]}


class Stream:
    """The body of a response, as a client without any retries receives it."""

    def __init__(self, cluster, path, message=None, **options):
        self.data, self.has_ended = b"", False
        url = cluster.endpoints[0] + path
        method = "GET" if message is None else "POST"
        sent = cluster.http.request(
            method, url, json=message, unbuffered=True, **options
        )
        sent.addCallback(lambda response: response.collect(self._receive))
        sent.addBoth(self._end)
        cluster.advance(0.1)

    def _receive(self, data):
        self.data += data

    def _end(self, _outcome):
        self.has_ended = True


def watch_v2(cluster, query="", **options):
    path = f"/v2/keys/app?wait=true&recursive=true&stream=true{query}"
    return Stream(cluster, path, **options)


def watch_v3(cluster, user=""):
    headers = {"Authorization": log_in(cluster, user)["token"]} if user else {}
    create = {"create_request": {"key": "L2FwcC9r"}}  # /app/k
    return Stream(cluster, "/v3/watch", create, headers=headers)


def write_both(cluster, value):
    cluster.result_of(cluster.v2("root").set("/app/k", value))
    cluster.result_of(cluster.v3("root").put("/app/k", value))
    cluster.advance(0.1)


def test_v3_authentication_closes_the_v2_keys(cluster):
    cluster.result_of(cluster.v2("ann").set("/app/k", "1"))
    with pytest.raises(Unauthorized):
        cluster.result_of(cluster.client().get("/app/k"))


@pytest.mark.parametrize(
    "method", ["kv/range", "lease/leases", "lease/timetolive", "auth/user/list"]
)
def test_v2_authentication_closes_v3_reads(open_cluster, method):
    enable_v2_auth(open_cluster)
    message = {"key": b"k"} if method == "kv/range" else {}
    with pytest.raises(PermissionDenied, match="only a v2 root user"):
        open_cluster.result_of(open_cluster.v3_client().call(method, message))
    open_cluster.result_of(open_cluster.v3("root").call(method, message))


def test_v2_authentication_ends_anonymous_v3_keep_alives(open_cluster):
    lease = grant_lease(open_cluster, open_cluster.v3_client())
    enable_v2_auth(open_cluster)
    renewal = Stream(open_cluster, "/v3/lease/keepalive", lease)
    assert b"permission denied" in renewal.data


def test_new_guest_role_is_empty_and_revoking_from_it_succeeds(open_cluster):
    enable_v2_auth(open_cluster)
    with pytest.raises(Unauthorized):
        open_cluster.result_of(open_cluster.client().set("/k", "1"))
    auth = open_cluster.v2("root").auth
    guest = open_cluster.result_of(auth.revoke_permissions("guest", ["/*"], ["/*"]))
    assert (guest.read, guest.write) == ((), ())


def test_revocation_that_leaves_the_guest_its_access_fails(open_cluster):
    enable_v2_auth(open_cluster)
    auth = open_cluster.v2("root").auth
    open_cluster.result_of(auth.grant_permissions("guest", ["/*"], []))
    with pytest.raises(RequestRejected, match="not updated"):
        open_cluster.result_of(auth.revoke_permissions("guest", ["/secret"], []))


@pytest.mark.parametrize(
    ("read", "write", "reported"),
    [(["/public/*"], [], "00"), (["/*"], [], "10"), (["*"], ["/*"], "11")],
)
def test_metrics_report_a_guest_with_every_key(open_cluster, read, write, reported):
    enable_v2_auth(open_cluster)
    auth = open_cluster.v2("root").auth
    open_cluster.result_of(auth.grant_permissions("guest", read, write))
    metrics = Stream(open_cluster, "/metrics").data.decode()
    for access, value in zip(("read", "write"), reported, strict=True):
        assert f'kvd_guest_has_all_keys{{access="{access}"}} {value}' in metrics


@pytest.mark.parametrize("enable", [SecuredCluster.enable, enable_v2_auth])
def test_enabling_either_api_ends_the_anonymous_watches_of_both(open_cluster, enable):
    in_v2, in_v3 = watch_v2(open_cluster), watch_v3(open_cluster)
    enable(open_cluster)
    write_both(open_cluster, "secret")
    assert (in_v2.data, in_v2.has_ended) == (b"", True)
    assert b'"canceled"' in in_v3.data
    assert b'"events"' not in in_v3.data


@each_withdrawal
def test_withdrawn_access_ends_the_watches_of_both_apis(cluster, method, message):
    watches = watch_v2(cluster, auth=("ann", "pw")), watch_v3(cluster, "ann")
    write_both(cluster, "before")
    cluster.manage(method, **message)
    write_both(cluster, "after")
    assert [watch.data.count(b'"key"') for watch in watches] == [1, 1]
    assert watches[0].has_ended
    assert watches[1].has_ended or b'"canceled"' in watches[1].data


def test_changes_to_other_users_end_no_watch(cluster):
    watches = watch_v2(cluster, auth=("ann", "pw")), watch_v3(cluster, "ann")
    cluster.add_user("bob", "READ /app/*")
    cluster.manage("user/delete", name="bob")
    write_both(cluster, "1")
    assert [watch.data.count(b'"key"') for watch in watches] == [1, 1]


def test_deleting_a_v2_root_user_ends_its_watches_of_both_apis(open_cluster):
    enable_v2_auth(open_cluster)
    auth = open_cluster.v2("root").auth
    open_cluster.result_of(auth.create_user("boss", "pw", ["root"]))
    kept = watch_v3(open_cluster, "root")
    ended = watch_v2(open_cluster, auth=("boss", "pw")), watch_v3(open_cluster, "boss")
    open_cluster.result_of(auth.remove_user("boss"))
    write_both(open_cluster, "secret")
    assert b'"events"' in kept.data
    for watch in ended:
        assert watch.has_ended
        assert b'"key"' not in watch.data


def test_watch_of_a_prefix_omits_the_value_of_the_key_before_its_slash(cluster):
    root = cluster.v2("root")
    live = watch_v2(cluster, auth=("ann", "pw"))
    first = cluster.result_of(root.set("/app", "secret")).node.modified_index
    cluster.result_of(root.delete("/app"))
    cluster.result_of(root.set("/app/k", "mine"))
    replayed = watch_v2(cluster, f"&waitIndex={first}", auth=("ann", "pw"))
    for watch in (live, replayed):
        assert b'"action":"delete"' in watch.data
        assert b"mine" in watch.data
        assert b"secret" not in watch.data


def test_client_resumes_its_watch_if_the_same_password_is_set_again(cluster):
    watch = cluster.v3("ann").watch(prefix("/app/"))
    cluster.result_of(watch.start())
    cluster.manage("user/changepw", name="ann", password="pw")
    write_both(cluster, "1")
    assert cluster.result_of(watch.next()).events
    cluster.manage("user/changepw", name="ann", password="other")
    write_both(cluster, "2")
    with pytest.raises(AuthenticationFailed):
        cluster.result_of(watch.next())


@each_withdrawal
def test_lock_wait_does_not_succeed_after_access_is_withdrawn(cluster, method, message):
    root, name = cluster.v3("root"), {"name": b"/app/lock"}
    held = cluster.result_of(root.call("lock/lock", name))
    token = {"Authorization": log_in(cluster, "ann")["token"]}
    wait = Stream(cluster, "/v3/lock/lock", {"name": "L2FwcC9sb2Nr"}, headers=token)
    assert not wait.has_ended
    cluster.manage(method, **message)
    cluster.result_of(root.call("lock/unlock", {"key": held["key"]}))
    cluster.advance(0.1)
    assert "error" in json.loads(wait.data)


def test_anonymous_lock_wait_ends_once_v2_authentication_is_enabled(open_cluster):
    name = {"name": b"/app/lock"}
    held = open_cluster.result_of(open_cluster.v3_client().call("lock/lock", name))
    wait = Stream(open_cluster, "/v3/lock/lock", {"name": "L2FwcC9sb2Nr"})
    enable_v2_auth(open_cluster)
    unlocking = open_cluster.v3("root").call("lock/unlock", {"key": held["key"]})
    open_cluster.result_of(unlocking)
    open_cluster.advance(0.1)
    assert "permission denied" in json.loads(wait.data)["error"]


@pytest.mark.parametrize(("method", "message"), [WITHDRAWALS[0], WITHDRAWALS[-1]])
def test_keep_alive_fails_once_its_login_is_withdrawn(cluster, method, message):
    lease = grant_lease(cluster, cluster.v3("ann"))
    token = {"Authorization": log_in(cluster, "ann")["token"]}
    assert b'"TTL"' in Stream(cluster, "/v3/lease/keepalive", lease, headers=token).data
    cluster.manage(method, **message)
    renewal = Stream(cluster, "/v3/lease/keepalive", lease, headers=token)
    assert "error" in json.loads(renewal.data)


def test_denial_has_its_reason_only_for_a_client_that_requests_it(cluster):
    token = {"Authorization": log_in(cluster, "ann")["token"]}
    plain = Stream(cluster, "/v3/kv/put", {"key": "aw=="}, headers=token)
    text = "etcdserver: permission denied"
    assert json.loads(plain.data) == {"error": text, "message": text, "code": 7}
    reason = 'the user "ann" needs write permission for the key "k"'
    with pytest.raises(PermissionDenied, match=f"{text}: {reason}$"):
        cluster.result_of(cluster.v3("ann").put("k", "1"))


def test_denied_watch_and_v2_request_name_the_user_key_and_permission(cluster):
    needs = 'the user "ann" needs read permission for the'
    with pytest.raises(PermissionDenied, match=f'{needs} prefix "/db/"'):
        cluster.result_of(cluster.v3("ann").watch(prefix("/db/")).next())
    with pytest.raises(Unauthorized, match=f'{needs} key "/db/k"'):
        cluster.result_of(cluster.v2("ann").get("/db/k"))


def test_key_in_a_denial_is_not_taken_for_another_error(cluster):
    with pytest.raises(PermissionDenied):
        cluster.result_of(cluster.v3("ann").get("authentication failed"))


def test_write_at_a_lagging_member_is_denied_after_a_revocation():
    with SecuredCluster(3) as cluster:
        cluster.enable()
        cluster.add_user("ann", "READWRITE /app/*")
        leader = cluster.wait_for_leader()
        slow = next(member for member in cluster.members if member is not leader)
        ann, root = cluster.v2("ann", slow), cluster.v3("root", leader)
        cluster.result_of(ann.set("/app/k", "before"))
        slow.pause()
        late = ann.set("/app/k", "late")
        cluster.advance(0.01)
        cluster.result_of(root.call("auth/role/delete", {"role": "ann"}))
        slow.resume()
        with pytest.raises(Unauthorized):
            cluster.result_of(late)
        for member in cluster.members:
            member.restart()  # It replays the denied entry.
            found = cluster.result_of(cluster.v2("root", member).get("/app/k"))
            assert found.node.value == "before"
