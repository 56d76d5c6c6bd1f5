"""The Auth service, tokens, and what stands before all other services."""

from types import SimpleNamespace

import pytest
from twisted.internet.defer import Deferred, succeed
from twisted.python.failure import Failure

from kvd.errors import Unavailable, UnavailableReason
from kvd.frontend.admin.password_checks import PasswordChecks
from kvd.frontend.admin.passwords import PasswordCache, hash_password
from kvd.frontend.v3 import simple_tokens
from kvd.frontend.v3.auth import _TOKEN_ATTEMPTS_MAX, Auth
from kvd.frontend.v3.calls import Caller, Rpc, service_rpcs
from kvd.frontend.v3.coroutine_calls import coroutine_rpcs
from kvd.frontend.v3.keys import Keys
from kvd.frontend.v3.locks import Locks
from kvd.frontend.v3.maintenance import Maintenance
from kvd.frontend.v3.quota import Quota
from kvd.frontend.v3.service_client import ServiceClient
from kvd.frontend.v3.watches import Watches
from kvd.net.http.exchange import Client
from kvd.store.mvcc import messages as pb
from kvd.store.mvcc import rpc_errors
from kvd.store.mvcc.accounts import Principal
from kvd.store.mvcc.rpc_errors import RequestRejected
from tests.frontend.v3.asked import Asked

READ, WRITE, READWRITE = 0, 1, 2
ASK_THEMSELVES = {
    f"/etcdserverpb.KV/{name}" for name in ("Range", "Put", "DeleteRange", "Txn")
}


class Threads:
    """Runs calls at once; ``before`` is called first."""

    before = staticmethod(lambda: None)

    def run(self, call):
        self.before()
        return succeed(call())


class Cluster(Asked):
    """The services of a member whose users are asked for."""

    def __init__(self):
        super().__init__(bcrypt_cost=4)
        self.threads = Threads()
        self.catches_up = False
        self.quota = Quota(self.context)
        keys = Keys(self.context, self.quota, self.authorization)
        watches = Watches(self.context, self.authorization)
        maintenance = Maintenance(self.context, lambda: None)
        self.auth = Auth(
            context=self.context,
            tokens=self.tokens,
            checks=PasswordChecks(threads=self.threads, running_max=1, waiting_max=9),
            known=PasswordCache(b"secret", 2),
            authorize=self.authorization.check,
        )
        stored = {
            **service_rpcs("etcdserverpb.KV", keys),
            **service_rpcs("etcdserverpb.Watch", watches),
        }
        protect = self.authorization.protect
        locks = Locks(ServiceClient(protect(stored), self.clock))
        self.rpcs = protect(
            {
                **stored,
                **coroutine_rpcs("etcdserverpb.Maintenance", maintenance),
                **coroutine_rpcs("etcdserverpb.Auth", self.auth),
                **coroutine_rpcs("v3lockpb.Lock", locks),
            }
        )

    def made(self):
        """Ann writes below /w/, and root does everything."""
        self.ask("RoleAdd", pb.AuthRoleAddRequest(name="web"))
        permission = pb.Permission(key=b"/w/", range_end=b"/w0", permType=READWRITE)
        grant = pb.AuthRoleGrantPermissionRequest(name="web", perm=permission)
        self.ask("RoleGrantPermission", grant)
        for user, role in (("root", "root"), ("ann", "web")):
            self.ask("UserAdd", pb.AuthUserAddRequest(name=user, password=f"{user}'s"))
            grant = pb.AuthUserGrantRoleRequest(user=user, role=role)
            self.ask("UserGrantRole", grant)
        assert self.ask("AuthEnable", pb.AuthEnableRequest()).header.revision
        return self

    def sign_in(self, user, password=None):
        request = pb.AuthenticateRequest(name=user, password=password or f"{user}'s")
        return self.ask("Authenticate", request)

    def become(self, user):
        token = self.sign_in(user).token if user else ""
        self.caller = Caller(metadata={"token": token.encode()} if token else {})

    def put(self, key, **more):
        return self.ask("Put", pb.PutRequest(key=key, **more))

    def get(self, key, **more):
        return self.ask("Range", pb.RangeRequest(key=key, **more))


