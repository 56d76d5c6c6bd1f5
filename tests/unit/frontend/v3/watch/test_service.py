"""v3 watches: event delivery, ordering, progress notifications and resource use."""

import tracemalloc
from itertools import product

import pytest

from kvd.errors import WatchersFailed
from kvd.frontend.v3.calls import Caller, ChunkedMessage, encoded_size, join_chunks
from kvd.frontend.v3.long_responses import SHED_STREAM_ERROR
from kvd.frontend.v3.watch import event_cache
from kvd.frontend.v3.watch import progress as watch_progress
from kvd.frontend.v3.watch import responses as watch_responses
from kvd.frontend.v3.watch import service as watches
from kvd.frontend.v3.watch import watcher as watcher_module
from kvd.frontend.v3.watch.progress import PROGRESS_SECONDS
from kvd.net.admission.principals import Flow, Principal
from kvd.net.http.exchange import ClientIdentity
from kvd.store.membership.feature_level import NEWEST, RESUMABLE_WATCHES
from kvd.store.mvcc import rpc_errors
from kvd.store.mvcc.accounts import Accounts
from kvd.store.mvcc.idle_proof import STEP_KEYS, IdleProof
from kvd.store.mvcc.records import is_deletion
from kvd.store.mvcc.snapshot import encode_history
from kvd.store.mvcc.watchers import WatcherGroup
from kvd.store.protobuf import messages as pb
from kvd.store.state_machine import run_to_completion
from tests.unit.frontend.v3.outlet import Outlet
from tests.unit.frontend.v3.watch.harness import WatchHarness


@pytest.fixture
def harness():
    return WatchHarness()


@pytest.fixture
def _long_revisions(monkeypatch):
    """
    Lower the limits so that two changes take several reactor iterations to encode.
    """
    monkeypatch.setattr(event_cache, "SHORT_CHANGES", 1)
    monkeypatch.setattr(watcher_module, "SHORT_CHANGES", 1)
    monkeypatch.setattr(watch_responses, "_STEP_EVENTS", 1)


def test_watch_created_response_precedes_all_events(harness):
    harness.put(b"a")
    harness.watch(start_revision=2)
    assert harness.take_responses() == [(0, "created"), (0, "+a2")]


def set_backlog(harness, count):
    """Give the call's connection a backlog, while memory is short."""
    service, flow = harness.service, harness.call._watchers.flow
    service.backpressure.expected_bytes = service.ledger.budget_bytes
    flow.send_backlog = lambda: count
    service.backpressure.check(flow)


@pytest.fixture
def backlogged(harness):
    """A watcher that waits for its connection, with revisions 2 to 4 unsent."""
    harness.watch()
    set_backlog(harness, 100)
    for _ in range(3):
        harness.put(b"a")
    assert harness.take_responses() == [(0, "created")]
    return harness


def test_watcher_behind_a_backlog_gets_its_events_before_any_progress(backlogged):
    backlogged.request_progress()
    backlogged.clock.advance(1)
    assert backlogged.take_responses() == []
    set_backlog(backlogged, 0)
    assert backlogged.take_responses() == [(0, "+a2 +a3 +a4")]
    backlogged.clock.advance(1)
    assert backlogged.take_responses() == [(-1, "progress 4")]


def test_watcher_behind_a_backlog_is_canceled_once_its_history_is_freed(backlogged):
    backlogged.compact(4)
    backlogged.expire_stalled_watchers()
    backlogged.iterate()
    set_backlog(backlogged, 0)
    assert backlogged.take_responses() == [(0, "canceled 4")]


def test_watcher_that_is_canceled_behind_a_backlog_is_released(backlogged):
    backlogged.cancel(0)
    assert not backlogged.service.backpressure._waiting


def test_changes_of_one_revision_arrive_in_one_response(harness):
    harness.watch(b"a", b"\0")
    harness.put(b"b", b"a", b"c")
    harness.delete(b"a", b"c")
    assert harness.take_responses() == [(0, "created"), (0, "+b2 +a2 +c2 -a3 -b3")]


def test_consecutive_transactions_are_delivered_exactly_once(harness):
    harness.watch(b"a", b"\0")
    harness.watch(b"b")
    harness.take_responses()
    received = []
    for _ in range(3):
        harness.put(b"a", b"b")
        received += harness.take_responses()
    events = {
        watcher: " ".join(e for w, e in received if w == watcher) for watcher in (0, 1)
    }
    assert events == {0: "+a2 +b2 +a3 +b3 +a4 +b4", 1: "+b2 +b3 +b4"}


