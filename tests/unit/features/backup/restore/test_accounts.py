"""A restore to an earlier point stops only if it would bring back withdrawn access."""

from itertools import count

import pytest

from kvd.cli import restore
from kvd.errors import ArchiveError, ArchiveUnreachable
from kvd.features.backup.archive.planner import RecoveryTarget
from kvd.features.backup.archive.retries import RetryingStore
from kvd.features.backup.archive.timelines import (
    RestorePoint,
    save_snapshot,
    timeline_names,
)
from kvd.features.backup.restore.accounts import load_latest_accounts
from kvd.features.backup.restore.load import load_backup
from kvd.features.backup.restore.source import Source
from kvd.store.mvcc.accounts import encode_internal_request
from kvd.store.mvcc.intervals import EVERYTHING
from kvd.store.protobuf import messages as pb
from kvd.store.v2.accounts import AuthRejection, PutRole, PutUser
from kvd.store.v2.auth_codec import (
    AuthRequest,
    RemoveRole,
    RemoveUser,
    SetAuthEnabled,
    encode_auth_request,
)
from kvd.store.v2.commands import V2Identity
from kvd.store.v2.permissions import Permissions
from tests.unit.features.backup.commands_helpers import URL, capture, kvctl, live
from tests.unit.store.mvcc.accounts_helpers import READ, READWRITE, WRITE

__all__ = ["live"]  # a fixture


def add_user(name, password_hash="$2a$one"):
    return pb.Request(user_add={"name": name, "hashedPassword": password_hash})


def delete_user(name):
    return pb.Request(user_delete={"name": name})


def grant_role(user, role):
    return pb.Request(user_grant_role={"user": user, "role": role})


def grant(key, end, kind):
    permission = {"key": key, "range_end": end, "permType": kind}
    return pb.Request(role_grant_permission={"name": "web", "perm": permission})


REVOKE = pb.Request(
    role_revoke_permission={"role": "web", "key": b"b", "range_end": b"d"}
)
V2_READ = Permissions(read=("/web/*",))
ACCOUNTS = (
    add_user("root"),
    grant_role("root", "root"),
    add_user("ann"),
    pb.Request(role_add={"name": "web"}),
    grant(b"b", b"d", READ),
    grant_role("ann", "web"),
    PutRole("web", V2_READ),
    PutUser("root", "$2a$one"),
    PutUser("ann", "$2a$one", roles=("web",)),
    PutUser("_hidden", "$2a$one"),
)
NEW_PASSWORD = pb.Request(user_change_password={"name": "ann", "hashedPassword": "$2"})
WITHDRAWALS = {
    "v3 deletion": ("v3 user 'ann'", delete_user("ann")),
    "v3 password": ("v3 user 'ann'", NEW_PASSWORD),
    "v3 revoked role": (
        "v3 user 'ann'",
        pb.Request(user_revoke_role={"name": "ann", "role": "web"}),
    ),
    "v3 deleted role": (
        "v3 user 'ann', v3 role 'web'",
        pb.Request(role_delete={"role": "web"}),
    ),
    "v3 permission": ("v3 role 'web'", REVOKE),
    "v3 narrower range": ("v3 role 'web'", REVOKE, grant(b"b", b"c", READ)),
    "v3 other access": ("v3 role 'web'", grant(b"b", b"d", WRITE)),
    "v3 enabled": ("v3 access without authentication", pb.Request(auth_enable={})),
    "v2 deletion": ("v2 user 'ann'", RemoveUser("ann")),
    "v2 hidden user": ("v2 user '_hidden'", RemoveUser("_hidden")),
    "v2 password": ("v2 user 'ann'", PutUser("ann", "$2a$two")),
    "v2 revoked role": ("v2 user 'ann'", PutUser("ann", revoke=("web",))),
    "v2 deleted role": ("v2 role 'web'", RemoveRole("web")),
    "v2 single key": (
        "v2 role 'web'",
        PutRole("web", revoke=V2_READ, grant=Permissions(read=("/web/",))),
    ),
    "v2 enabled": ("v2 access without authentication", SetAuthEnabled(True)),
}
ADDITIONS = {
    "nothing": (),
    "users": (add_user("bob"), PutUser("bob", "$2a$two")),
    "passing user": (add_user("bob"), delete_user("bob")),
    "roles": (grant_role("ann", "root"), PutUser("ann", grant=("root",))),
    "v3 write access": (grant(b"b", b"d", READWRITE),),
    "v3 wider range": (REVOKE, grant(b"a", b"z", READ)),
    "v3 granted again": (REVOKE, grant(b"b", b"d", READ)),
    "v2 wider pattern": (PutRole("web", revoke=V2_READ, grant=Permissions(("/*",))),),
}


def change(live, *changes):
    for request in changes:
        if isinstance(request, pb.Request):
            proposal = "v3", encode_internal_request(request)
        else:
            proposal = "auth", encode_auth_request(AuthRequest(V2Identity(), request))
        result = live.run(live.leader.node.propose(*proposal)).value
        assert not isinstance(result, AuthRejection)
        assert proposal[0] == "auth" or result.revision
    live.advance(1.2)


@pytest.fixture
def target(live, tmp_path, monkeypatch):
    """The time before a mistake, at which the cluster has ``ACCOUNTS``."""
    monkeypatch.chdir(tmp_path)
    change(live, *ACCOUNTS)
    before = RecoveryTarget("time_ns", live.now())
    live.advance(0.1)
    live.run(live.v3.delete("key0"))
    return before


