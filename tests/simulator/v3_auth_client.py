"""A simulated client that changes v3 users and roles, and toggles authentication."""

from math import inf
from typing import TYPE_CHECKING, Final

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from kvd.errors import Unavailable
from kvd.store.mvcc.accounts import ROOT, V3Identity
from kvd.store.mvcc.rpc_errors import RequestRejected
from kvd.store.protobuf import messages as pb
from tests.simulator.invariants import Violated
from tests.simulator.member import TOKEN_SECONDS
from tests.simulator.random_client import RandomClient

if TYPE_CHECKING:
    from tests.simulator.member import CheckedRun

AS_ROOT: Final = V3Identity(ROOT, 1 << 62)
"""The root user, with an auth revision that is never outdated."""

_NAMES: Final = ("ann", "bob")
_KEYS: Final = (b"granted/a", b"granted/b", b"granted/c")
_LEASES: Final = (1, 2)


_CLOCK_FAULTS: Final = ("clock_skew", "clock_step")


def _user(name: str) -> pb.Request:
    return pb.Request(user_add=pb.AuthUserAddRequest(name=name, hashedPassword="hash"))


def _grant(user: str, role: str) -> pb.Request:
    grant = pb.AuthUserGrantRoleRequest(user=user, role=role)
    return pb.Request(user_grant_role=grant)


def _permit(role: str, key: bytes, range_end: bytes, kind: int) -> pb.Request:
    permission = pb.Permission(key=key, range_end=range_end, permType=kind)
    grant = pb.AuthRoleGrantPermissionRequest(name=role, perm=permission)
    return pb.Request(role_grant_permission=grant)


_ENABLE: Final = pb.Request(auth_enable=pb.AuthEnableRequest())
_SETUP_REQUESTS: Final = (
    _user(ROOT),
    _grant(ROOT, ROOT),
    *(
        request
        for name in _NAMES
        for request in (
            _user(name),
            pb.Request(role_add=pb.AuthRoleAddRequest(name=name)),
            _permit(name, _KEYS[0], b"\0", 2),
            _grant(name, name),
        )
    ),
    _ENABLE,
)


class V3AuthClient(RandomClient):
    """
    Proposes random changes to v3 users and roles, and writes as those users.

    It ignores the results, because the check is that all members reach the same state.
    It also checks that no member accepts an expired token.
    """

    think_seconds = 0.05
    _has_started = False
    _token = ""
    _issued_at = -inf

    def _send_request(self, run: CheckedRun) -> None:
        random = self._random
        self._count += 1
        self._has_started |= run.v3.accounts.enabled
        if not self._has_started:
            for request in _SETUP_REQUESTS:
                self._propose(run, request, AS_ROOT)
            return
        self._check_token(run)
        if random.random() < 0.7:
            revision = max(1, run.v3.accounts.revision - random.randrange(2))
            self._propose(
                run, self._write(), V3Identity(random.choice(_NAMES), revision)
            )
        else:
            self._propose(run, self._change(), AS_ROOT)

    def _propose(self, run: CheckedRun, request: pb.Request, by: V3Identity) -> None:
        body = request.SerializeToString() + by.encode_requester_field()
        run.node.propose("v3", body).addErrback(self._ignore_unavailable)

    def _check_token(self, run: CheckedRun) -> None:
        """
        Issue a token periodically, and check that members reject it after it expires.
        """
        cluster = self._cluster
        age = cluster.virtual_time.now - self._issued_at
        if age > 3 * TOKEN_SECONDS:
            self._issued("")
            issuing = run.tokens.issue(V3Identity(ROOT, run.v3.accounts.revision))
            issued = Deferred.fromCoroutine(issuing).addCallback(self._issued)
            issued.addErrback(self._ignore_unavailable)
        elif age > TOKEN_SECONDS and run.tokens.verify(self._token) is not None:
            clocks_are_right = not any(cluster.counts[item] for item in _CLOCK_FAULTS)
            if clocks_are_right:
                cluster.report_problem(Violated("a token that has ended is known"))

    def _issued(self, token: str) -> None:
        self._token, self._issued_at = token, self._cluster.virtual_time.now

    def _write(self) -> pb.Request:
        random = self._random
        key = random.choice(_KEYS)
        put = pb.PutRequest(key=key, lease=random.choice((0, *_LEASES)))
        operation = pb.RequestOp(request_put=put)
        lease = random.choice(_LEASES)
        return random.choice(
            (
                pb.Request(put=put),
                pb.Request(txn=pb.TxnRequest(success=[operation])),
                pb.Request(delete_range=pb.DeleteRangeRequest(key=key, prev_kv=True)),
                pb.Request(lease_grant=pb.LeaseGrantRequest(ID=lease, TTL=3600)),
                pb.Request(lease_revoke=pb.LeaseRevokeRequest(ID=lease)),
            )
        )

    def _change(self) -> pb.Request:
        random = self._random
        name, role = random.choice(_NAMES), random.choice(_NAMES)
        key, end = random.choice(_KEYS), random.choice((b"", b"\0", _KEYS[-1]))
        hashed = f"hash {self._count}"
        revoke = pb.AuthUserRevokeRoleRequest(name=name, role=role)
        changes = (
            *(_grant(name, role), pb.Request(user_revoke_role=revoke)) * 3,
            *(_permit(role, key, end, random.randrange(3)),) * 3,
            pb.Request(
                role_revoke_permission=pb.AuthRoleRevokePermissionRequest(
                    role=role, key=key, range_end=end
                )
            ),
            _user(name),
            pb.Request(user_delete=pb.AuthUserDeleteRequest(name=name)),
            pb.Request(
                user_change_password=pb.AuthUserChangePasswordRequest(
                    name=name, hashedPassword=hashed
                )
            ),
            pb.Request(role_add=pb.AuthRoleAddRequest(name=role)),
            pb.Request(role_delete=pb.AuthRoleDeleteRequest(role=role)),
            _ENABLE,
            _ENABLE,
            pb.Request(auth_disable=pb.AuthDisableRequest()),
        )
        return random.choice(changes)

    def _ignore_unavailable(self, failure: Failure) -> None:
        if not isinstance(failure.value, RequestRejected | Unavailable):
            self._cluster.report_problem(failure.value)
