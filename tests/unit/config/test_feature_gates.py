"""The ``feature-gates`` option, and its precedence over the older lease option."""

import pytest

from kvd.config import Config
from kvd.config.values import FeatureGates


def test_feature_gates_are_parsed():
    gates = FeatureGates().parse("LeaseCheckpoint=true, PriorityRequest=false,")
    assert gates == (("LeaseCheckpoint", True), ("PriorityRequest", False))


@pytest.mark.parametrize(
    "text", ["LeaseCheckpoint", "Leases=true", "LeaseCheckpoint=perhaps"]
)
def test_invalid_feature_gates_are_rejected(text):
    with pytest.raises(ValueError, match=r"expected|unrecognized"):
        FeatureGates().parse(text)


def test_feature_gate_overrides_the_older_option_for_the_same_feature():
    off = (("LeaseCheckpoint", False),)
    assert not Config().lease_checkpoints
    assert Config(experimental_enable_lease_checkpoint=True).lease_checkpoints
    assert not Config(
        experimental_enable_lease_checkpoint=True, feature_gates=off
    ).lease_checkpoints


def test_gate_for_the_defragmentation_of_etcd_is_accepted():
    assert FeatureGates().parse("NonBlockingDefrag=true") == (
        ("NonBlockingDefrag", True),
    )
