"""Short helper functions that build v3 API requests."""

from kvd.store.protobuf import messages as pb

# These names serve as both sort targets and compare targets, whose enum values differ.
KEY, VERSION, CREATE, MOD, VALUE, LEASE = [
    "KEY",
    "VERSION",
    "CREATE",
    "MOD",
    "VALUE",
    "LEASE",
]
ASCEND, DESCEND = "ASCEND", "DESCEND"
EQUAL, GREATER, LESS, NOT_EQUAL = "EQUAL", "GREATER", "LESS", "NOT_EQUAL"
_COMPARED = {
    VERSION: "version",
    CREATE: "create_revision",
    MOD: "mod_revision",
    VALUE: "value",
    LEASE: "lease",
}


def get(key, end="", **more):
    return pb.RangeRequest(key=key.encode(), range_end=end.encode(), **more)


def put(key, value="", **more):
    return pb.PutRequest(key=key.encode(), value=value.encode(), **more)


def delete(key, end="", **more):
    return pb.DeleteRangeRequest(key=key.encode(), range_end=end.encode(), **more)


def compact(revision, **more):
    return pb.CompactionRequest(revision=revision, **more)


def compare(key, target, result, value, *, end=""):
    given = {_COMPARED[target]: value}
    return pb.Compare(
        key=key.encode(), range_end=end.encode(), target=target, result=result, **given
    )


def txn(compares=(), success=(), failure=()):
    return pb.TxnRequest(
        compare=compares,
        success=[operation(item) for item in success],
        failure=[operation(item) for item in failure],
    )


_OPERATIONS = {
    pb.RangeRequest: "request_range",
    pb.PutRequest: "request_put",
    pb.DeleteRangeRequest: "request_delete_range",
    pb.TxnRequest: "request_txn",
}


def operation(request):
    """Wrap a request as a transaction operation."""
    if isinstance(request, pb.RequestOp):
        return request
    return pb.RequestOp(**{_OPERATIONS[type(request)]: request})