@pytest.fixture
def bare():
    return Cluster()


@pytest.fixture
def cluster():
    return Cluster().made()


# -- users and passwords --------------------------------------------------------------------


def test_while_nobody_needs_one_there_is_no_token(bare):
    assert bare.sign_in("ann") == rpc_errors.AUTH_NOT_ENABLED
    status = bare.ask("AuthStatus", pb.AuthStatusRequest())
    assert (status.enabled, status.authRevision) == (False, 1)
    assert bare.ask("AuthDisable", pb.AuthDisableRequest()).header.revision == 1


def test_passwords_are_in_no_entry_of_the_log(bare):
    for method, request in (
        ("UserAdd", pb.AuthUserAddRequest),
        ("UserChangePassword", pb.AuthUserChangePasswordRequest),
    ):
        given = request(name="ann", password="secret", hashedPassword="forged")
        outcome = bare.begin(method, given)
        ((_, _, body),) = bare.member.proposals
        assert b"secret" not in body
        assert b"forged" not in body
        bare.member.turn()
        assert outcome[0].header.revision
        assert bare.v3.accounts.users["ann"].password_hash.startswith("$2a$04$")


def test_a_right_password_gets_a_token(cluster):
    token = cluster.sign_in("ann").token
    secret, _, index = token.partition(".")
    assert len(secret) == 16
    assert secret.isalpha()
    assert index.isdecimal()
    for user, password in (("ann", "no"), ("who", "no")):
        assert cluster.sign_in(user, password) == rpc_errors.AUTH_FAILED


def test_a_user_without_a_password_gets_none(bare):
    options = pb.UserAddOptions(no_password=True)
    bare.ask("UserAdd", pb.AuthUserAddRequest(name="nop", options=options))
    cluster = bare.made()
    assert cluster.sign_in("nop", "x") == rpc_errors.NO_PASSWORD_USER


def test_an_empty_password_is_one(bare):
    bare.ask("UserAdd", pb.AuthUserAddRequest(name="bob"))
    bare.made()
    request = pb.AuthenticateRequest(name="bob")
    assert bare.ask("Authenticate", request).token


def test_a_password_that_is_changed_during_its_check_is_checked_again(cluster):
    changes = ["ann"] * 3

    def change():
        if changes:
            name = changes.pop()
            request = pb.AuthUserChangePasswordRequest(
                name=name, hashedPassword=hash_password(f"{name}'s".encode(), 4)
            )
            cluster.v3.accounts.change("user_change_password", request)

    cluster.threads.before = change
    assert cluster.sign_in("ann").token
    assert not changes
    changes += ["root"] * _TOKEN_ATTEMPTS_MAX
    assert cluster.sign_in("root") == rpc_errors.AUTH_OLD_REVISION


def test_users_and_roles_are_shown(cluster):
    cluster.become("root")
    assert cluster.ask("UserList", pb.AuthUserListRequest()).users == ["ann", "root"]
    assert cluster.ask("RoleList", pb.AuthRoleListRequest()).roles == ["web"]
    assert cluster.ask("UserGet", pb.AuthUserGetRequest(name="ann")).roles == ["web"]
    shown = cluster.ask("RoleGet", pb.AuthRoleGetRequest(role="web")).perm
    assert [(each.key, each.range_end) for each in shown] == [(b"/w/", b"/w0")]
    unknown = cluster.ask("UserGet", pb.AuthUserGetRequest(name="x"))
    assert unknown == rpc_errors.USER_NOT_FOUND
    unknown = cluster.ask("RoleGet", pb.AuthRoleGetRequest(role="x"))
    assert unknown == rpc_errors.ROLE_NOT_FOUND
    cluster.ask("RoleAdd", pb.AuthRoleAddRequest(name="root"))
    (everything,) = cluster.ask("RoleGet", pb.AuthRoleGetRequest(role="root")).perm
    assert (everything.permType, everything.range_end) == (READWRITE, b"\0")