def test_watcher_of_a_future_revision_gets_no_earlier_events(harness):
    harness.watch(start_revision=5, progress_notify=True)
    harness.put(b"a")
    harness.put(b"a")
    harness.request_progress()
    harness.clock.advance(700)
    assert harness.take_responses() == [(0, "created")]
    harness.put(b"a")
    harness.iterate()
    harness.clock.advance(1)
    # Revision 4 counts as delivered, so a client that resumes after it misses nothing.
    assert harness.take_responses()[:1] == [(-1, "progress 4")]
    harness.put(b"a")
    assert harness.take_responses() == [(0, "+a5")]


def test_canceling_the_id_of_a_rejected_watcher_does_not_affect_other_watchers(harness):
    harness.watch()
    harness.watch(b"b", b"a")
    harness.cancel(-1)
    harness.put(b"a")
    reason = f"canceled {rpc_errors.WATCH_EMPTY_RANGE}"
    assert harness.take_responses() == [(0, "created"), (-1, reason), (0, "+a2")]


def test_progress_response_follows_the_events_of_all_watchers(harness):
    harness.watch(b"a")
    harness.watch(b"b", start_revision=2)
    harness.take_responses()
    harness.put(b"a")
    harness.put(b"b")
    harness.request_progress()
    harness.clock.advance(PROGRESS_SECONDS)
    assert harness.outlet.responses == []
    received = harness.take_responses()
    harness.clock.advance(PROGRESS_SECONDS)
    *events, progress = received + harness.take_responses()
    assert sorted(events) == [(0, "+a2"), (1, "+b3")]
    assert progress == (-1, "progress 3")


def test_progress_response_is_delayed_while_the_client_is_not_reading(harness):
    harness.watch(b"a")
    harness.take_responses()
    harness.outlet.is_blocked = True
    harness.put(b"a")
    assert harness.take_responses() == []
    harness.request_progress()
    harness.clock.advance(1)
    assert harness.take_responses() == []
    harness.outlet.is_blocked = False
    harness.call.resume()
    received = harness.take_responses()
    harness.clock.advance(1)
    assert received + harness.take_responses() == [(0, "+a2"), (-1, "progress 2")]


def test_idle_watcher_gets_progress_notifications(harness):
    harness.watch(progress_notify=True)
    harness.watch()
    harness.take_responses()
    harness.put(b"b")
    harness.take_responses()
    for _ in range(11):
        harness.clock.advance(60)
    assert harness.take_responses() == [(0, "progress 2")]


def test_event_postpones_the_next_progress_notification(harness):
    harness.watch(progress_notify=True)
    for minutes in range(1, 21):
        harness.clock.advance(60)
        if minutes == 9:
            harness.put(b"a")
            assert harness.take_responses() == [(0, "created"), (0, "+a2")]
    assert harness.take_responses() == [(0, "progress 2")]


def test_slow_watcher_is_canceled_when_its_unsent_revisions_are_compacted(harness):
    harness.watch()
    harness.take_responses()
    harness.outlet.is_blocked = True
    for _ in range(5):
        harness.put(b"a")
        harness.iterate()
    harness.compact(5)
    harness.expire_stalled_watchers()
    harness.iterate()
    harness.outlet.is_blocked = False
    harness.call.resume()
    assert harness.take_responses() == [(0, "canceled 5")]
    harness.put(b"a")
    assert harness.take_responses() == []


def test_each_watcher_behind_a_compaction_is_canceled_exactly_once(harness):
    for _ in range(600):
        harness.watch()
    harness.take_responses()
    harness.outlet.is_blocked = True
    harness.put(b"a")
    harness.put(b"a")
    harness.iterate()
    harness.compact(3)
    harness.expire_stalled_watchers()
    harness.iterate()
    harness.outlet.is_blocked = False
    harness.call.resume()
    assert sorted(harness.take_responses()) == [
        (number, "canceled 3") for number in range(600)
    ]
    assert harness.service.watcher_count == 0


def test_deletion_at_the_compacted_revision_is_delivered(harness):
    harness.put(b"a")
    harness.delete(b"a")
    harness.put(b"b")
    harness.compact(3)
    harness.iterate()
    assert not harness.v3.has_garbage
    harness.watch(start_revision=3)
    assert harness.take_responses() == [(0, "created"), (0, "-a3")]


@pytest.mark.parametrize("notified", [0, 2, 5])
def test_snapshot_restore_neither_repeats_nor_skips_events(harness, notified):
    """This member has delivered some changes, and receives the rest in a snapshot."""
    other = WatchHarness()
    harness.watch(b"a", b"\0")
    harness.watch(b"a", start_revision=6)
    harness.take_responses()
    events = []
    for number in range(5):
        other.put(b"a", b"b")
        if number < notified:
            harness.put(b"a", b"b")
            events += harness.take_responses()
    section = other.v3.snapshot()
    run_to_completion(
        harness.v3.prepare_restore(version=section.version, chunks=section.chunks)
    )()
    events += harness.take_responses()
    harness.put(b"a")
    events += harness.take_responses()
    received = {
        watcher: " ".join(e for w, e in events if w == watcher) for watcher in (0, 1)
    }
    assert received[0] == "+a2 +b2 +a3 +b3 +a4 +b4 +a5 +b5 +a6 +b6 +a7"
    assert received[1] == "+a6 +a7"


