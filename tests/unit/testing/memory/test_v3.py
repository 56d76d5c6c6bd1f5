"""In-memory members serve the v3 API."""

from base64 import b64encode

from tests.support.sizes import sized


def call_v3(cluster, method, body, *, member=0):
    """Call a v3 method through the JSON gateway, and return the decoded response."""

    async def send():
        url = f"{cluster.endpoints[member]}/v3/{method}"
        return await (await cluster.http.post(url, json=body)).json()

    return cluster.result_of(send())


def encoded(text):
    return b64encode(text.encode()).decode()


def test_a_key_lives_as_long_as_its_lease(cluster):
    lease = call_v3(cluster, "lease/grant", {"TTL": 10})["ID"]
    key = {"key": encoded("/services/web")}
    call_v3(cluster, "kv/put", {**key, "value": encoded("here"), "lease": lease})
    assert call_v3(cluster, "kv/range", key, member=1)["count"] == "1"

    cluster.advance(5)
    assert call_v3(cluster, "lease/keepalive", {"ID": lease})["result"]["TTL"] == "10"
    cluster.advance(8)
    assert call_v3(cluster, "kv/range", key)["count"] == "1"

    cluster.advance(5)
    assert "count" not in call_v3(cluster, "kv/range", key)


def test_restarted_member_serves_v3_requests_again(member):
    key = {"key": encoded("k")}
    call_v3(member, "kv/put", {**key, "value": encoded("v")})

    member.restart()
    assert call_v3(member, "kv/range", key)["kvs"][0]["value"] == encoded("v")
    member.stop()
    member.start()
    member.wait_until_serving()

    assert call_v3(member, "kv/range", key)["count"] == "1"


def test_a_lease_and_a_watch_outlive_the_leader(cluster):
    client = cluster.v3_client()
    lease = cluster.result_of(client.lease(10))
    revision = cluster.result_of(client.put("/boss", "me", lease=lease))
    watch = client.watch("/boss", after=revision)
    change = watch.next()
    cluster.settle()

    cluster.leader.kill()
    cluster.advance(sized(60, small=25))
    assert lease.is_held
    assert cluster.result_of(client.get("/boss")).text == "me"
    cluster.result_of(lease.release())

    assert [event.removed for event in cluster.result_of(change).events] == [True]
    watch.close()


def test_partitioned_client_loses_its_lease_before_its_keys_are_deleted(cluster):
    near, far = cluster.members[:2]
    lease = cluster.result_of(cluster.v3_client(near).lease(10))
    cluster.result_of(cluster.v3_client(near).put("/boss", "me", lease=lease))
    watch = cluster.v3_client(far).watch("/boss")
    cluster.result_of(watch.start())
    change = watch.next()
    lost = lease.when_lost()

    near.isolate(clients=True)
    while not lost.called:
        assert not change.called
        cluster.advance(0.5)

    assert "could not be renewed" in cluster.result_of(lost)
    assert cluster.result_of(change).events[0].removed
    watch.close()
