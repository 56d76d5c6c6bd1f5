"""Compares v3 users and roles with a real etcd, in one long sequence of calls."""

import pytest

from tests.conformance.calls import CallPair
from tests.conformance.v3_auth_helpers import ALARM, DEFRAGMENT, HASH
from tests.conformance.v3_leases_helpers import (
    ALIVE,
    ALL,
    DELETE,
    GRANT,
    LEFT,
    PUT,
    RANGE,
)
from tests.support.ttls import LONG_TTL

pytestmark = pytest.mark.oracle

TXN, COMPACT = "/etcdserverpb.KV/Txn", "/etcdserverpb.KV/Compact"
REVOKE = "/etcdserverpb.Lease/LeaseRevoke"
LOCK, LEADER = "/v3lockpb.Lock/Lock", "/v3electionpb.Election/Leader"
ADD_MEMBER = "/etcdserverpb.Cluster/MemberAdd"
READ, WRITE, READWRITE = 0, 1, 2

# Cases in which kvd deliberately follows newer etcd releases.
LAX = "etcd 3.4 asks for no user, or for no rights"
STATUS = "etcd 3.4 has another status for it"
USELESS = "etcd 3.4 takes permissions for no key"
IGNORED = "etcd 3.4 refuses tokens while nobody needs them"


def put(key):
    return {"request_put": {"key": key}}


BEFORE = [
    ("AuthEnable", {}),
    ("AuthDisable", {}),
    ("Authenticate", {"name": "x", "password": "y"}),
    ("UserAdd", {"name": "", "password": "x"}),
    ("UserAdd", {"name": "ann", "password": "pw"}),
    ("UserAdd", {"name": "ann", "password": "pw"}),
    ("UserAdd", {"name": "bob", "password": ""}),
    ("UserAdd", {"name": "root", "password": "secret"}),
    ("UserAdd", {"name": "nop", "options": {"no_password": True}}),
    ("AuthEnable", {}),
    ("UserGet", {"name": "ann"}),
    ("UserGet", {"name": "none"}),
    ("UserList", {}),
    ("UserChangePassword", {"name": "none", "password": "1"}),
    ("RoleAdd", {"name": ""}),
    ("RoleAdd", {"name": "web"}),
    ("RoleAdd", {"name": "web"}),
    ("RoleGet", {"role": "web"}),
    ("RoleGet", {"role": "none"}),
    ("RoleGet", {"role": "root"}),
    ("RoleGrantPermission", {"name": "none", "perm": {"key": b"a"}}),
    *(
        (
            "RoleGrantPermission",
            {"name": "web", "perm": {"key": key, "range_end": end, "permType": kind}},
        )
        for key, end, kind in (
            (b"/w/", b"/w0", READWRITE),
            (b"/r/", b"/r0", READ),
            (b"/a", b"", WRITE),
            (b"/a", b"", READ),
            (b"/a", b"", WRITE),
        )
    ),
    ("RoleGet", {"role": "web"}),
    ("RoleRevokePermission", {"role": "web", "key": b"/a", "range_end": b"/b"}),
    ("RoleRevokePermission", {"role": "none", "key": b"/a"}),
    ("UserGrantRole", {"user": "none", "role": "web"}),
    ("UserGrantRole", {"user": "ann", "role": "none"}),
    ("UserGrantRole", {"user": "ann", "role": "web"}),
    ("UserGrantRole", {"user": "ann", "role": "web"}),
    ("UserRevokeRole", {"name": "ann", "role": "none"}),
    ("UserRevokeRole", {"name": "none", "role": "web"}),
    ("UserGet", {"name": "ann"}),
    ("UserGrantRole", {"user": "root", "role": "root"}),
    ("RoleAdd", {"name": "root"}),
    ("RoleList", {}),
    ("AuthEnable", {}),
    ("Authenticate", {"name": "ann", "password": "no"}),
    ("Authenticate", {"name": "none", "password": "no"}),
    ("Authenticate", {"name": "nop", "password": "no"}),
]

NOBODY = [
    ("AuthEnable", {}),
    ("AuthDisable", {}),
    ("UserGet", {"name": "ann"}),
    (PUT, {"key": b"/w/1"}),
    (RANGE, {"key": b"/w/1"}),
    (LOCK, {"name": b"/w/l", "lease": 5}),
    (LEADER, {"name": b"/w/l"}),
    (GRANT, {"ID": 5, "TTL": LONG_TTL}, LAX),
    (REVOKE, {"ID": 5}, LAX),
    (LEFT, {"ID": 5}, LAX),
    (ALL, {}, LAX),
    (ALARM, {}, LAX),
    (ADD_MEMBER, {}, LAX),
    (DEFRAGMENT, {}, STATUS),
    (HASH, {}, STATUS),
]