# -- who asks ---------------------------------------------------------------------------------


def test_a_user_is_known_by_a_token_or_else_by_a_certificate(cluster):
    token = cluster.sign_in("ann").token.encode()
    certified = Client("", ("ann",))
    for client, metadata, outcome in (
        (None, {"token": token}, None),
        (None, {"authorization": token}, None),
        (None, {"authorization": b"Bearer " + token}, None),
        (None, {"authorization": b"Basic eDp5"}, rpc_errors.INVALID_AUTH_TOKEN),
        (None, {"token": b"no." + token}, rpc_errors.INVALID_AUTH_TOKEN),
        (certified, {"token": b"no"}, rpc_errors.INVALID_AUTH_TOKEN),
        (certified, {}, None),
        (Client("", ("who",)), {}, rpc_errors.PERMISSION_DENIED),
        (None, {}, rpc_errors.USER_EMPTY),
    ):
        cluster.caller = Caller(client or Client(), metadata)
        answer = cluster.put(b"/w/1")
        assert answer == outcome if outcome else answer.header.revision, metadata


def test_any_name_is_enough_to_see_whether_a_member_is_healthy(cluster):
    """From 3.5 on ``etcdctl endpoint health`` asks for the alarms, too."""
    cluster.caller = Caller(Client("", ("no user",)))
    assert cluster.get(b"health") == rpc_errors.PERMISSION_DENIED  # healthy, to etcdctl
    assert cluster.ask("Alarm", pb.AlarmRequest()).header.revision
    activate = pb.AlarmRequest(action="ACTIVATE", alarm="NOSPACE")
    assert cluster.ask("Alarm", activate) == rpc_errors.USER_NOT_FOUND
    cluster.become("ann")
    assert cluster.ask("Alarm", pb.AlarmRequest()).header.revision
    assert cluster.ask("Alarm", activate) == rpc_errors.PERMISSION_DENIED
    cluster.become("")
    assert cluster.ask("Alarm", pb.AlarmRequest()) == rpc_errors.USER_EMPTY


def test_rights_are_those_of_the_user(cluster):
    cluster.become("ann")
    assert cluster.put(b"/w/1", value=b"1").header.revision == 2
    assert cluster.get(b"/w/1").count == 1
    assert cluster.get(b"/w/1", serializable=True).count == 1
    txn = pb.TxnRequest(compare=[pb.Compare(key=b"/x")])
    for answer in (
        cluster.put(b"/x"),
        cluster.get(b"/x"),
        cluster.get(b"/x", serializable=True),
        cluster.ask("Txn", txn),
        cluster.ask("HashKV", pb.HashKVRequest()),
        cluster.ask("UserList", pb.AuthUserListRequest()),
    ):
        assert answer == rpc_errors.PERMISSION_DENIED


def test_all_calls_need_a_user_but_for_a_few(cluster):
    """9.3, with the two exceptions for etcdctl."""
    answered = []
    for path, method in pb.METHODS.items():
        if method.client_streams or method.server_streams or path in ASK_THEMSELVES:
            continue
        rpc = Rpc(path, unary=lambda *_, path=path: answered.append(path) or b"")
        protected = cluster.authorization.protect({path: rpc})[path]
        waiting = protected.unary(Caller(), method.request())
        if isinstance(waiting, Deferred):
            cluster.member.turn()
            assert isinstance(waiting.result, Failure)
            waiting.addErrback(lambda failure: failure.trap(RequestRejected))
    made_of_others = {path for path in answered if path.startswith("/v3")}
    assert len(made_of_others) == 6
    assert {path.rpartition("/")[2] for path in set(answered) - made_of_others} == {
        "Authenticate",
        "AuthStatus",
        "MemberList",
        "Status",
        "Check",
    }