def test_restoring_a_compacted_snapshot_cancels_watchers_that_missed_events(
    harness,
):
    other = WatchHarness()
    harness.watch()
    harness.watch(start_revision=9)
    harness.take_responses()
    for _ in range(7):
        other.put(b"a")
    other.compact(6)
    other.iterate()
    section = other.v3.snapshot()
    run_to_completion(
        harness.v3.prepare_restore(version=section.version, chunks=section.chunks)
    )()
    harness.put(b"a")
    assert harness.take_responses() == [(0, "canceled 6"), (1, "+a9")]


def test_watch_from_revision_1_survives_compaction_at_revision_1(harness):
    harness.compact(1)
    harness.watch(start_revision=1)
    harness.put(b"a")
    assert harness.take_responses() == [(0, "created"), (0, "+a2")]


def test_watch_after_a_restore_can_start_at_the_reported_compact_revision(harness):
    """The ``compact_revision`` in the cancellation must be a valid start revision."""
    history = encode_history(
        revision=9, compacted=9, records=[], changes=[], leases={}, accounts=Accounts()
    )
    run_to_completion(harness.v3.prepare_restore(version=1, chunks=history))()
    harness.watch(start_revision=9)
    harness.watch(start_revision=10)
    harness.put(b"a")
    assert harness.take_responses() == [
        (0, "created"),
        (0, "canceled 10"),
        (1, "created"),
        (1, "+a10"),
    ]


def test_events_include_prev_kv_only_if_requested(harness):
    harness.put(b"a", value=b"1")
    harness.watch(prev_kv=True)
    harness.watch()
    harness.put(b"a", value=b"2")
    harness.delete(b"a")
    harness.put(b"a", value=b"3")
    harness.iterate()
    events = {0: [], 1: []}
    for response in harness.outlet.responses:
        events[response.watch_id] += response.events
    assert [event.prev_kv.value for event in events[0]] == [b"1", b"2", b""]
    assert not events[0][2].HasField("prev_kv")
    assert not any(event.HasField("prev_kv") for event in events[1])


def test_prev_kv_is_delivered_even_if_a_compaction_follows(
    harness,
):
    """
    The events are encoded in later iterations, after the compaction could have run.
    """
    keys = [b"a%d" % item for item in range(300)]
    harness.put(*keys, value=b"1")
    harness.watch(b"a", b"b", prev_kv=True)
    harness.iterate()
    del harness.outlet.responses[:]
    for key in keys:
        harness.put(key, value=b"2")
    harness.delete(b"a", b"b")
    harness.compact(harness.v3.revision)
    harness.iterate()
    events = [event for item in harness.outlet.responses for event in item.events]
    before = [event.prev_kv.value for event in events]
    assert before == [b"1"] * len(keys) + [b"2"] * len(keys)
    harness.iterate()
    assert harness.v3.size == harness.v3.live_size


@pytest.mark.source_only("patches compiled code")
def test_events_are_encoded_once_for_all_watchers_with_and_without_prev_kv(
    harness, monkeypatch
):
    harness.put(b"a", value=b"0")
    for number in range(30):
        harness.watch(prev_kv=bool(number % 2), filters=["NODELETE"] * (number % 3))
    harness.take_responses()
    encoded, encode = [], watch_responses.encode_event
    monkeypatch.setattr(
        watch_responses,
        "encode_event",
        lambda *args: encoded.append(args) or encode(*args),
    )
    for number in range(1, 21):
        harness.put(b"a", value=b"%d" % number)
    harness.iterate()
    assert len(encoded) == 2 * 20
    assert len(harness.outlet.responses) == 30
    for response in harness.outlet.responses:
        values = [b"%d" % number for number in range(21)]
        assert [event.kv.value for event in response.events] == values[1:]
        before = values[:-1] if response.watch_id % 2 else [b""] * 20
        assert [event.prev_kv.value for event in response.events] == before


def test_cached_watch_event_does_not_reveal_a_compacted_prev_kv(harness):
    harness.put(b"a", value=b"1")
    harness.watch(prev_kv=True)
    harness.put(b"a", value=b"2")
    harness.iterate()
    assert harness.outlet.responses[-1].events[0].prev_kv.value == b"1"
    harness.compact(3)
    harness.iterate()
    harness.watch(prev_kv=True, start_revision=3)
    harness.iterate()
    (event,) = harness.outlet.responses[-1].events
    assert (event.kv.value, event.HasField("prev_kv")) == (b"2", False)


