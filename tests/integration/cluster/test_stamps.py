"""Real members stamp the writes that they forward, and list them through every API."""

from base64 import b64encode

import grpc
import pytest

from kvd.store.protobuf import messages as pb
from tests.support.polling import WAIT_TIMEOUT_SECONDS, until
from tests.support.servers import Implementation, call_v3, proxy_for, start_all

PATH = "/kvdpb.History/ListChanges"
KEY = b"/stamped"
QUERY = {"key": b64encode(KEY).decode(), "limit": 10}
EXPECTED = [
    ("", pb.Change.EXPIRY),
    ("root", pb.Change.WRITE),
    ("root", pb.Change.REVOCATION),
    *[("root", pb.Change.WRITE)] * 3,
    *[("", pb.Change.WRITE)] * 2,
]


def call(server, method, token="", **fields):
    """Make a gRPC call. ``method`` is the end of its path."""
    (schema,) = [it for path, it in pb.METHODS.items() if path.endswith(method)]
    with grpc.insecure_channel(server.url.removeprefix("http://")) as channel:
        response = channel.unary_unary(schema.path)(
            schema.request(**fields).SerializeToString(),
            metadata=[("token", token)] if token else [],
            timeout=WAIT_TIMEOUT_SECONDS,
        )
    return schema.response.FromString(response)


@pytest.fixture(scope="module")
def servers(shared_cluster):
    """The cluster, after a follower has forwarded each kind of write."""
    leader = shared_cluster[0].leader_name()
    follower = next(it for it in shared_cluster if it.name != leader)
    call(follower, "/Put", key=KEY)
    call(follower, "/Put", key=KEY, prev_kv=True)
    call(follower, "/UserAdd", name="root", password="secret")
    call(follower, "/UserGrantRole", user="root", role="root")
    call(follower, "/AuthEnable")
    token = call(follower, "/Authenticate", name="root", password="secret").token
    call(follower, "/DeleteRange", token, key=KEY)
    call(follower, "/Txn", token, success=[{"request_put": {"key": KEY}}])
    call(follower, "/LeaseGrant", token, ID=1, TTL=600)
    call(follower, "/Put", token, key=KEY, lease=1)
    call(follower, "/LeaseRevoke", token, ID=1)
    until(lambda: put_with_short_lease(follower, token))
    until(lambda: not call(follower, "/Range", token, key=KEY).kvs)
    call(follower, "/AuthDisable", token)
    return shared_cluster


def put_with_short_lease(server, token):
    """Return False if the machine is so slow that the lease has already expired."""
    lease = call(server, "/LeaseGrant", token, TTL=1).ID
    try:
        return call(server, "/Put", token, key=KEY, lease=lease)
    except grpc.RpcError as error:
        if error.code() != grpc.StatusCode.NOT_FOUND:
            raise
        return False


def test_all_members_list_the_same_stamps_over_grpc(servers):
    first, *others = [call(it, PATH, key=KEY, limit=10).changes[:] for it in servers]
    assert others == [first, first]
    assert [(change.user, change.cause) for change in first] == EXPECTED
    assert all(change.HasField("time_ms") for change in first)


def test_proxy_forwards_a_listing(servers, tmp_path):
    member = servers[0]
    peer_url = member.options["initial-advertise-peer-urls"]
    proxy = proxy_for(Implementation.KVD, tmp_path, [peer_url])
    try:
        start_all([proxy])
        changes = call_v3(proxy, "kvd/changes", **QUERY)["changes"]
    finally:
        proxy.kill()
    assert changes == call_v3(member, "kvd/changes", **QUERY)["changes"]
    assert changes[0]["cause"] == "EXPIRY"


def test_listings_are_counted_in_the_metrics(servers):
    call(servers[0], PATH, key=KEY)
    lines = servers[0].fetch("/metrics")[2].decode().splitlines()
    labels = 'grpc_code="OK"', 'grpc_method="ListChanges"', '"kvdpb.History"'
    (line,) = [it for it in lines if all(label in it for label in labels)]
    assert float(line.split()[-1]) >= 1
