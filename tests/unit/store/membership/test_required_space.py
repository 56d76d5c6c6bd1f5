"""How much free disk space each cluster request needs."""

import pytest

from kvd.store.membership import codec
from kvd.store.membership.machine import ClusterMachine
from kvd.store.state_machine import RequiredSpace

# A new request type fails its test until it is added to this table.
ARGUMENTS = {
    "encode_publish_request": (1, "m1", (), 1, 1),
    "encode_version_request": ("3.4.0",),
    "encode_feature_level_request": (2,),
    "encode_archive_claims_request": ([], ["a"]),
}
ENCODERS = {name for name in vars(codec) if name.startswith("encode_")}


@pytest.mark.parametrize("encoder", sorted(ENCODERS - {"encode_record"}))
def test_cluster_request_is_accepted_on_a_full_disk(encoder):
    body = getattr(codec, encoder)(*ARGUMENTS[encoder])
    assert ClusterMachine().required_space(body) is RequiredSpace.NOTHING


@pytest.mark.parametrize(
    "body", [b"{", b"{}", b'{"unknown": 1}', b"5", b"null", b'["level"]']
)
def test_malformed_cluster_request_needs_the_whole_reserve(body):
    assert ClusterMachine().required_space(body) is RequiredSpace.FULL