def test_noput_and_nodelete_filters_omit_events(harness):
    harness.watch(filters=["NOPUT"])
    harness.watch(filters=["NODELETE"])
    harness.take_responses()
    harness.put(b"a")
    assert harness.take_responses() == [(1, "+a2")]
    harness.delete(b"a")
    assert harness.take_responses() == [(0, "-a3")]


@pytest.fixture
def _short_responses(monkeypatch):
    """Limit a response with several revisions to 100 bytes."""
    monkeypatch.setattr(event_cache, "SHORT_BYTES", 50)
    monkeypatch.setattr(watch_responses, "RESPONSE_BYTES", 100)


@pytest.mark.usefixtures("_short_responses")
@pytest.mark.source_only("patches compiled code")
def test_large_response_is_fragmented_if_the_client_requests_it(harness):
    harness.watch(b"a", b"\0", fragment=True)
    harness.take_responses()
    harness.put(b"a", b"b", b"c", b"d", value=b"x" * 30)
    assert harness.take_responses() == [(0, "+a2 +b2 ..."), (0, "+c2 +d2")]
    harness.put(b"a", value=b"x" * 200)
    assert harness.take_responses() == [(0, "+a3")]


@pytest.mark.usefixtures("_short_responses")
@pytest.mark.source_only("patches compiled code")
def test_long_event_history_is_split_into_responses_at_revision_boundaries(harness):
    """Each header shows the watcher's position, and a large revision stays whole."""
    for keys in (b"ab", b"cd", b"efghijkl", b"m", b"n"):
        harness.put(*[bytes((key,)) for key in keys], value=b"x" * 15)
    harness.put(b"0")
    harness.iterate()
    harness.watch(b"a", b"z", start_revision=2)
    harness.iterate()
    revisions = [item.header.revision for item in harness.outlet.responses]
    assert revisions == [7, 2, 3, 4, 7]
    assert [events for _, events in harness.take_responses()] == [
        "created",
        "+a2 +b2",
        "+c3 +d3",
        "+e4 +f4 +g4 +h4 +i4 +j4 +k4 +l4",
        "+m5 +n6",
    ]


@pytest.mark.usefixtures("_short_responses")
@pytest.mark.source_only("patches compiled code")
def test_watch_response_is_fragmented_only_if_a_single_revision_is_too_large(harness):
    for keys in (b"ab", b"cdefg", b"h"):
        harness.put(*[bytes((key,)) for key in keys], value=b"x" * 15)
    harness.watch(b"a", b"z", start_revision=2, fragment=True)
    assert [events for _, events in harness.take_responses()] == [
        "created",
        "+a2 +b2",
        "+c3 +d3 +e3 ...",
        "+f3 +g3 +h4",
    ]


def test_responses_with_past_events_stay_below_4_mib(harness):
    """The limit must hold even with ``prev_kv``."""
    for _ in range(8):
        harness.put(b"a", value=b"x" * 700_000)
    sizes = []
    harness.outlet.send = lambda response: sizes.append(encoded_size(response))
    harness.watch(start_revision=2, prev_kv=True)
    harness.iterate()
    assert sum(sizes) > 15 * 700_000
    assert max(sizes) < 4 << 20


def test_large_prev_kv_values_are_sent_in_chunks(harness):
    """Deleting large values must not copy them for each watcher."""
    value = b"x" * 300_000
    harness.put(b"a", value=value)
    harness.put(b"b", value=value)
    messages = []
    harness.outlet.send = messages.append
    for _ in range(2):
        harness.watch(b"a", b"\0", prev_kv=True)
    harness.delete(b"a", b"\0")
    harness.iterate()
    responses = messages[-2:]
    assert all(isinstance(item, ChunkedMessage) for item in responses)
    for response in responses:
        chunks = list(response.chunks)
        assert sum(map(len, chunks)) == response.size
        assert max(map(len, chunks)) < 301_000
        whole = pb.WatchResponse.FromString(b"".join(chunks))
        assert [event.prev_kv.value for event in whole.events] == [value, value]
        assert list(response.chunks) == chunks  # The gateway reads them twice.


def test_large_key_values_are_shared_between_watchers_instead_of_copied(harness):
    """Each of 20 watchers receives eight deletions with ``prev_kv``."""
    keys = [b"a%d" % number for number in range(8)]
    for key in keys:
        harness.put(key, value=b"x" * 300_000)
    for _ in range(20):
        harness.watch(b"a", b"b", prev_kv=True)
    sent = []
    harness.outlet.send = sent.append
    harness.delete(b"a", b"b")
    tracemalloc.start()
    try:
        harness.iterate()
        waiting, _ = tracemalloc.get_traced_memory()
        being_sent = [list(item.chunks) for item in sent]
        started, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert len(being_sent) == 20
    assert waiting < 300_000
    assert started < 2 * 300_000


