"""While only v2 authentication is enabled, only v2 root users may use the v3 API."""

from base64 import b64encode
from types import SimpleNamespace
from unittest.mock import Mock, call

import pytest
from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.task import Clock

from kvd.errors import Unavailable, UnavailableReason
from kvd.frontend.v3.auth.v2_auth_guard import V2_ROOT_REQUIRED, V2AuthGuard
from kvd.frontend.v3.calls import Caller, Rpc, join_chunks
from kvd.frontend.v3.failures import translate_error
from kvd.store.mvcc.rpc_errors import RequestRejected, Status
from kvd.store.protobuf import messages as pb
from kvd.store.protobuf.messages import METHODS
from tests.support.service_context import service_context

pytestmark = pytest.mark.source_only("uses a fake node")

ROOT = b"Basic " + b64encode(b"root:pw")
PUT = "/etcdserverpb.KV/Put"
SNAPSHOT = "/etcdserverpb.Maintenance/Snapshot"
PUBLIC = (
    "/MemberList",
    "/Status",
    "/AuthStatus",
    "/Check",
    "Health/List",
    "Health/Watch",
)
AUTHENTICATE = "/etcdserverpb.Auth/Authenticate"


class GuardedMethods:
    """All v3 methods behind the guard. Each handler returns its method's path."""

    def __init__(self, *, v2=True, v3=False, authenticate_root=None):
        self.machine = SimpleNamespace(accounts=SimpleNamespace(enabled=v3), revision=7)
        member = SimpleNamespace(member_id=1, cluster_id=2, term=3)
        self.guard = V2AuthGuard(
            service_context(member, self.machine, Clock()),
            SimpleNamespace(enabled=v2),
            authenticate_root or (lambda proof, _: "root" if proof == ROOT else None),
        )
        self.rpcs = self.guard.wrap_rpcs(
            {
                path: Rpc(path, unary=lambda _, __, path=path: path.encode())
                for path in METHODS
            }
        )

    def fetch(self, path, request=None, **metadata):
        """Call a method, and return its response or its error."""
        outcome = []
        response = self.rpcs[path].unary(Caller(metadata=metadata), request)
        if isinstance(response, bytes):
            return response
        response.addCallbacks(outcome.append, lambda why: outcome.append(why.value))
        return outcome[0]


def is_denied(response):
    return (
        isinstance(response, RequestRejected) and response.rejection == V2_ROOT_REQUIRED
    )


def test_only_v2_root_may_use_v3_while_only_v2_auth_is_enabled():
    guarded = GuardedMethods()
    for path in METHODS.keys() - {AUTHENTICATE}:
        is_public = path.endswith(PUBLIC)
        assert is_denied(guarded.fetch(path)) != is_public, path
        assert guarded.fetch(path, authorization=ROOT) == path.encode()
        assert guarded.fetch(path, token=ROOT) == path.encode()
    assert V2_ROOT_REQUIRED.status == Status.PERMISSION_DENIED


def test_any_client_may_list_alarms():
    alarm = "/etcdserverpb.Maintenance/Alarm"
    assert GuardedMethods().fetch(alarm, pb.AlarmRequest()) == alarm.encode()
    assert is_denied(GuardedMethods().fetch(alarm, pb.AlarmRequest(action="ACTIVATE")))


@pytest.mark.parametrize(("v2", "v3"), [(False, False), (False, True), (True, True)])
def test_v3_requests_need_no_v2_root_unless_only_v2_auth_is_enabled(v2, v3):
    guarded = GuardedMethods(v2=v2, v3=v3)
    for path in METHODS:
        assert guarded.fetch(path) == path.encode()


def test_v2_root_can_authenticate_and_use_the_token():
    """This lets ``etcdctl --user`` create the v3 users."""
    guarded = GuardedMethods()
    request = pb.AuthenticateRequest(name="root", password="pw")
    response = guarded.fetch(AUTHENTICATE, request)
    token = pb.AuthenticateResponse.FromString(join_chunks(response)).token
    assert guarded.fetch(PUT, token=token.encode()) == PUT.encode()


def test_authenticate_for_users_other_than_v2_root_is_handled_by_v3_auth():
    request = pb.AuthenticateRequest(name="ann", password="pw")
    assert GuardedMethods().fetch(AUTHENTICATE, request) == AUTHENTICATE.encode()


def test_v3_write_waits_for_the_result_of_the_v2_root_password_check():
    assert (
        GuardedMethods(authenticate_root=lambda *_: succeed("root")).fetch(PUT)
        == PUT.encode()
    )
    assert is_denied(
        GuardedMethods(authenticate_root=lambda *_: succeed(None)).fetch(PUT)
    )
    busy = Unavailable(UnavailableReason.TIMED_OUT, may_take_effect=False)
    response = GuardedMethods(authenticate_root=lambda *_: fail(busy)).fetch(PUT)
    assert response.rejection == translate_error(busy)


class SnapshotCall:
    """An audited snapshot request that waits for its password check."""

    def __init__(self):
        self.password_check = Deferred()
        self.handler, self.outlet, self.audit_record = Mock(), Mock(), Mock()
        guard = GuardedMethods(authenticate_root=lambda *_: self.password_check).guard
        rpc = Rpc(SNAPSHOT, open_=lambda *_: self.handler)
        caller = Caller()
        caller.audit_record = self.audit_record
        guarded = guard.wrap_rpcs({SNAPSHOT: rpc})[SNAPSHOT]
        self.stream = guarded.open(caller, self.outlet)
        self.stream.on_request(pb.SnapshotRequest())


def test_snapshot_is_served_only_after_the_password_check():
    snapshot = SnapshotCall()
    assert not snapshot.handler.mock_calls
    snapshot.password_check.callback(SimpleNamespace(user="ann"))
    snapshot.stream.on_half_close()
    snapshot.stream.resume()
    assert snapshot.audit_record.user == "ann"
    assert snapshot.handler.mock_calls == [
        call.on_request(pb.SnapshotRequest()),
        call.on_half_close(),
        call.resume(),
    ]


def test_denied_snapshot_is_audited():
    snapshot = SnapshotCall()
    snapshot.password_check.callback(None)
    assert snapshot.handler.mock_calls == [call.stop()]
    assert snapshot.outlet.mock_calls == [call.end(V2_ROOT_REQUIRED)]
    assert snapshot.audit_record.mock_calls == [
        call.record_denied(pb.SnapshotRequest(), V2_ROOT_REQUIRED)
    ]


def test_snapshot_whose_password_check_is_overloaded_is_not_audited_as_denied():
    snapshot = SnapshotCall()
    error = Unavailable(UnavailableReason.TOO_MANY_REQUESTS, may_take_effect=False)
    snapshot.password_check.errback(error)
    assert snapshot.outlet.mock_calls == [call.end(translate_error(error))]
    assert not snapshot.audit_record.mock_calls


@pytest.mark.parametrize("root", [None, SimpleNamespace(user="root")])
def test_snapshot_that_is_canceled_during_the_password_check_never_starts(root):
    snapshot = SnapshotCall()
    snapshot.stream.stop()
    snapshot.password_check.callback(root)
    assert snapshot.handler.mock_calls == [call.stop()]
    assert not snapshot.outlet.mock_calls
