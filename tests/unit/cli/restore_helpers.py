"""A populated v3 store, and its etcd snapshot to restore."""

from kvd.store.bbolt.export import export_database
from kvd.store.membership.machine import ClusterMachine
from kvd.store.protobuf import messages as pb
from tests.unit.store.mvcc.conftest import Subject, finished


def database(subject):
    file = export_database(subject.v3, ClusterMachine(), index=7, term=2)
    finished(file.compute_layout())
    return b"".join(file.pages())


def populated_store():
    """Return a store with history, leases and users."""
    subject = Subject()
    subject.grant(-7, 60)
    for round_ in range(3):
        for number in range(40):
            subject.put(
                b"%02d" % number, b"%d" % round_ * number, lease=-7 * (number < 2)
            )
        puts = [
            pb.RequestOp(request_put=pb.PutRequest(key=key)) for key in (b"z", b"b")
        ]
        subject.txn(success=puts)
        subject.delete(b"%02d" % round_, b"1")
    subject.submit(user_add=pb.AuthUserAddRequest(name="ann", hashedPassword="$2a$"))
    subject.submit(user_add=pb.AuthUserAddRequest(name="nop"))
    subject.submit(role_add=pb.AuthRoleAddRequest(name="web"))
    permission = pb.Permission(key=b"a", range_end=b"b", permType=2)
    grant = pb.AuthRoleGrantPermissionRequest(name="web", perm=permission)
    subject.submit(role_grant_permission=grant)
    subject.submit(user_grant_role=pb.AuthUserGrantRoleRequest(user="ann", role="web"))
    return subject


DATA = database(populated_store())
