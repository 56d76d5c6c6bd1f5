"""The RangeStream method, which returns a range in chunks."""

import pytest

from kvd.frontend.v3.calls import Caller, build_rpc_table
from kvd.frontend.v3.kv.service import Keys
from kvd.store.mvcc import rpc_errors
from kvd.store.mvcc.rpc_errors import RequestRejected
from kvd.store.protobuf import messages as pb
from tests.unit.frontend.v3.harness import ServiceHarness
from tests.unit.frontend.v3.outlet import Outlet

EVERYTHING = {"key": b"\0", "range_end": b"\0"}


@pytest.fixture
def harness():
    harness = ServiceHarness(max_request_bytes=4000)
    service = Keys(harness.context, harness.authorization)
    harness.rpcs = build_rpc_table("etcdserverpb.KV", service)
    for number in range(100):
        harness.call("Put", pb.PutRequest(key=b"%03d" % number, value=b"v" * 100))
    return harness


def stream(harness, outlet, **request):
    call = harness.rpcs["/etcdserverpb.KV/RangeStream"].open(Caller(), outlet)
    call.on_request(pb.RangeRequest(**EVERYTHING, **request))
    call.on_half_close()
    return call


def run(harness):
    for _ in range(50):
        harness.member.iterate()
        harness.clock.advance(0)


def chunks_of(outlet):
    return [response.range_response for response in outlet.responses]


def merged(chunks):
    whole = pb.RangeResponse()
    for chunk in chunks:
        whole.MergeFromString(chunk.SerializeToString())
    return whole


@pytest.mark.parametrize("request_", [{}, {"limit": 30}, {"keys_only": True}])
def test_merged_chunks_equal_the_range_response(harness, request_):
    outlet = Outlet(pb.RangeStreamResponse)
    stream(harness, outlet, **request_)
    run(harness)
    assert outlet.ends == [None]
    assert merged(chunks_of(outlet)) == harness.call(
        "Range", pb.RangeRequest(**EVERYTHING, **request_)
    )
    assert len(chunks_of(outlet)[0].kvs) == 10
    for chunk in chunks_of(outlet)[:-1]:
        assert not (chunk.HasField("header") or chunk.count or chunk.more)
    assert max(chunk.ByteSize() for chunk in chunks_of(outlet)) < 2 * 4000


def test_chunks_stay_bounded_when_large_values_follow_small_ones(harness):
    for number in range(20):
        harness.call("Put", pb.PutRequest(key=b"z%02d" % number, value=b"v" * 3000))
    outlet = Outlet(pb.RangeStreamResponse)
    stream(harness, outlet)
    run(harness)
    assert len(merged(chunks_of(outlet)).kvs) == 120
    assert max(chunk.ByteSize() for chunk in chunks_of(outlet)) < 2 * 4000


def test_all_chunks_show_one_revision_despite_concurrent_writes(harness):
    outlet = Outlet(pb.RangeStreamResponse)
    call = stream(harness, outlet)
    harness.member.iterate()
    harness.clock.advance(0)
    outlet.is_blocked = True
    run(harness)
    sent = len(chunks_of(outlet))
    harness.call("DeleteRange", pb.DeleteRangeRequest(**EVERYTHING))
    harness.v3.publish()
    harness.call("Compact", pb.CompactionRequest(revision=102, physical=True))
    run(harness)
    assert len(chunks_of(outlet)) == sent, "the client is not reading"
    outlet.is_blocked = False
    call.resume()
    run(harness)
    assert len(merged(chunks_of(outlet)).kvs) == merged(chunks_of(outlet)).count == 100


@pytest.mark.parametrize(
    ("request_", "rejection"),
    [
        (
            {"sort_target": pb.RangeRequest.MOD, "sort_order": pb.RangeRequest.ASCEND},
            rpc_errors.STREAM_SORT,
        ),
        ({"sort_order": pb.RangeRequest.DESCEND}, rpc_errors.STREAM_SORT),
        ({"min_mod_revision": 5}, rpc_errors.STREAM_FILTER),
    ],
)
def test_sorted_or_filtered_range_stream_is_rejected(harness, request_, rejection):
    with pytest.raises(RequestRejected) as rejected:
        stream(harness, Outlet(pb.RangeStreamResponse), **request_)
    assert rejected.value.rejection == rejection


@pytest.mark.parametrize("target", ["VERSION", "CREATE", "MOD", "VALUE"])
@pytest.mark.parametrize("limit", [0, 30])
def test_range_stream_accepts_a_sort_target_without_an_order(harness, target, limit):
    harness.call("Put", pb.PutRequest(key=b"005", value=b"z"))
    outlet, request = (
        Outlet(pb.RangeStreamResponse),
        {"sort_target": target, "limit": limit},
    )
    stream(harness, outlet, **request)
    run(harness)
    assert outlet.ends == [None]
    expected = harness.call("Range", pb.RangeRequest(**EVERYTHING, **request))
    assert merged(chunks_of(outlet)) == expected


def test_future_revision_fails_the_range_stream(harness):
    outlet = Outlet(pb.RangeStreamResponse)
    stream(harness, outlet, revision=1000)
    run(harness)
    assert (chunks_of(outlet), outlet.ends) == ([], [rpc_errors.FUTURE_REV])


def test_canceled_range_stream_sends_no_more_chunks(harness):
    outlet = Outlet(pb.RangeStreamResponse)
    stream(harness, outlet).stop()
    run(harness)
    assert (chunks_of(outlet), outlet.ends) == ([], [])