def test_what_is_refused_fills_no_store_and_no_log(cluster):
    """A put that may not be does not raise the alarm for want of space either."""
    cluster.become("ann")
    cluster.quota.bytes_max = cluster.v3.size + 1000
    outcome = cluster.begin("Put", pb.PutRequest(key=b"/x", value=b"x" * 9000))
    cluster.member.turn()
    assert outcome == [rpc_errors.PERMISSION_DENIED]
    assert not cluster.member.proposals
    assert cluster.put(b"/w/1").header.revision


def test_fields_of_a_later_release_do_not_reach_the_log(cluster):
    cluster.become("root")
    data = pb.AuthRoleAddRequest(name="x").SerializeToString() + b"\x7a\x03new"
    outcome = cluster.begin("RoleAdd", pb.AuthRoleAddRequest.FromString(data))
    ((_, _, body),) = cluster.member.proposals
    assert b"new" not in body
    cluster.member.turn()
    assert outcome[0].header.revision


def test_a_right_password_is_compared_once(cluster):
    checks = []
    cluster.threads.before = lambda: checks.append(1)
    for _ in range(3):
        assert cluster.sign_in("ann").token
    assert len(checks) == 1
    for _ in range(2):
        assert cluster.sign_in("ann", "no") == rpc_errors.AUTH_FAILED
    assert len(checks) == 3
    for user in ("root", "ann", "root"):
        assert cluster.sign_in(user).token
    assert len(checks) == 4, "the last two are remembered"


def test_a_password_is_checked_by_the_newest_state(cluster):
    request = pb.AuthenticateRequest(name="ann", password="ann's")
    outcome = cluster.begin("Authenticate", request)
    delete = pb.AuthUserDeleteRequest(name="ann")
    cluster.v3.accounts.change("user_delete", delete)
    cluster.member.turn()
    assert outcome == [rpc_errors.AUTH_FAILED]


def test_users_are_shown_with_the_rights_of_the_moment(cluster):
    cluster.become("root")
    outcome = cluster.begin("UserList", pb.AuthUserListRequest())
    change = pb.AuthUserChangePasswordRequest(name="root", hashedPassword="new")
    cluster.v3.accounts.change("user_change_password", change)
    cluster.member.turn()
    assert outcome == [rpc_errors.AUTH_OLD_REVISION]


def test_a_lock_is_taken_with_the_rights_of_its_caller(cluster):
    cluster.become("ann")
    refusal = cluster.ask("Lock", pb.LockRequest(name=b"/x", lease=5))
    assert refusal.text == rpc_errors.PERMISSION_DENIED.text
    cluster.become("")
    refusal = cluster.ask("Lock", pb.LockRequest(name=b"/w/l", lease=5))
    assert refusal.text == rpc_errors.USER_EMPTY.text


def test_a_refusal_comes_from_the_newest_state(cluster):
    """This member has yet to apply the token, or the grant, that another one has issued."""
    root = Principal("root", 99)
    cluster.become("ann")
    outcome = cluster.begin("HashKV", pb.HashKVRequest())
    assert not outcome
    grant = pb.AuthUserGrantRoleRequest(user="ann", role="root")
    body = pb.Request(user_grant_role=grant).SerializeToString() + root.entry_field()
    cluster.v3.apply(index=50, time_ns=0, body=body)
    cluster.member.turn()
    cluster.clock.pump([0] * 9)
    assert outcome[0].hash

    cluster.caller = Caller(metadata={"token": b"abc.51"})
    outcome = cluster.begin("Put", pb.PutRequest(key=b"/w/1"))
    issue = pb.IssueTokenRequest(user="ann", secret="abc")
    by = Principal("ann", 99).entry_field()
    body = pb.Request(issue_token=issue).SerializeToString() + by
    cluster.v3.apply(index=51, time_ns=cluster.wall_time_ns(), body=body)
    cluster.member.turn()
    cluster.member.turn()
    assert outcome[0].header.revision == 2


def test_a_read_has_the_rights_of_the_moment_at_which_it_reads(cluster):
    cluster.become("ann")
    outcome = cluster.begin("Range", pb.RangeRequest(key=b"/w/1"))
    revoke = pb.AuthUserRevokeRoleRequest(name="ann", role="web")
    cluster.v3.accounts.change("user_revoke_role", revoke)
    cluster.member.turn()
    assert outcome == [rpc_errors.PERMISSION_DENIED]


