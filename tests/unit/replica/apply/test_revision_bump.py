"""The log entry that raises the v3 revision and the v2 index."""

from types import SimpleNamespace

import pytest

from kvd.errors import RequestError
from kvd.replica.apply.applier import Applier
from kvd.replica.apply.revision_bump import (
    MARGIN_NS,
    NAME,
    SHARED_CEILING_OFFSET,
    encode_bump,
    encode_bump_to_shared_ceiling,
    follow_import,
    keeping_archive,
    revisions_in,
)
from kvd.store.membership.codec import (
    encode_feature_level_request,
    encode_publish_request,
)
from kvd.store.membership.feature_level import (
    BUMP_OF_A_COPY,
    REVISION_BUMP,
    REVISION_CEILING,
)
from kvd.store.mvcc.machine import V3
from kvd.store.protobuf import messages as pb
from kvd.store.state_machine import IncrementalApply, run_to_completion
from kvd.store.v2.expiry import EARLIEST_NS
from tests.unit.replica.apply.conftest import NOW, Machines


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
    assert (machines.v2.index, v3.revision, list(v3.alarms)) == (5, 2, [(own_id, 1)])
    assert v3.accounts.since > 1


def bump_to_ceiling(machines, now=NOW):
    body = encode_bump(minimum=0, increment=1, use_ceiling=True)
    run_to_completion(machines.request(NAME, body, now=now).value.steps)


def test_revision_bump_jumps_to_a_ceiling_that_rises_with_the_clock():
    machines, v3 = member(REVISION_CEILING)
    bump_to_ceiling(machines, NOW + MARGIN_NS)
    assert machines.v2.index == v3.revision
    assert 0 < v3.revision - 2 * revisions_in(MARGIN_NS) < 10


@pytest.mark.parametrize(
    ("revision", "now", "is_followed"),
    [(10**9, NOW, True), (10, NOW, False), (10**9, EARLIEST_NS - 1, False)],
    ids=["beyond it", "below it", "unset clock"],
)
def test_ceiling_follows_an_import_that_passes_it(revision, now, is_followed):
    machines, v3 = member(REVISION_CEILING)
    before = machines.cluster.ceiling_offset
    request = pb.Request()
    request.import_keys.kvs.add(
        key=b"b", version=1, create_revision=revision, mod_revision=revision
    )
    outcome = machines.request("v3", request.SerializeToString(), now=now).value
    if isinstance(outcome, IncrementalApply):
        run_to_completion(outcome.steps)
    assert v3.revision >= revision
    assert (machines.cluster.ceiling_offset > before) is is_followed


def test_ceiling_follows_an_incremental_import_once_it_is_complete():
    machines, _ = member(REVISION_CEILING)
    store = SimpleNamespace(revision=1, bump_revision=None)

    def steps():
        yield
        store.revision = 10**9
        return "imported"

    result = follow_import(IncrementalApply(steps()), NOW, [store], machines.cluster)
    assert run_to_completion(result.steps) == "imported"
    assert machines.cluster.ceiling_offset + revisions_in(NOW) > 10**9


@pytest.mark.parametrize(
    ("offset", "year", "is_needed"),
    [
        (None, 2027, True),
        (SHARED_CEILING_OFFSET - 1, 2027, True),
        (SHARED_CEILING_OFFSET, 2027, False),
        (None, 2025, False),
    ],
)
def test_bump_to_the_shared_ceiling_is_needed_only_below_it(offset, year, is_needed):
    cluster = member()[0].cluster
    cluster.ceiling_offset = offset
    time_ns = (year - 1970) * 31_557_600 * 10**9
    ceiling = SHARED_CEILING_OFFSET + revisions_in(time_ns)
    expected = encode_bump(minimum=ceiling - 1, increment=1) if is_needed else b""
    assert encode_bump_to_shared_ceiling(time_ns, cluster) == expected


@pytest.mark.parametrize("use_ceiling", [False, True])
@pytest.mark.parametrize("keeps_archive", [False, True])
def test_only_the_bump_of_a_copy_keeps_the_archive_claims(use_ceiling, keeps_archive):
    machines, v3 = member(BUMP_OF_A_COPY)
    machines.cluster.archive_claims = ("claim",)
    body = encode_bump(minimum=0, increment=100, use_ceiling=use_ceiling)
    result = machines.request(NAME, keeping_archive(body) if keeps_archive else body)
    assert run_to_completion(result.value.steps) is None
    assert bool(machines.cluster.archive_claims) == keeps_archive
    assert (v3.revision > 102) == use_ceiling


def test_bump_of_a_copy_has_no_effect_below_its_feature_level():
    machines, v3 = member(BUMP_OF_A_COPY - 1)
    result = machines.request(
        NAME, keeping_archive(encode_bump(minimum=0, increment=9))
    )
    assert isinstance(run_to_completion(result.value.steps), RequestError)
    assert v3.revision == 2
