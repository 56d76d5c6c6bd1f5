"""Builds encoded v3 requests."""

from kvd.store.protobuf import messages as pb

MARKED = pb.LeaseCheckpoint(ID=7, remaining_TTL=5)


def request_of(name: str) -> bytes:
    """Return an empty request of the given type."""
    request = pb.Request()
    getattr(request, name).SetInParent()
    return request.SerializeToString()


def checkpoint(*checkpoints: pb.LeaseCheckpoint) -> bytes:
    request = pb.LeaseCheckpointRequest(checkpoints=checkpoints)
    return pb.Request(lease_checkpoint=request).SerializeToString()