def test_without_a_majority_a_call_that_would_be_refused_says_so(cluster):
    outcome = cluster.begin("HashKV", pb.HashKVRequest())
    (confirming,) = cluster.member.reads
    confirming.errback(Unavailable(UnavailableReason.NO_LEADER, may_take_effect=False))
    assert outcome == [rpc_errors.NO_LEADER]


def test_tokens_are_ignored_while_nobody_needs_them(bare):
    bare.caller = Caller(metadata={"token": b"old"})
    assert bare.put(b"a").header.revision == 2


# -- streams ----------------------------------------------------------------------------------


class Outlet:
    blocked = False

    def __init__(self):
        self.responses = []
        self.ended = []

    def send(self, response):
        self.responses.append(pb.WatchResponse.FromString(response))

    def end(self, refusal=None):
        self.ended.append(refusal)


def watch(cluster, key, end=b""):
    create = pb.WatchCreateRequest(key=key, range_end=end)
    return pb.WatchRequest(create_request=create)


def open_watch(cluster):
    outlet = Outlet()
    rpc = cluster.rpcs["/etcdserverpb.Watch/Watch"]
    return outlet, rpc.open(cluster.caller, outlet)


def test_a_watcher_is_refused_by_itself(cluster):
    cluster.become("ann")
    outlet, stream = open_watch(cluster)
    waiting = stream.received(watch(cluster, b"/x"))
    assert not outlet.responses
    cluster.member.turn()
    assert waiting.called
    (refused,) = outlet.responses
    assert (refused.created, refused.canceled, refused.watch_id) == (True, True, -1)
    assert refused.cancel_reason == (
        "rpc error: code = PermissionDenied desc = etcdserver: permission denied"
    )
    assert stream.received(watch(cluster, b"/w/1")) is None
    assert outlet.responses[1].created
    assert not outlet.responses[1].canceled
    stream.half_closed()
    stream.resume()
    stream.stop()


@pytest.mark.parametrize(
    ("metadata", "reason"),
    [
        ({}, "InvalidArgument desc = etcdserver: user name is empty"),
        ({"token": b"x"}, "Unauthenticated desc = etcdserver: invalid auth token"),
    ],
)
def test_a_watcher_hears_what_is_wrong_with_its_proof(cluster, metadata, reason):
    cluster.caller = Caller(metadata=metadata)
    outlet, stream = open_watch(cluster)
    stream.received(watch(cluster, b"/w/1"))
    cluster.member.turn()
    assert outlet.responses[0].cancel_reason == f"rpc error: code = {reason}"


def test_a_watcher_ends_with_the_right_of_its_user(cluster):
    cluster.become("ann")
    outlet, stream = open_watch(cluster)
    stream.received(watch(cluster, b"/w/1"))
    stream.received(watch(cluster, b"/w/2"))
    change = pb.AuthUserChangePasswordRequest(name="ann", hashedPassword="new")
    cluster.v3.accounts.change("user_change_password", change)
    cluster.become("root")
    cluster.put(b"/w/1")
    cluster.v3.publish()
    assert len(outlet.responses[2].events) == 1, "a new password ends nothing"
    revoke = pb.AuthUserRevokeRoleRequest(name="ann", role="web")
    cluster.v3.accounts.change("user_revoke_role", revoke)
    cluster.put(b"/w/1")
    cluster.v3.publish()
    (ended,) = outlet.responses[3:]
    assert (ended.watch_id, ended.canceled, len(ended.events)) == (0, True, 0)
    assert ended.cancel_reason.endswith("permission denied")


