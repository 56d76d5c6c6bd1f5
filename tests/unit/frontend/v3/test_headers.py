"""Headers of v3 responses."""

from types import SimpleNamespace

import pytest

from kvd.frontend.v3.headers import Headers
from kvd.store.protobuf import messages as pb

pytestmark = pytest.mark.source_only("uses a fake node")


def test_response_header_carries_the_current_revision_and_raft_term():
    member = SimpleNamespace(member_id=2**64 - 1, cluster_id=2**63, term=2**40)
    headers = Headers(member)
    granted = pb.LeaseGrantResponse(ID=7, TTL=60)
    for revision, term in ((2**62, 2**40), (2**62, 2**40 + 1), (5, 2**40 + 1)):
        member.term = term
        response = pb.LeaseGrantResponse.FromString(headers.encode(revision, granted))
        assert response.ID == 7
        assert response.header == pb.ResponseHeader(
            cluster_id=2**63, member_id=2**64 - 1, revision=revision, raft_term=term
        )
