"""A v3 store with authentication enabled."""

from kvd.store.mvcc.accounts import V3Identity
from kvd.store.protobuf import messages as pb

from .conftest import Subject

READ, WRITE, READWRITE = 0, 1, 2
HASH = "$2a$10$hash"


class Guarded(Subject):
    """A v3 state machine whose requests are sent as the current user, if any."""

    def __init__(self):
        super().__init__()
        self.by = None

    def apply(self, body):
        return super().apply(
            body + (self.by.encode_requester_field() if self.by else b"")
        )

    def become(self, user):
        self.by = V3Identity(user, self.v3.accounts.revision) if user else None

    def add_user(self, name, *roles, password_hash=HASH):
        user = pb.AuthUserAddRequest(name=name, hashedPassword=password_hash)
        assert self.submit(user_add=user).revision
        for role in roles:
            self.grant_role(name, role)

    def grant_role(self, user, role):
        request = pb.AuthUserGrantRoleRequest(user=user, role=role)
        return self.submit(user_grant_role=request)

    def add_role(self, name, *granted):
        assert self.submit(role_add=pb.AuthRoleAddRequest(name=name)).revision
        for key, end, kind in granted:
            assert self.grant_permission(name, key, end, kind).revision

    def grant_permission(self, role, key, end=b"", kind=READWRITE):
        permission = pb.Permission(key=key, range_end=end, permType=kind)
        request = pb.AuthRoleGrantPermissionRequest(name=role, perm=permission)
        return self.submit(role_grant_permission=request)

    def enable(self):
        """Enable authentication, and send later requests as root."""
        self.add_user("root", "root")
        assert self.submit(auth_enable=pb.AuthEnableRequest()).revision
        self.become("root")
