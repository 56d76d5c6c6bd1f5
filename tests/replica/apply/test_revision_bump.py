"""The log entry that raises the v3 revision and the v2 index."""

import pytest

from kvd.errors import RequestError
from kvd.replica.apply.applier import Applier
from kvd.replica.apply.revision_bump import NAME, encode_bump
from kvd.store.membership.codec import (
    encode_feature_level_request,
    encode_publish_request,
)
from kvd.store.membership.feature_level import REVISION_BUMP
from kvd.store.mvcc import messages as pb
from kvd.store.mvcc.machine import V3
from kvd.store.state_machine import run_to_completion
from tests.replica.apply.conftest import Machines


def member(level=REVISION_BUMP):
    """Return state machines at v2 index 5 and v3 revision 2."""
    v3 = V3()
    machines = Machines(lambda others, cluster: Applier([*others, v3], cluster))
    machines.bootstrap()
    member_id = machines.record(0).member_id
    machines.request(
        "cluster", encode_publish_request(member_id, "m", (), feature_level=level)
    )
    machines.request("cluster", encode_feature_level_request(level))
    machines.set("/a")
    machines.request("v3", pb.Request(put=pb.PutRequest(key=b"a")).SerializeToString())
    return machines, v3


@pytest.mark.parametrize(
    ("minimum", "index", "revision"), [(900, 1000, 1000), (4, 105, 104), (0, 105, 102)]
)
def test_revision_bump_adds_the_increment_to_the_highest_known_revision(
    minimum, index, revision
):
    machines, v3 = member()
    outcome = machines.request(NAME, encode_bump(minimum=minimum, increment=100))
    run_to_completion(outcome.value.steps)
    assert (machines.v2.index, v3.revision) == (index, revision)


def test_revision_bump_is_rejected_below_its_required_feature_level():
    machines, _ = member(REVISION_BUMP - 1)
    outcome = machines.request(NAME, encode_bump(minimum=900, increment=1))
    assert isinstance(outcome.value, RequestError)


def test_malformed_revision_bump_changes_nothing():
    machines, v3 = member()
    assert isinstance(
        run_to_completion(machines.request(NAME, b"x").value.steps), RequestError
    )
    assert (machines.v2.index, v3.revision) == (5, 2)


def test_revision_bump_of_zero_only_revokes_tokens_and_clears_lost_members_alarms():
    machines, v3 = member()
    own_id = machines.record(0).member_id
    for member_id in (own_id, 77):
        alarm = pb.AlarmRequest(action=1, memberID=member_id, alarm=1)
        machines.request("v3", pb.Request(alarm=alarm).SerializeToString())
    outcome = machines.request(NAME, encode_bump(minimum=900, increment=0))
    run_to_completion(outcome.value.steps)
    assert (machines.v2.index, v3.revision, v3.alarms) == (5, 2, [(own_id, 1)])
    assert v3.accounts.since > 1