def test_a_watcher_ends_with_its_user(cluster):
    """Another one of that name, who has the same rights, does not go on with it."""
    cluster.become("ann")
    outlet, stream = open_watch(cluster)
    stream.received(watch(cluster, b"/w/1"))
    for change, request in (
        ("user_delete", pb.AuthUserDeleteRequest(name="ann")),
        ("user_add", pb.AuthUserAddRequest(name="ann", hashedPassword="new")),
        ("user_grant_role", pb.AuthUserGrantRoleRequest(user="ann", role="web")),
    ):
        assert cluster.v3.accounts.change(change, request) is None
    cluster.become("root")
    cluster.put(b"/w/1")
    cluster.v3.publish()
    assert outlet.responses[1].canceled
    assert "revision of auth store is old" in outlet.responses[1].cancel_reason


def test_a_watcher_of_nobody_ends_once_there_are_users(bare):
    """This member was behind when it began, and thought that nobody needed any."""
    outlet, stream = open_watch(bare)
    stream.received(watch(bare, b"/w/1"))
    bare.made()
    bare.become("root")
    bare.put(b"/w/1")
    bare.v3.publish()
    assert outlet.responses[1].cancel_reason.endswith("user name is empty")


def test_a_certificate_proves_a_name_at_any_time(cluster):
    cluster.caller = Caller(Client("", ("ann",)))
    outlet, stream = open_watch(cluster)
    stream.received(watch(cluster, b"/w/1"))
    change = pb.AuthUserChangePasswordRequest(name="ann", hashedPassword="new")
    cluster.v3.accounts.change("user_change_password", change)
    assert stream.received(watch(cluster, b"/w/2")) is None
    assert not outlet.responses[1].canceled


def test_a_stream_outlives_its_token(cluster):
    cluster.become("ann")
    outlet, stream = open_watch(cluster)
    stream.received(watch(cluster, b"/w/1"))
    cluster.clock.advance(301)
    assert cluster.get(b"/w/1") == rpc_errors.INVALID_AUTH_TOKEN
    assert stream.received(watch(cluster, b"/w/2")) is None
    assert outlet.responses[1].created


def test_a_range_stream_has_the_rights_of_the_moment_at_which_it_reads(cluster):
    cluster.become("ann")
    outlet = Outlet()
    stream = cluster.rpcs["/etcdserverpb.KV/RangeStream"].open(cluster.caller, outlet)
    stream.received(pb.RangeRequest(key=b"/w/1"))
    revoke = pb.AuthUserRevokeRoleRequest(name="ann", role="web")
    cluster.v3.accounts.change("user_revoke_role", revoke)
    cluster.member.turn()
    assert outlet.ended == [rpc_errors.PERMISSION_DENIED]


def test_a_token_that_comes_late_opens_a_stream(cluster):
    cluster.caller = Caller(metadata={"token": b"abc.51"})
    outlet, stream = open_watch(cluster)
    stream.received(watch(cluster, b"/w/1"))
    principal = Principal("ann", cluster.v3.accounts.revision)
    cluster.v3.token_issued("abc.51", principal, cluster.wall_time_ns())
    cluster.member.turn()
    assert not outlet.responses[0].canceled
    assert stream.received(watch(cluster, b"/w/2")) is None


def test_other_streams_end_with_their_refusal(cluster):
    stopped, received = [], []
    inner = SimpleNamespace(received=received.append, stop=lambda: stopped.append(True))
    path = "/etcdserverpb.Lease/LeaseKeepAlive"
    rpc = Rpc(path, open_=lambda _caller, _outlet: inner)
    outlet = Outlet()
    stream = cluster.authorization.protect({path: rpc})[path].open(Caller(), outlet)
    stream.received(pb.LeaseKeepAliveRequest(ID=7))
    cluster.member.turn()
    assert outlet.ended == [rpc_errors.USER_EMPTY]
    assert (stopped, received) == ([True], [])


def test_a_stream_that_ends_while_it_waits_hears_nothing_more(cluster):
    outlet, stream = open_watch(cluster)
    stream.received(watch(cluster, b"/w/1"))
    stream.stop()
    cluster.member.turn()
    assert not outlet.responses


# -- simple tokens ----------------------------------------------------------------------------


def test_a_token_lives_for_some_time_after_its_last_use(cluster):
    cluster.become("ann")
    for _ in range(3):
        cluster.clock.advance(299)
        assert cluster.get(b"/w/1").header.revision
    cluster.clock.advance(301)
    assert cluster.get(b"/w/1") == rpc_errors.INVALID_AUTH_TOKEN


