"""Watchers wait for their connection's backlog, but only while memory is short."""

from functools import partial

import pytest
from twisted.internet.task import Clock

from kvd.net.admission.backpressure import BACKLOG_MAX
from kvd.net.http2.frame_sender import FrameSender
from kvd.net.http2.stream import Http2Stream, RequestHeaders, StreamReceiver
from tests.support.admission import admission_control


class Connection:
    """An HTTP/2 connection of a member whose memory is short."""

    def __init__(self):
        self.clock = Clock()
        self.admission = admission = admission_control(self.clock)
        self.backpressure = admission.backpressure
        self.backpressure.expected_bytes = admission.ledger.budget_bytes
        self.flow = admission.track_connection("10.0.0.1")
        self.flow.watchers = 1
        self.sender = FrameSender(admission, self.flow, lambda: None)

    def queue_responses(self, *, window=100, is_streaming=True):
        headers = RequestHeaders(
            method=b"", path=b"", authority=b"", fields=[], length=-1
        )
        headers.receiver, sender = StreamReceiver(), self.sender
        for stream_id in range(1, 2 * BACKLOG_MAX, 2):
            stream = Http2Stream(sender, stream_id, headers, window, 0)
            sender.streams[stream_id] = stream
            if is_streaming:
                sender.streaming_ids.add(stream_id)
            sender.send(stream, b"data", more=True)

    @property
    def must_wait(self):
        return self.backpressure.applies_to(self.flow)

    def run(self):
        self.clock.pump([0.001] * 10)


def test_backlog_delays_only_its_own_connection_and_only_while_memory_is_short():
    connection = Connection()
    connection.queue_responses()
    assert connection.must_wait
    other = connection.admission.track_connection("10.0.0.1")
    assert not connection.backpressure.applies_to(other)
    connection.backpressure.expected_bytes = 0
    assert not connection.must_wait


@pytest.mark.parametrize("kind", [{"window": 0}, {"is_streaming": False}])
def test_paused_streams_and_unary_calls_do_not_hold_up_watchers(kind):
    connection = Connection()
    connection.queue_responses(**kind)
    assert not connection.must_wait


def test_watchers_resume_in_order_once_the_backlog_is_sent():
    connection, resumed = Connection(), []
    connection.queue_responses()
    for number in range(20):
        connection.backpressure.wait(connection.flow, partial(resumed.append, number))
    connection.run()
    assert not resumed
    assert not connection.flow.tasks, "waiting for the client takes no CPU time"
    connection.sender.send_queued_data()
    connection.sender.take_output()
    connection.run()
    assert resumed == list(range(20))


def test_watcher_that_waits_for_queued_tasks_resumes_without_a_write():
    connection, resumed = Connection(), []
    for _ in range(BACKLOG_MAX):
        steps = (None for _ in range(5))
        connection.admission.scheduler.queue_generator(steps, connection.flow)
    assert connection.must_wait
    connection.backpressure.wait(connection.flow, partial(resumed.append, 1))
    connection.run()
    assert resumed == [1]
