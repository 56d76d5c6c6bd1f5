"""Rate and latency statistics for Raft messages."""

from kvd.raft.messages import AppendEntries, AppendResponse, Entry, EntryKind
from kvd.replica.node.loop.raft_traffic import AppendRate, LatencyStats, RaftTraffic


def append(to: int, *indexes: int) -> AppendEntries:
    entries = tuple(Entry(i, 1, EntryKind.NORMAL, b"12345") for i in indexes)
    return AppendEntries(to, 1, 1, 0, 0, entries, 0)


def append_response(
    sender: int, index: int, *, rejected: bool = False
) -> AppendResponse:
    return AppendResponse(1, sender, 1, index, rejected, 0, 0)


def test_append_rates_cover_a_sliding_window_and_drop_to_zero_after_an_idle_second():
    rate = AppendRate()
    assert rate.rates(now=0.0) == (0.0, 0.0)
    for n in range(300):
        rate.record_message(now=n / 100, size=10)
    assert rate.count == 300
    messages, size = rate.rates(now=3.0)
    assert 99 < messages < 101
    assert size == messages * 10
    assert rate.rates(now=4.1) == (0.0, 0.0)


def test_append_rate_is_zero_when_no_time_has_passed():
    rate = AppendRate()
    rate.record_message(now=1.0, size=10)
    assert rate.rates(now=1.0) == (0.0, 0.0)


def test_latency_statistics_track_mean_standard_deviation_minimum_and_maximum():
    latency = LatencyStats()
    assert (latency.average, latency.standard_deviation) == (0.0, 0.0)
    for milliseconds in (2.0, 4.0):
        latency.record_success(milliseconds)
    assert latency.current == 4.0
    assert (latency.minimum, latency.maximum) == (2.0, 4.0)
    assert latency.average == 3.0
    assert latency.standard_deviation == 1.0


def test_latency_is_measured_from_an_append_to_its_acknowledgment():
    traffic = RaftTraffic()
    traffic.record_sent([append(2, 5, 6)], now=1.0)
    traffic.record_sent([append(2, 7)], now=1.1)
    traffic.record_received(append_response(2, 5), now=1.2)
    assert traffic.followers == {}
    traffic.record_received(append_response(2, 6), now=1.5)
    assert traffic.followers[2].current == 500.0
    assert traffic.sent_appends.count == 2


def test_rejected_and_lost_appends_record_no_latency():
    traffic = RaftTraffic()
    traffic.record_sent([append(2, 5)], now=1.0)
    traffic.record_received(append_response(2, 5, rejected=True), now=2.0)
    traffic.record_sent([append(2, 5)], now=3.0)
    traffic.record_unreachable(2)
    traffic.record_received(append_response(2, 5), now=4.0)
    assert traffic.followers[2].success == 0
    assert traffic.followers[2].fail == 1


def test_traffic_stats_count_received_appends_and_forget_removed_members():
    traffic = RaftTraffic()
    traffic.record_received(append(1, 1, 2), now=0.0)
    assert traffic.received_appends.count == 1
    traffic.record_unreachable(2)
    traffic.discard_former_members(frozenset({3}))
    assert traffic.followers == {}
