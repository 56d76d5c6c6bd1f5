"""How much free disk space each v3 request needs."""

import pytest

from kvd.store.mvcc.machine import V3
from kvd.store.protobuf import messages as pb
from kvd.store.state_machine import RequiredSpace
from tests.unit.store.mvcc.request_helpers import MARKED, checkpoint, request_of

PUT = pb.RequestOp(request_put=pb.PutRequest(key=b"k"))
KINDS = [field.name for field in pb.Request.DESCRIPTOR.oneofs_by_name["request"].fields]


@pytest.mark.parametrize("kind", KINDS)
def test_v3_request_needs_the_free_space_that_the_schema_declares(kind):
    body = checkpoint(MARKED) if kind == "lease_checkpoint" else request_of(kind)
    is_allowed = pb.ENTRY_TRAITS[kind].allowed_on_low_disk
    expected = RequiredSpace.CLEANUP if is_allowed else RequiredSpace.FULL
    assert V3().required_space(body) is expected


@pytest.mark.parametrize(
    "operation", [PUT, pb.RequestOp(request_txn=pb.TxnRequest(failure=[PUT]))]
)
def test_txn_with_a_put_at_any_depth_needs_the_whole_reserve(operation):
    body = pb.Request(txn=pb.TxnRequest(success=[operation])).SerializeToString()
    assert V3().required_space(body) is RequiredSpace.FULL


def test_checkpoint_needs_a_quarter_of_the_reserve_if_it_only_clears_ttls():
    cleared = pb.LeaseCheckpoint(ID=8)
    assert V3().required_space(checkpoint(cleared)) is RequiredSpace.RECOVERY
    assert V3().required_space(checkpoint(cleared, MARKED)) is RequiredSpace.FULL


@pytest.mark.parametrize("body", [b"", b"\xff"])
def test_malformed_v3_request_needs_the_whole_reserve(body):
    assert V3().required_space(body) is RequiredSpace.FULL