def test_single_large_event_is_never_fragmented(harness):
    harness.watch(fragment=True)
    harness.put(b"a", value=b"x" * 10_000)
    assert harness.take_responses() == [(0, "created"), (0, "+a2")]


@pytest.mark.usefixtures("_long_revisions")
@pytest.mark.source_only("patches compiled code")
def test_later_watch_responses_do_not_overtake_a_large_one_being_encoded(harness):
    harness.watch(b"a", b"\0")
    harness.take_responses()
    harness.put(b"a", b"b", b"c")
    while harness.v3.publish():
        pass
    harness.put(b"a")
    while harness.v3.publish():
        pass
    harness.request_progress()
    assert harness.outlet.responses == []
    received = harness.take_responses()
    harness.clock.advance(PROGRESS_SECONDS)
    assert received + harness.take_responses() == [
        (0, "+a2 +b2 +c2"),
        (0, "+a3"),
        (-1, "progress 3"),
    ]


@pytest.mark.usefixtures("_long_revisions")
@pytest.mark.source_only("patches compiled code")
def test_large_revision_is_filtered_incrementally(harness, monkeypatch):
    checks = []
    monkeypatch.setattr(
        watcher_module,
        "is_deletion",
        lambda item: checks.append(item) or is_deletion(item),
    )
    harness.watch(b"a", b"\0", filters=["NOPUT"])
    harness.watch(b"a", b"\0", filters=["NODELETE"])
    harness.take_responses()
    harness.put(b"a", b"b", b"c")
    while harness.v3.publish():
        pass
    assert not checks
    assert harness.take_responses() == [(1, "+a2 +b2 +c2")]
    assert len(checks) == 6


@pytest.mark.usefixtures("_long_revisions")
@pytest.mark.source_only("patches compiled code")
def test_watcher_canceled_while_its_events_are_being_encoded_gets_no_events(harness):
    harness.watch(b"a", b"\0")
    harness.take_responses()
    harness.put(b"a", b"b", b"c")
    while harness.v3.publish():
        pass
    harness.cancel(0)
    assert harness.take_responses() == [(0, "canceled ")]


@pytest.mark.usefixtures("_long_revisions")
@pytest.mark.source_only("patches compiled code")
def test_client_that_stops_reading_while_events_are_encoded_still_gets_them_all(
    harness,
):
    harness.watch(b"a", b"\0")
    harness.take_responses()
    harness.put(b"a", b"b", b"c")
    while harness.v3.publish():
        pass
    harness.put(b"a")
    while harness.v3.publish():
        pass
    harness.call.resume()  # during the encoding
    harness.outlet.is_blocked = True
    assert harness.take_responses() == [(0, "+a2 +b2 +c2")]
    harness.outlet.is_blocked = False
    harness.call.resume()
    assert harness.take_responses() == [(0, "+a3")]


def test_watch_requests_are_not_read_while_the_client_reads_no_responses(harness):
    """Otherwise every response would be buffered without limit."""
    harness.outlet.is_blocked = True
    next_ = harness.request_progress()
    assert not next_.called
    harness.outlet.is_blocked = False
    harness.call.resume()
    assert next_.called
    assert harness.request_progress() is None


def test_watcher_count_is_limited():
    harness = WatchHarness()
    for _ in range(600):
        harness.watch()
    harness.watch()
    too_many = (-1, "canceled etcdserver: too many watchers")
    assert harness.take_responses()[-2:] == [(599, "created"), too_many]
    harness.cancel(5)
    harness.watch()
    assert harness.take_responses() == [(5, "canceled "), (600, "created")]


def test_watch_stream_whose_keys_exceed_the_memory_budget_is_ended():
    harness = WatchHarness(client_memory_bytes=1 << 20)
    outlet, other = harness.open()
    other.on_request(pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"a")))
    for _ in range(10):
        harness.watch(b"x" * 50_000)
    harness.iterate()
    assert not harness.outlet.ends
    harness.watch(b"x" * 50_000)
    harness.iterate()
    assert (harness.outlet.ends, outlet.ends) == ([SHED_STREAM_ERROR], [])
    assert harness.service.watcher_count == 1
    assert harness.service.ledger.used_bytes == watcher_module.WATCHER_BYTES + 3


def test_one_client_address_can_use_only_half_of_the_remaining_watcher_capacity(
    harness,
):
    for address, count in (("a", 300), ("b", 150), ("a", 0)):
        outlet = Outlet(pb.WatchResponse)
        call = harness.service.watch(Caller(ClientIdentity(address)), outlet)
        create = pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"a"))
        for _ in range(400):
            call.on_request(create)
        created = sum(not item.canceled for item in outlet.responses)
        assert created == count
        if not count:
            break
    harness.watch()  # from another address
    assert harness.take_responses() == [(0, "created")]