ANN = [
    (PUT, {"key": b"/w/1"}),
    (PUT, {"key": b"/r/1"}),
    (PUT, {"key": b"/a"}),
    (PUT, {"key": b"/a", "prev_kv": True}),
    (PUT, {}),
    (RANGE, {"key": b"/a"}),
    (RANGE, {"key": b"/r/", "range_end": b"/r0"}),
    (RANGE, {"key": b"/r/", "range_end": b"\0"}),
    (RANGE, {"key": b"/r/", "range_end": b"/r/"}),
    (RANGE, {"key": b"/r/5", "range_end": b"/r/1"}),
    (RANGE, {"key": b"/x", "range_end": b"/r/1"}),
    (RANGE, {}),
    (DELETE, {"key": b"/w/", "range_end": b"/w0", "prev_kv": True}),
    (DELETE, {"key": b"/a", "prev_kv": True}),
    (DELETE, {"key": b"/r/"}),
    (TXN, {"compare": [{"key": b"/x", "version": 0}]}),
    (TXN, {"compare": [{"key": b"/r/1", "version": 0}], "success": [put(b"/w/1")]}),
    (TXN, {"success": [put(b"/w/1")], "failure": [put(b"/x")]}),
    (TXN, {"success": [{"request_range": {"key": b"/x"}}]}),
    (TXN, {"success": [{}]}),
    ("UserGet", {"name": "ann"}),
    ("UserGet", {"name": "bob"}),
    ("RoleGet", {"role": "web"}),
    ("RoleGet", {"role": "root"}),
    ("UserList", {}),
    ("RoleList", {}),
    ("UserAdd", {"name": "y", "password": "y"}),
    ("UserChangePassword", {"name": "ann", "password": "y"}),
    ("AuthDisable", {}),
    (LOCK, {"name": b"/x/l", "lease": 5}),
    (LEADER, {"name": b"/x/l"}),
    (LEADER, {"name": b"/w/l"}),
    (GRANT, {"ID": 7, "TTL": LONG_TTL}),
    (PUT, {"key": b"/w/1", "lease": 7}),
    (ADD_MEMBER, {}, LAX),
    (COMPACT, {"revision": 1}, LAX),
    (DEFRAGMENT, {}, STATUS),
]

FOREIGN_LEASE = [
    ("bob", REVOKE, {"ID": 7}),
    ("bob", PUT, {"key": b"/w/1", "lease": 7}),
    ("root", PUT, {"key": b"/x", "lease": 7}),
    # Ann owns lease 7, so kvd would still let her use it. etcd has no lease owners.
    ("root", GRANT, {"ID": 8, "TTL": LONG_TTL}),
    ("root", PUT, {"key": b"/y", "lease": 8}),
    ("ann", PUT, {"key": b"/w/2", "lease": 8}),
    ("ann", REVOKE, {"ID": 8}),
    ("ann", LEFT, {"ID": 7, "keys": True}, LAX),
    ("ann", ALL, {}, LAX),
]

CHANGES = [
    ("root", "UserDelete", {"name": "root"}),
    ("root", "RoleDelete", {"role": "root"}),
    ("root", "UserRevokeRole", {"name": "root", "role": "root"}),
    ("root", "UserDelete", {"name": "none"}),
    ("root", "RoleDelete", {"role": "none"}),
    ("root", "UserChangePassword", {"name": "bob", "password": "new"}),
    ("bob", "UserGet", {"name": "bob"}),
    ("root", "UserDelete", {"name": "ann"}),
    ("ann", RANGE, {"key": b"/w/1"}),
    ("root", "RoleDelete", {"role": "web"}),
    ("root", "AuthDisable", {}),
    ("root", RANGE, {"key": b"/w/1"}, IGNORED),
    ("", "UserList", {}),
    ("", "UserChangePassword", {"name": "nop", "password": "new"}),
    ("", "AuthEnable", {}),
    ("", "Authenticate", {"name": "nop", "password": "new"}),
    ("root", "UserList", {}),
]

USELESS_PERMISSIONS = [(b"/a", b"/0"), (b"/a", b"/a"), (b"", b"/a")]


def run_table(pair, rows):
    """Make the calls of a table. Those with a stated reason are expected to differ."""
    for path, fields, *deviation in rows:
        full = path if path.startswith("/") else f"/etcdserverpb.Auth/{path}"
        if deviation:
            oracle, subject = (side.call(full, **fields) for side in pair.sides)
            assert oracle != subject, f"{full} {fields}: {deviation[0]}?"
        else:
            pair.agree(full, **fields)


def become(pair, user):
    for side in pair.sides:
        side.become(user)


def test_v3_users_and_roles_match_etcd(lone_servers):
    pair = CallPair(*(server.port for server in lone_servers()))
    run_table(pair, BEFORE)
    run_table(pair, NOBODY)
    for side in pair.sides:
        for user, password in (("root", "secret"), ("ann", "pw"), ("bob", "")):
            side.sign_in(user, password)
    become(pair, "ann")
    run_table(pair, ANN)
    pair.streams_agree(ALIVE, [{"ID": 7}])
    for user, *row in [*FOREIGN_LEASE, *CHANGES]:
        become(pair, user)
        run_table(pair, [row])
    pair.close()


def test_permission_for_an_empty_key_range_is_rejected(lone_servers):
    pair = CallPair(*(server.port for server in lone_servers()))
    pair.agree("/etcdserverpb.Auth/RoleAdd", name="web")
    for key, end in USELESS_PERMISSIONS:
        permission = {"name": "web", "perm": {"key": key, "range_end": end}}
        run_table(pair, [("RoleGrantPermission", permission, USELESS)])
    pair.close()
