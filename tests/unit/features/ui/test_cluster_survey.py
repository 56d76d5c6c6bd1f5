"""Tests for polling peers for their status reports and metric samples."""

import json
from types import SimpleNamespace

import pytest
from twisted.internet.defer import Deferred, succeed

from kvd.errors import PeerError
from kvd.features.ui.cluster_survey import REPORT, SAMPLES, ClusterSurvey, SampleWindow
from kvd.features.ui.metric_rings import (
    CHUNK_SAMPLES_MAX,
    MetricRingBuffers,
    SampledMetric,
)
from tests.unit.features.ui.reports import NOW, report
from tests.unit.replica.node.fakes import FakeCluster


class Surveys:
    """Three members that poll each other. Every sample holds the member's ID."""

    def __init__(self):
        self.cluster = FakeCluster(3).start()
        self.surveys = {}
        for one in self.cluster.all():
            rings = MetricRingBuffers()
            for second in range(600):
                rings.add(second, [one.member_id] * len(SampledMetric))
            member = SimpleNamespace(
                node=one.node,
                cluster=one.cluster,
                clock=self.cluster.clock,
                now_ms=NOW,
            )
            survey = ClusterSurvey(member, report, rings)
            survey.start()
            self.surveys[one.member_id] = survey

    def poll_members(self, window):
        polling = Deferred.fromCoroutine(self.surveys[1].poll_members(window))
        return self.cluster.result(polling)


def test_long_ranges_of_metric_samples_are_fetched_from_peers_in_chunks():
    responses = Surveys().poll_members(SampleWindow(1, 0, CHUNK_SAMPLES_MAX + 50))
    for member_id in (1, 2, 3):
        syncs = responses[member_id].samples.values_of(SampledMetric.SYNC_MS)
        assert list(syncs) == [member_id] * (CHUNK_SAMPLES_MAX + 50)


def test_concurrent_polls_share_one_round_of_peer_queries():
    surveys = Surveys()
    window = SampleWindow(1, 0, 10)
    first, second = (
        Deferred.fromCoroutine(surveys.surveys[1].poll_members(window))
        for _ in range(2)
    )
    responses = surveys.cluster.result(first)
    assert surveys.cluster.result(second) is responses
    assert surveys.poll_members(SampleWindow()) is responses  # needs no samples
    assert surveys.poll_members(SampleWindow(1, 5, 10)) is not responses
    surveys.cluster.run(2)
    assert surveys.poll_members(SampleWindow(1, 5, 10)) is not responses


def test_canceled_poll_of_the_members_does_not_block_the_next_poll():
    surveys = Surveys()
    going = Deferred.fromCoroutine(
        surveys.surveys[1].poll_members(SampleWindow(1, 0, 10))
    )
    going.addErrback(lambda _: None).cancel()
    assert set(surveys.poll_members(SampleWindow())) == {1, 2, 3}


@pytest.mark.parametrize(
    "request_body",
    [
        b"{",
        b"[]",
        {"step_seconds": 7, "first": 0, "count": 1},
        {"step_seconds": 1, "first": 0, "count": 0},
        {"step_seconds": 1, "first": 0, "count": CHUNK_SAMPLES_MAX + 1},
    ],
)
def test_invalid_request_for_metric_samples_fails_with_peer_error(request_body):
    surveys = Surveys()
    body = (
        request_body
        if isinstance(request_body, bytes)
        else json.dumps(request_body).encode()
    )
    response = surveys.cluster[1].node.rpcs.call_peer(2, SAMPLES, body)
    assert isinstance(surveys.cluster.result(response), PeerError)


def test_malformed_status_report_from_one_peer_does_not_affect_the_others():
    surveys = Surveys()
    surveys.cluster[2].node.rpcs.register_peer_rpc(REPORT, lambda _: succeed(b"?"))
    responses = surveys.poll_members(SampleWindow())
    assert responses[2].declined
    assert responses[3].report is not None