def test_closing_a_watch_call_releases_its_watchers(harness):
    harness.watch(progress_notify=True)
    harness.watch()
    harness.put(b"b")
    harness.request_progress()
    harness.call.stop()
    assert harness.service.watcher_count == 0
    harness.put(b"a")
    harness.clock.advance(1000)
    assert harness.take_responses() == [(0, "created"), (1, "created")]
    assert not harness.clock.getDelayedCalls()


def test_internal_error_ends_only_the_affected_watch_call(harness, logged_failures):
    other, call = harness.open()
    harness.watch()
    call.on_request(pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"a")))
    harness.take_responses()
    harness.take_responses(other)
    harness.outlet.send = lambda _: 1 / 0
    harness.put(b"a")
    assert harness.take_responses(other) == [(0, "+a2")]
    assert harness.outlet.ends[0].status == rpc_errors.Status.INTERNAL
    assert harness.service.watcher_count == 1
    logged_failures.clear()


def test_repeated_internal_error_does_not_crash_the_member(harness, logged_failures):
    harness.watch()
    harness.take_responses()
    harness.outlet.send = lambda _: 1 / 0
    harness.outlet.ends = None
    harness.put(b"a")
    harness.iterate()
    assert harness.service.watcher_count == 0
    assert len(logged_failures) == 2
    logged_failures.clear()


