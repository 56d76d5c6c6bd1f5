"""Tests for copying the timeline between members."""

import json

import pytest
from twisted.internet.defer import succeed
from twisted.internet.task import deferLater

from kvd.errors import PeerError
from kvd.features.ui.timeline import PERIODS_MAX, Incident, Note
from kvd.features.ui.timeline_exchange import TIMELINE, decode_record, encode_record
from tests.unit.features.ui.metric_helpers import UiCluster
from tests.unit.features.ui.reports import period

RPC_BYTES_MAX = 60_000


def wrap_handler(pages, member_id, wrapper):
    """Serve a member's requests with ``wrapper(serve, body)``."""
    serve = pages.web_uis[member_id].timeline._exchange._serve
    rpcs = pages.cluster[member_id].node.rpcs
    rpcs.register_peer_rpc(TIMELINE, lambda body: wrapper(serve, body))


@pytest.mark.parametrize(
    "record",
    [
        period(9, 0, unreachable={2, 3}, cut_links={(2, 3)}, is_full=True),
        Note(Incident.SNAPSHOT, 1 << 63, 14, 1000, 2000),
    ],
)
def test_record_round_trips_through_json(record):
    decoded = decode_record(json.loads(json.dumps(encode_record(record))))
    assert repr(decoded) == repr(record)


def test_record_of_a_later_release_is_ignored():
    assert decode_record(["fell-asleep", "soon"]) is None


@pytest.mark.parametrize(
    "body", [b"{", b"[]", b"{}", b'{"caller": 1e999}', b"[" * 50_000]
)
def test_malformed_message_is_rejected_in_both_directions(body):
    pages = UiCluster()
    leader, follower = pages.cluster.leader, pages.cluster.followers[0]
    call = leader.node.rpcs.call_peer(follower.member_id, TIMELINE, body)
    assert isinstance(pages.cluster.result(call), PeerError)
    wrap_handler(pages, follower.member_id, lambda *_: succeed(body))
    pages.cluster.run(5)
    periods, _ = pages.web_uis[leader.member_id].timeline.read()
    assert periods[-1].end >= pages.now_ns() // 1_000_000 - 1000


def test_full_timeline_reaches_a_restarted_member_within_the_size_limit_of_an_rpc():
    pages = UiCluster()
    source = pages.web_uis[pages.cluster.leader.member_id].timeline
    for term in range(PERIODS_MAX - 5):
        source._timeline.add(period(1e8 - term, 1e8 - term - 1, term=term))
    follower, sizes = pages.cluster.followers[0].member_id, []
    pages.stop(follower)
    pages.restart(follower)

    def measure(serve, body):
        sizes.append(len(body))
        return serve(body).addCallback(lambda sent: sizes.append(len(sent)) or sent)

    wrap_handler(pages, follower, measure)
    pages.cluster.run(2.5)
    assert pages.web_uis[follower].timeline.read() == source.read()
    assert max(sizes) < RPC_BYTES_MAX < sum(sizes)


def test_slow_response_is_not_mistaken_for_another_clock():
    pages = UiCluster()
    leader, follower = pages.cluster.leader, pages.cluster.followers[0].member_id
    clock = pages.cluster.clock
    wrap_handler(pages, follower, lambda serve, body: deferLater(clock, 5, serve, body))
    pages.cluster.run(12)
    pages.web_uis[leader.member_id].timeline.note(Incident.CAUGHT_UP)
    noted_at = pages.now_ns() // 1_000_000
    pages.cluster.run(12)
    _, notes = pages.web_uis[follower].timeline.read()
    assert abs(notes[-1].time - noted_at) <= 1