def read_token(cluster, *, seconds_ago):
    """Have the member read an entry that another one has proposed; by their clocks."""
    issue = pb.IssueTokenRequest(user="ann", secret="abc")
    body = pb.Request(issue_token=issue).SerializeToString()
    time_ns = cluster.wall_time_ns() - seconds_ago * 10**9
    by = Principal("ann", 99).entry_field()
    return cluster.v3.apply(index=51, time_ns=time_ns, body=body + by).value


def test_a_token_whose_entry_is_read_again_is_as_old_as_before(cluster):
    assert cluster.tokens.find(read_token(cluster, seconds_ago=301)) is None
    token = read_token(cluster, seconds_ago=299)
    cluster.clock.advance(2)
    assert cluster.tokens.find(token) is None
    token = read_token(cluster, seconds_ago=299)
    assert cluster.tokens.find(token)
    cluster.clock.advance(299)
    assert cluster.tokens.find(token)


def test_a_member_that_has_heard_everything_knows_a_new_token_whatever_the_clocks_say(
    cluster,
):
    assert cluster.tokens.find("unknown") is None  # which makes it ask
    cluster.member.turn()
    cluster.clock.advance(200)
    for wrong in (3600, -3600):
        token = read_token(cluster, seconds_ago=wrong)
        cluster.clock.advance(50)
        assert cluster.tokens.find(token)
        cluster.clock.advance(301)
        assert cluster.tokens.find(token) is None
        cluster.member.turn()


def test_a_member_that_was_behind_knows_how_old_a_token_is(cluster):
    assert cluster.tokens.find("unknown") is None
    cluster.member.turn()
    cluster.clock.advance(600)
    assert cluster.tokens.find(read_token(cluster, seconds_ago=400)) is None
    assert cluster.tokens.find(read_token(cluster, seconds_ago=200))


def test_without_a_majority_tokens_are_found_as_before(cluster):
    token = read_token(cluster, seconds_ago=200)
    assert cluster.tokens.find(token)
    reason = UnavailableReason.TIMED_OUT
    cluster.member.fail(Unavailable(reason, may_take_effect=False))
    cluster.clock.advance(299)
    assert cluster.tokens.find(token)


def test_a_new_password_ends_all_tokens_of_the_user(cluster):
    cluster.become("ann")
    change = pb.AuthUserChangePasswordRequest(name="ann", hashedPassword="new")
    cluster.v3.accounts.change("user_change_password", change)
    assert cluster.get(b"/w/1") == rpc_errors.INVALID_AUTH_TOKEN


def test_tokens_have_a_limit(cluster, monkeypatch):
    monkeypatch.setattr(simple_tokens, "TOKENS_MAX", 2)
    first, second = cluster.sign_in("ann").token, cluster.sign_in("ann").token
    assert cluster.tokens.find(first)
    third = cluster.sign_in("ann").token
    found = [cluster.tokens.find(each) is not None for each in (first, second, third)]
    assert found == [True, False, True]


def test_old_tokens_take_no_room(cluster):
    for _ in range(3):
        cluster.sign_in("ann")
    cluster.clock.advance(301)
    for _ in range(3):
        cluster.sign_in("ann")
    assert len(cluster.tokens._tokens) == 3


@pytest.mark.parametrize(
    ("user", "operations", "refusal"),
    [
        ("", 2, rpc_errors.DUPLICATE_KEY),
        ("", 100, rpc_errors.USER_EMPTY),
        ("ann", 100, rpc_errors.DUPLICATE_KEY),
    ],
)
def test_a_large_transaction_is_not_validated_for_an_anonymous_client(
    bare, user, operations, refusal
):
    bare.made().become(user)
    put = pb.RequestOp(request_put=pb.PutRequest(key=b"/w/" + bytes(30)))
    assert bare.ask("Txn", pb.TxnRequest(success=[put] * operations)) == refusal