@pytest.mark.usefixtures("_long_revisions")
@pytest.mark.source_only("patches compiled code")
def test_failed_encoding_of_a_large_revision_ends_the_call_and_its_backpressure(
    harness, logged_failures, monkeypatch
):
    monkeypatch.setattr(watcher_module, "split_into_responses", lambda *_: 1 // 0)
    harness.watch(b"a", b"z")
    harness.put(b"a", b"b")
    harness.iterate()
    assert [item.status for item in harness.outlet.ends] == [rpc_errors.Status.INTERNAL]
    assert logged_failures.pop().check(ZeroDivisionError)
    assert harness.service.backpressure.expected_bytes == 0


@pytest.mark.source_only("patches compiled code")
def test_internal_error_while_sending_past_events_ends_the_affected_watch_streams(
    harness, logged_failures, monkeypatch
):
    """
    Their clients can resume from their last revision, so no event is silently lost.
    """
    other, call = harness.open()
    harness.put(b"a")
    harness.iterate()
    harness.watch()
    with monkeypatch.context() as broken:
        broken.setattr(WatcherGroup, "_collect_changes", lambda *_: 1 // 0)
        harness.watch(start_revision=2)
        harness.watch(start_revision=2)
        harness.iterate()
    assert [item.status for item in harness.outlet.ends] == [rpc_errors.Status.INTERNAL]
    assert harness.service.watcher_count == 0
    (failure,) = logged_failures
    assert failure.check(WatchersFailed)
    logged_failures.clear()
    create = pb.WatchCreateRequest(key=b"a", start_revision=2)
    call.on_request(pb.WatchRequest(create_request=create))
    assert harness.take_responses(other) == [(0, "created"), (0, "+a2")]


def test_stopping_the_watch_service_cancels_its_timers(harness):
    harness.watch(progress_notify=True, start_revision=9)
    harness.take_responses()
    harness.request_progress()
    harness.service.stop()
    harness.service.stop()
    assert not harness.clock.getDelayedCalls()


@pytest.mark.slow
def test_large_revision_is_not_copied_for_each_watcher(harness):
    """Each of 20 slow watchers receives 3,000 deletions."""
    for number in range(3000):
        harness.put(b"%0100d" % number)
    harness.iterate()
    outlet = harness.outlet
    for _ in range(20):
        harness.watch(b"0", b"1", prev_kv=True)
    sent = []
    outlet.send = sent.append
    harness.delete(b"0", b"1")
    tracemalloc.start()
    try:
        harness.iterate()
        kept, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    size = sum(response.size for response in sent)
    assert len(sent) == 20
    assert size > 20 * 3000 * 200
    assert kept < size / 5
    assert len(join_chunks(sent[0])) == sent[0].size
    assert len(pb.WatchResponse.FromString(join_chunks(sent[1])).events) == 3000


@pytest.fixture
def checks(monkeypatch):
    """Lower the batch size to two watchers, and record each check of a watcher."""
    monkeypatch.setattr(watch_progress, "WATCHER_BATCH_MAX", 2)
    monkeypatch.setattr(watcher_module, "WATCHER_BATCH_MAX", 2)
    monkeypatch.setattr(watches, "FEW_WATCHERS", 2)
    counted = []
    is_up_to_date = watcher_module.OpenWatcher.is_up_to_date.fget

    def look(watcher):
        counted.append(watcher.watch_id)
        return is_up_to_date(watcher)

    monkeypatch.setattr(watcher_module.OpenWatcher, "is_up_to_date", property(look))
    return counted


@pytest.mark.source_only("patches compiled code")
def test_progress_requests_for_many_watchers_share_one_response(harness, checks):
    for _ in range(10):
        harness.watch()
    harness.clock.advance(PROGRESS_SECONDS)
    harness.take_responses()
    for _ in range(100):
        harness.request_progress()
    assert not checks
    for _ in range(5):
        harness.clock.advance(PROGRESS_SECONDS)
    assert harness.take_responses() == [(-1, "progress 1")]
    assert len(checks) == 11


@pytest.mark.source_only("patches compiled code")
def test_progress_response_waits_for_a_watcher_that_falls_behind_in_the_meantime(
    harness, checks
):
    for _ in range(6):
        harness.watch()
    harness.clock.advance(PROGRESS_SECONDS)
    harness.take_responses()
    harness.request_progress()
    harness.clock.advance(PROGRESS_SECONDS)
    assert checks == [5, 4]
    harness.outlet.is_blocked = True
    harness.put(b"a")
    harness.iterate()
    harness.outlet.is_blocked = False
    for _ in range(9):
        harness.clock.advance(PROGRESS_SECONDS)
    assert harness.take_responses() == []
    harness.call.resume()
    for _ in range(9):
        harness.clock.advance(PROGRESS_SECONDS)
    *events, progress = harness.take_responses()
    assert sorted(events) == [(item, "+a2") for item in range(6)]
    assert progress == (-1, "progress 2")


@pytest.mark.source_only("patches compiled code")
def test_pending_progress_request_rechecks_only_the_watcher_that_is_behind(
    harness, checks
):
    for revision in (0, 0, 0, 0, 9):
        harness.watch(start_revision=revision)
    harness.clock.advance(PROGRESS_SECONDS)
    harness.request_progress()
    for _ in range(10):
        harness.clock.advance(PROGRESS_SECONDS)
    assert checks == [4] * 10


@pytest.mark.source_only("patches compiled code")
def test_many_watchers_are_canceled_in_batches(harness, checks):
    for _ in range(5):
        harness.watch()
    harness.call.stop()
    assert harness.service.watcher_count == 3
    harness.iterate()
    assert harness.service.watcher_count == 0


@pytest.mark.source_only("patches compiled code")
def test_progress_notifications_are_sent_in_batches(harness, checks, monkeypatch):
    for _ in range(5):
        harness.watch(progress_notify=True)
    harness.take_responses()
    harness.clock.advance(590)
    notified = []
    call_later = harness.clock.callLater

    def count(*call):
        notified.append(len(harness.outlet.responses))
        return call_later(*call)

    monkeypatch.setattr(harness.clock, "callLater", count)
    harness.clock.advance(60)
    assert notified == [2, 4, 5]


# -- Compactions that no client requested ----------------------------------------------


def compact_automatically(harness, feature_level=NEWEST):
    """Write two other revisions, and compact up to the second as a member does."""
    harness.v3.set_feature_level(feature_level)
    harness.put(b"other")
    harness.put(b"other")
    compaction = pb.CompactionRequest(revision=harness.v3.revision)
    harness.apply(compaction=compaction, requester=pb.Requester(is_member=True))
    harness.iterate()


def install_snapshot(harness, source):
    section = source.v3.snapshot()
    steps = harness.v3.prepare_restore(version=section.version, chunks=section.chunks)
    run_to_completion(steps)()


@pytest.mark.parametrize("history", [*map("".join, product("pdo", repeat=3))])
def test_watch_before_an_automatic_compaction_gets_every_event_or_is_canceled(history):
    """The history puts the key, deletes it, or writes another one."""
    source, events = WatchHarness(), {}
    for step in "p" + history:
        before = source.v3.revision
        (source.delete if step == "d" else source.put)(b"o" if step == "o" else b"a")
        if step != "o" and source.v3.revision > before:
            events[before + 1] = f"{'-' if step == 'd' else '+'}a{before + 1}"
    compact_automatically(source)
    compact_automatically(source)
    compacted, last = source.v3.revision, max(events)
    for start in range(2, compacted):
        restarted = WatchHarness()
        install_snapshot(restarted, source)
        restarted.watch(start_revision=start)
        restarted.put(b"a")
        expected = [f"canceled {compacted}"]
        if start > last or (start == last and events[last].startswith("+")):
            expected = [events[last]] * (start == last) + [f"+a{compacted + 1}"]
        assert [text for _, text in restarted.take_responses()][1:] == expected


@pytest.mark.parametrize("cause", ["client", "later client", "restore", "old member"])
@pytest.mark.parametrize("end", [b"", b"b"], ids=["key", "prefix"])
def test_idle_watch_is_canceled_by_any_other_compaction(harness, cause, end):
    harness.put(b"a")
    level = RESUMABLE_WATCHES - 1 if cause == "old member" else NEWEST
    compact_automatically(harness, level)
    harness.put(b"other")
    if cause == "restore":
        run_to_completion(harness.v3.bump_revision(100))
    elif cause != "old member":
        harness.compact(5)
    if cause != "later client":
        compact_automatically(harness)
    harness.watch(b"a", end, start_revision=3)
    canceled = f"canceled {harness.v3.revision}"
    assert harness.take_responses() == [(0, "created"), (0, canceled)]


def test_only_watchers_of_unchanged_keys_survive_a_compacted_snapshot(harness):
    leader = WatchHarness()
    harness.watch(b"a")
    harness.watch(b"b")
    harness.watch(b"a", b"c")
    harness.watch(b"a", b"b")
    for member in (leader, harness) * 2:
        member.put(b"a", b"a1", b"a2", b"b")
    harness.take_responses()
    leader.delete(b"b")
    compact_automatically(leader)
    install_snapshot(harness, leader)
    harness.put(b"a")
    expected = [(0, "+a7"), (1, "canceled 6"), (2, "canceled 6"), (3, "+a7")]
    assert sorted(harness.take_responses()) == expected


@pytest.fixture
def proving(harness):
    """A watcher of a large prefix, whose proof has not run yet."""
    harness.put(*(b"a%d" % number for number in range(3 * STEP_KEYS)))
    compact_automatically(harness)
    harness.watch(b"a", b"b", start_revision=3)
    return harness


def test_idle_watch_of_a_large_prefix_gets_its_events_before_any_progress(proving):
    proving.put(b"a")
    proving.v3.publish()
    proving.request_progress()
    assert proving.take_responses() == [(0, "created"), (0, "+a5")]
    proving.clock.advance(1)
    assert proving.take_responses() == [(-1, "progress 5")]


def test_watch_that_is_canceled_during_its_proof_gets_nothing_more(proving):
    proving.cancel(0)
    proving.put(b"a")
    assert proving.take_responses() == [(0, "created"), (0, "canceled ")]


@pytest.mark.source_only("patches compiled code")
def test_proofs_of_a_crowd_are_charged_to_it_and_delay_nobody(proving, monkeypatch):
    scheduler, step, flows = proving.service.scheduler, IdleProof.step, []
    proving.iterate()

    def record_flow(proof):
        flows.append(scheduler.current)
        return step(proof)

    monkeypatch.setattr(IdleProof, "step", record_flow)
    crowd, other = (Flow(Principal(scheduler.root, name)) for name in "ab")
    for flow, count in ((crowd, 20), (other, 1)):
        scheduler.switch_flow(flow)
        _, proving.call = proving.open()
        for _ in range(count):
            proving.watch(b"a", b"b", start_revision=3)
        scheduler.switch_flow(None)
    assert not flows
    proving.iterate()
    assert (flows.count(crowd), flows.count(other)) == (80, 4)
    assert other not in flows[10:]


@pytest.mark.source_only("patches compiled code")
def test_request_waits_for_only_one_proof_of_its_connection(proving, monkeypatch):
    step, order = IdleProof.step, []
    monkeypatch.setattr(IdleProof, "step", lambda it: order.append("step") or step(it))
    for _ in range(20):
        proving.watch(b"a", b"b", start_revision=3)
    scheduler = proving.service.scheduler
    scheduler.queue_task(lambda: order.append("request"), proving.call._watchers.flow)
    proving.iterate()
    assert order.index("request") == 1


@pytest.mark.parametrize("canceled", [0, 1])
def test_queued_proofs_run_after_another_watcher_is_canceled(proving, canceled):
    for _ in range(2):
        proving.watch(b"a", b"b", start_revision=3)
    proving.cancel(canceled)
    proving.put(b"a")
    resumed = [number for number, text in proving.take_responses() if text == "+a5"]
    assert sorted(resumed) == [1 - canceled, 2]


def test_compacted_event_waits_for_a_client_that_is_not_reading(harness):
    harness.put(b"a")
    compact_automatically(harness)
    harness.outlet.is_blocked = True
    harness.watch(start_revision=2)
    assert harness.take_responses() == [(0, "created")]
    harness.outlet.is_blocked = False
    harness.call.resume()
    assert harness.take_responses() == [(0, "+a2")]


def test_automatic_compaction_sends_progress_to_the_watchers_that_want_it(harness):
    harness.watch(b"a", b"b", progress_notify=True)
    harness.watch(b"a", b"b")
    harness.put(b"other")
    harness.compact(2)
    assert harness.take_responses() == [(0, "created"), (1, "created")]
    compact_automatically(harness)
    assert harness.take_responses() == [(0, "progress 4")]
