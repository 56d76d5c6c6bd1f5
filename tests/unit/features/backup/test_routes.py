"""Who may download a backup, and how many at a time."""

import pytest

from kvd.features.backup import routes
from kvd.testing import InMemoryCluster, InMemoryMember
from tests.unit.features.backup.routes_helpers import enable_v2_auth, enable_v3_auth


@pytest.fixture
def member():
    with InMemoryMember() as member:
        yield member


def download(member, what="snapshot", user=None):
    auth = user and tuple(user.split(":"))
    response = member.result_of(
        member.http.get(f"{member.url}/backup/{what}", auth=auth)
    )
    return response.code, member.result_of(response.content())


@pytest.mark.parametrize("what", ["snapshot", "checksum"])
@pytest.mark.parametrize(
    ("enable", "root"), [(enable_v2_auth, "root:v2"), (enable_v3_auth, "root:v3")]
)
def test_only_root_may_download_a_backup_if_v2_or_v3_auth_is_enabled(
    member, what, enable, root
):
    assert download(member, what)[0] == 200
    enable(member)
    users = (None, "ann:v2", "ann:v3", "root:v2", "root:v3")
    assert [user for user in users if download(member, what, user)[0] != 401] == [root]
    assert download(member, what, root)[1].endswith(b"\nend\n")


@pytest.mark.parametrize(
    ("method", "what"), [("GET", "snapshot"), ("POST", "take-over")]
)
def test_member_that_has_not_applied_auth_enable_denies_anonymous_users(method, what):
    with InMemoryCluster(3) as cluster:
        leader = cluster.wait_for_leader()
        behind = next(member for member in cluster.members if member is not leader)
        behind.isolate()
        auth = cluster.client(leader).auth
        cluster.result_of(auth.create_user("root", "v2"))
        cluster.result_of(auth.enable())
        response = cluster.http.request(method, f"{behind.url}/backup/{what}")
        cluster.advance(0.1)
        cluster.heal()
        assert cluster.result_of(response).code == 401


def test_finished_backups_do_not_count_toward_the_concurrent_backup_limit(
    member, monkeypatch
):
    monkeypatch.setattr(routes, "STREAMS_MAX", 1)
    assert [download(member)[0] for _ in range(3)] == [200] * 3
    monkeypatch.setattr(routes, "STREAMS_MAX", 0)
    assert download(member)[0] == 429


def test_backup_download_that_times_out_lacks_its_final_line(member, monkeypatch):
    monkeypatch.setattr(routes, "SECONDS_MAX", -1)
    assert not download(member)[1].endswith(b"end\n")


def test_handover_needs_root_and_a_backup_url(member):
    enable_v3_auth(member)
    url = f"{member.url}/backup/take-over"
    users = (None, ("ann", "v3"), ("root", "v3"))
    codes = [member.result_of(member.http.post(url, auth=it)).code for it in users]
    assert codes == [401, 401, 409]
