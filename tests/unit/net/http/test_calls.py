"""Tests for in-process requests, including cancellation during the response."""

from kvd.net.http.call_queue import CallQueue
from kvd.net.http.calls import Call, CallRequest, split_header_lines
from tests.unit.frontend.v2.accounts import basic_auth_header, enable_auth

LOCAL_READ = b"/v2/keys/?quorum=false"


class Client:
    """A response sink that records each write, and then runs the ``then`` callback."""

    def __init__(self, target, then=lambda _: None, fields=()):
        self.written = []
        self.then = then
        head = [(b"Host", b"x"), *fields]
        self.call = Call(CallRequest(method=b"GET", target=target, fields=head), self)

    def _note(self, *what):
        self.written.append(what)
        self.then(self)

    def write_response(self, response, cors):
        self._note("response", response.status)

    def write_headers(self, status, headers, cors):
        self._note("head", status)

    def write_chunk(self, chunk):
        self._note("piece", chunk.count(b"action"))

    def finish(self):
        self._note("end")

    def reject(self, why):
        self._note("refusal", why)

    def abort(self):
        self._note("abort")


def test_watch_can_be_canceled_from_within_the_write_of_its_own_response(port):
    for then in ([b"head"], [b"piece"]):
        word = then[0].decode()
        client = Client(
            b"/v2/keys/?wait=true&stream=true&recursive=true",
            lambda client, word=word: (
                client.written[-1][0] == word and client.call.cancel()
            ),
        )
        port.site.submit(client.call)
        port.request("PUT", "/v2/keys/a", "value=1")
        assert port.site.watches.watcher_count == 0
        assert client.written[-1][0] == word
        assert not port.site.calls


def test_streaming_response_that_starts_during_shutdown_ends_immediately(port):
    enable_auth(port)  # the password check is asynchronous
    name, _, value = basic_auth_header("root").encode().partition(b": ")
    client = Client(b"/v2/keys/a?wait=true&stream=true", fields=[(name, value)])
    port.site.submit(client.call)
    drained = port.site.drain(5)
    assert not drained.called
    port.settle()
    assert client.written == [("head", 200), ("end",)]
    assert drained.called


def test_response_callback_can_safely_cancel_another_queued_request(make_port):
    for entry_of in (lambda port: port.site, lambda _: CallQueue(waiting_max=5)):
        port = make_port(is_open=False)
        entry = entry_of(port)
        second = Client(b"/v2/keys/?quorum=true")
        first = Client(LOCAL_READ, lambda _, second=second: second.call.cancel())
        for client in (first, second):
            entry.submit(client.call)
        port.site.start_serving()
        if entry is not port.site:
            entry.connect(port.site)
        assert first.written == [("response", 200)]
        assert second.written == []
        assert not port.member.reads
        assert not port.site.calls


def test_only_requests_allowed_during_startup_are_served_before_the_server_is_ready(
    make_port,
):
    port = make_port(is_open=False)
    port.site.early = (b"GET /v2/keys/?quorum=true",)
    early, other = Client(b"/v2/keys/?quorum=true"), Client(LOCAL_READ)
    for client in (early, other):
        port.site.submit(client.call)
    assert len(port.member.reads) == 1
    port.site.start_serving()
    assert other.written == [("response", 200)]
    assert len(port.member.reads) == 1
    port.settle()
    assert early.written == [("response", 200)]


def test_nothing_is_written_for_a_canceled_call(port):
    client = Client(b"/v2/keys/?quorum=true")
    port.site.submit(client.call)
    client.call.cancel()
    client.call.cancel()
    client.call.reject("no")
    client.call.abort()
    client.call.send(b"piece")
    client.call.end(b"piece")
    assert not port.member.reads
    port.settle()
    assert client.written == []


def test_header_lines_are_split_into_names_and_values():
    head = b"A: b\r\nC: d: e\r\nEmpty: \r\n"
    assert split_header_lines(head) == [(b"A", b"b"), (b"C", b"d: e"), (b"Empty", b"")]