def kvd_restore(*words):
    return capture(lambda streams: restore.main([*words, "--data-dir=d"], streams))


def summarize(v2, v3):
    return v3.enabled, v3.revision, v3.checksum, b"".join(v2.snapshot().chunks)


def live_accounts(live):
    return summarize(live.leader.auth, live.leader.v3.accounts)


@pytest.mark.parametrize("name", WITHDRAWALS)
def test_restore_names_the_access_that_would_return(live, target, name):
    expected, *changes = WITHDRAWALS[name]
    change(live, *changes)
    with pytest.raises(ArchiveError) as raised:
        load_backup(Source(URL, target=target))
    assert f"changed: {expected}. Pass --accounts latest" in str(raised.value)


@pytest.mark.parametrize("name", ADDITIONS)
def test_restore_needs_no_choice_if_access_was_only_added(live, target, name):
    expected = live_accounts(live)
    change(live, *ADDITIONS[name])
    state = load_backup(Source(URL, target=target)).state
    assert summarize(state.v2_auth, state.v3.accounts) == expected


@pytest.mark.parametrize("choice", ["latest", "target"])
def test_chosen_accounts_are_restored_with_the_keys_of_the_target(live, target, choice):
    expected = {"target": live_accounts(live)}
    change(live, delete_user("ann"), RemoveUser("ann"), pb.Request(auth_enable={}))
    expected["latest"] = live_accounts(live)
    assert kvd_restore(URL, f"--to-time={target}")[0] == 1
    assert kvd_restore(URL, f"--to-time={target}", f"--accounts={choice}")[0] == 0
    state = load_backup(Source("d")).state
    assert summarize(state.v2_auth, state.v3.accounts) == expected[choice]
    assert state.v3.count(EVERYTHING) == 3


def test_restore_says_that_the_latest_accounts_disable_authentication(live, target):
    change(live, pb.Request(auth_enable={}))
    enabled = f"--to-time={RecoveryTarget('time_ns', live.now())}"
    live.advance(0.1)
    change(live, pb.Request(auth_disable={}), delete_user("ann"))
    warning = "v3 authentication was disabled after the target"
    status, output = kvd_restore(URL, enabled)
    assert (status, warning in output) == (1, True)
    status, output = kvd_restore(URL, enabled, "--accounts=latest")
    assert (status, warning in output) == (0, True)
    assert load_backup(Source(URL, target=target, accounts="latest")).notes == ()


def test_latest_state_is_restored_and_verified_without_a_choice(live, target):
    change(live, delete_user("ann"))
    assert kvctl("verify", URL, "--offline")[0] == kvd_restore(URL)[0] == 0


def test_older_timeline_is_checked_against_the_base_of_the_newest(live, target, store):
    saved = []
    for changes in ((), (delete_user("ann"), RemoveUser("ann"))):
        change(live, *changes)
        leader = live.leader
        point = RestorePoint(leader.v3.revision, leader.node.applied_index, live.now())
        saved.append((point, list(leader.applier.snapshot())))
    store.objects.clear()
    for point, snapshot in saved:
        save_snapshot(store, point, 1, snapshot)
    oldest = timeline_names(store)[0]
    status, output = kvd_restore(URL, f"--timeline={oldest}")
    assert (status, "v2 user 'ann', v3 user 'ann'." in output) == (1, True)


def test_replay_without_keys_reaches_the_accounts_of_the_cluster(live, target):
    live.write(3)
    change(live, NEW_PASSWORD, REVOKE, RemoveRole("web"))
    latest = load_latest_accounts(Source(URL).open_archive(), lambda *_: None)
    assert summarize(*latest) == live_accounts(live)


def test_unreadable_end_of_the_archive_needs_the_accounts_of_the_target(
    live, target, store
):
    change(live)
    change(live, add_user("bob"))
    store.objects[max(key for key in store.objects if key[1].endswith(".log"))] = b"?"
    status, output = kvd_restore(URL, f"--to-time={target}")
    assert (status, "Pass --accounts target" in output) == (1, True)
    assert kvd_restore(URL, f"--to-time={target}", "--accounts=target")[0] == 0


def test_unreachable_archive_is_no_reason_to_skip_the_check(live, target, store):
    archive = RetryingStore(
        store, lambda _: None, count(0, 100).__next__, lambda _: None
    )
    store.fault = "unreadable"
    with pytest.raises(ArchiveUnreachable) as raised:
        load_latest_accounts(archive, lambda *_: None)
    assert "--accounts" not in str(raised.value)


def test_long_list_of_accounts_is_shortened(live, target):
    names = [f"user{number:02}" for number in range(25)]
    change(live, *map(add_user, names))
    before = RecoveryTarget("time_ns", live.now())
    live.advance(0.1)
    change(live, *map(delete_user, names))
    with pytest.raises(ArchiveError, match=r"'user19', and 5 more\. Pass"):
        load_backup(Source(URL, target=before))


def test_latest_accounts_cannot_come_from_a_single_backup(live, target):
    assert kvctl("save", "file")[0] == 0
    status, output = kvd_restore("file", "--accounts=latest")
    assert (status, "omit --accounts" in output) == (1, True)
