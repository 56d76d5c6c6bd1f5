"""The replicated claims on a backup archive."""

from kvd.errors import RequestError
from kvd.store.membership.codec import encode_archive_claims_request
from kvd.store.membership.feature_level import ARCHIVE_CLAIMS
from kvd.store.membership.machine import ClusterMachine
from kvd.store.state_machine import run_to_completion


def swap(cluster, expected, ids, level=ARCHIVE_CLAIMS):
    cluster.feature_level = level
    body = encode_archive_claims_request(expected, ids)
    return cluster.apply(index=0, time_ns=0, body=body)


def test_archive_claims_change_only_from_the_expected_value():
    cluster = ClusterMachine()
    assert [swap(cluster, [], [claim]) for claim in "ab"] == [True, False]
    assert cluster.archive_claims == ("a",)


def test_archive_claims_need_their_feature_level():
    assert swap(ClusterMachine(), [], ["a"], ARCHIVE_CLAIMS - 1) is False


def test_malformed_archive_claims_are_rejected():
    assert isinstance(swap(ClusterMachine(), [], [1]), RequestError)


def test_archive_claims_survive_a_snapshot():
    cluster, copy = ClusterMachine(), ClusterMachine()
    swap(cluster, [], ["a"])
    saved = cluster.snapshot()
    run_to_completion(
        copy.prepare_restore(version=saved.version, chunks=saved.chunks)
    )()
    assert copy.archive_claims == ("a",)
