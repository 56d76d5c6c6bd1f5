"""Tests for the web UI's ``stream`` endpoint, which sends live updates."""

from __future__ import annotations

import json

import pytest

from kvd.frontend.ui.live_changes import BYTES_PER_SECOND
from kvd.frontend.ui.streams import LiveUpdateStreams
from kvd.store.v2.accounts import PutRole, PutUser
from kvd.store.v2.auth_codec import SetAuthEnabled
from kvd.store.v2.commands import Command, Op, encode_command
from kvd.store.v2.permissions import Permissions
from tests.client_port import NOW_NS
from tests.frontend.ui.page import UiPort
from tests.frontend.v2.accounts import HASH, apply_auth_change, basic_auth_header
from tests.reactor_timing import ITERATION_MAX_MS, iteration_ms

NOW_MS = NOW_NS // 10**6


class FakeOverview:
    def __init__(self):
        self.notices = []

    def status_summary(self):
        return {"members": 3}

    def events_after(self, after):
        return [notice for notice in self.notices if notice["time"] > after]


class Tab:
    """A fake browser tab that reads a live update stream."""

    def __init__(self, page, query, user=""):
        self.page = page
        self.client = page.connect()
        head = f"{basic_auth_header(user)}\r\n" if user else ""
        self.client.send(
            f"GET /ui/api/stream?{query} HTTP/1.1\r\nHost: kvd\r\n{head}\r\n"
        )
        page.settle()
        self.bytes = 0
        self.began = False

    def read(self):
        """Return the (type, value, ID) of each event received since the last call."""
        output = self.client.output
        self.bytes += len(output)
        if not self.began and output:
            self.began = True
            head, _, output = output.partition(b"\r\n\r\n")
            assert head.startswith(b"HTTP/1.1 200"), head
        body = b""
        while output:
            size, _, output = output.partition(b"\r\n")
            body += output[: int(size, 16)]
            output = output[int(size, 16) + 2 :]
        found = []
        for message in body.decode().split("\n\n")[:-1]:
            fields = dict(line.split(": ", 1) for line in message.split("\n"))
            found.append(
                (fields["event"], json.loads(fields["data"]), fields.get("id"))
            )
        return found

    def changes(self):
        return [value for kind, value, _ in self.read() if kind == "changes"]


@pytest.fixture
def live(page):
    """A web UI whose change history is running, with a fake cluster status."""
    page.overview = FakeOverview()
    page.streams = LiveUpdateStreams(
        page.site.member, page.site.scheduler, page.changes, page.overview
    )
    page.ui.api._streams = page.streams
    page.changes.start()
    return page


def lines(value):
    return [
        (line["path"], line["count"]) if "folded" in line else line["path"]
        for line in value["changes"]
    ]


def test_stream_sends_metrics_immediately_and_every_second(live):
    tab = Tab(live, "")
    assert tab.read() == [("figures", {"members": 3, "rate": 0}, None)]
    live.put_now("/a", "x")
    live.put_v3("a", "x")
    live.clock.advance(1)
    assert tab.read() == [("figures", {"members": 3, "rate": 2}, None)]


def test_stream_metrics_include_the_cluster_status(page):
    ((kind, value, _),) = Tab(page, "").read()
    assert kind == "figures"
    assert {"time", "index", "revision", "members", "verdict", "rate"} <= set(value)


def test_stream_sends_each_cluster_event_once(live):
    live.overview.notices = [{"time": NOW_MS - 1, "text": "long ago"}]
    tab = Tab(live, "")
    tab.read()
    live.overview.notices.append({"time": NOW_MS + 5, "text": "b leads"})
    live.clock.advance(1)
    live.clock.advance(1)
    assert [item for item in tab.read() if item[0] == "notice"] == [
        ("notice", {"time": NOW_MS + 5, "text": "b leads"}, None)
    ]


def test_stream_delivers_changes_below_its_path_within_100_ms(live):
    tab, other, v3 = Tab(live, "below=/a"), Tab(live, "below=/b"), None
    v3 = Tab(live, "below=a/&root=v3")
    for item in (tab, other, v3):
        item.read()
    live.put_now("/a/1", "x")
    live.put_now("/a/1", "y")
    live.put_v3("a/1", "z")
    live.clock.advance(0.1)
    ((kind, value, place),) = tab.read()
    assert (kind, place) == ("changes", "2")
    assert (value["index"], value["count"], value["missed"]) == (2, 2, 0)
    assert [(item["index"], item["new"]) for item in value["changes"]] == [
        (2, "y"),
        (1, "x"),
    ]
    assert other.read() == []
    assert [item["new"] for item in v3.changes()[0]["changes"]] == ["z"]


def test_rapid_key_changes_are_summarized_in_few_stream_messages(live):
    tab = Tab(live, "below=/")
    tab.read()
    tab.bytes = count = 0
    messages = []
    for tick in range(50):
        for number in range(100):
            live.put_now(f"/queue/{number}", "x" * 5000)
        if not tick % 10:
            live.put_now("/config/a", str(tick))
        live.clock.advance(0.1)
        messages += tab.changes()
    count = sum(message["count"] for message in messages)
    assert (len(messages), count) == (50, 5005)
    assert tab.bytes < BYTES_PER_SECOND
    # A summary replaces the earlier one that has the same first index.
    last = {
        (line["path"], line.get("from", line.get("index"))): line
        for message in messages
        for line in message["changes"]
    }
    summaries = [line for line in last.values() if "folded" in line]
    assert {line["path"] for line in summaries} == {"/queue"}
    assert sum(line["count"] for line in summaries) == 5000
    assert len(last) - len(summaries) == 5


def test_stream_summarizes_changes_in_many_directories_as_one_cumulative_line(live):
    tab = Tab(live, "below=/")
    tab.read()
    for tick in range(3):
        for number in range(50):
            live.put_now(f"/{number}/{tick}", "x")
        live.clock.advance(0.1)
    summaries = [message["changes"][0] for message in tab.changes()]
    assert {(summary["path"], summary["from"]) for summary in summaries} == {("/", 1)}
    assert sum(summary["count"] for summary in summaries[-1:]) >= 140


def test_long_names_and_values_stay_within_the_bandwidth_limit(live):
    tab = Tab(live, "below=/")
    tab.read()
    tab.bytes = 0
    for tick in range(100):
        for number in range(20):
            live.put_now(f"/{'n' * 2000}{number}/{tick}{number}", "\u00e9" * 3000)
        live.clock.advance(0.1)
    assert sum(message["count"] for message in tab.changes()) == 2000
    assert tab.bytes < 12 * BYTES_PER_SECOND


def open_page(page, address=""):
    client = page.connect(address)
    client.send("GET /ui/api/stream?below=/ HTTP/1.1\r\nHost: kvd\r\n\r\n")
    page.settle()
    return client, client.output.split()[1]


def test_streams_beyond_the_limit_are_rejected_with_429():
    page = UiPort(ui_streams_max=2)
    client, _ = open_page(page)
    assert open_page(page)[1] == b"200"
    assert open_page(page)[1] == b"429"
    client.lose()
    assert open_page(page)[1] == b"200"


def test_one_client_address_cannot_use_up_the_limit_on_open_streams():
    page = UiPort(ui_streams_max=3)
    greedy = [open_page(page, "10.0.0.1")[0] for _ in range(3)]
    assert open_page(page, "10.0.0.1")[1] == b"429"
    assert open_page(page, "10.0.0.2")[1] == b"200"
    assert [client.end for client in greedy] == ["aborted", "open", "open"]
    assert open_page(page, "10.0.0.2")[1] == b"429"
    assert open_page(page, "10.0.0.3")[1] == b"200"
    assert open_page(page, "10.0.0.4")[1] == b"429"


def test_streams_watching_unchanged_paths_do_not_slow_down_change_delivery():
    page = UiPort(ui_streams_max=1000)
    for number in range(1000):
        Tab(page, f"below=/elsewhere/{number}")
    for number in range(3000):
        page.put_now(f"/queue/{number}", "x")
    feed = page.changes.feed[:]

    def tick():
        page.changes.feed[:] = feed
        page.changes.flush()

    assert iteration_ms(tick) < ITERATION_MAX_MS


def test_streams_that_watch_the_same_path_share_one_rendered_message(live):
    tabs = [Tab(live, "below=/a") for _ in range(5)]
    ((_, pages),) = live.streams._groups.values()
    assert len(pages) == 5
    live.put_now("/a/1", "x")
    live.clock.advance(0.1)
    output = {tab.client.output[-200:] for tab in tabs}
    assert len(output) == 1


def test_slow_reader_receives_the_number_of_missed_changes(live):
    tab = Tab(live, "below=/")
    tab.read()
    tab.client.wire.capacity = 10
    for _ in range(5):
        live.put_now("/a", "x")
        live.clock.advance(0.1)
    first = tab.changes()
    assert [value["count"] for value in first] == [1]
    tab.client.wire.client_reads()
    (value,) = tab.changes()
    assert value == {"index": 5, "changes": [], "count": 0, "missed": 4}


def test_key_stream_reports_updates_to_the_key_and_deletion_of_its_parent(live):
    tab = Tab(live, "key=/a/b")
    tab.read()
    live.put_now("/a/b", "1")
    live.put_now("/a/c", "1")
    live.clock.advance(0.1)
    assert [(kind, value["new"]) for kind, value, _ in tab.read()] == [("key", "1")]
    live.v2.apply(
        index=1,
        time_ns=NOW_NS,
        body=encode_command(Command(Op.DELETE, "/a", recursive=True)),
    )
    live.clock.advance(0.1)
    ((_, value, _),) = tab.read()
    assert (value["path"], value["kind"]) == ("/a", "deleted")


def test_key_stream_reports_ttl_refreshes(live):
    tab, v3, other = (
        Tab(live, "key=/a"),
        Tab(live, "key=a&root=v3"),
        Tab(live, "key=/a"),
    )
    live.put_now("/a", "1")
    live.put_v3("a", "2")
    live.clock.advance(0.1)
    assert [value["new"] for kind, value, _ in v3.read() if kind == "key"] == ["2"]
    tab.read()
    other.client.lose()
    refresh = Command(Op.UPDATE, "/a", refresh=True, expiration_ns=NOW_NS + 9 * 10**9)
    live.v2.apply(index=1, time_ns=NOW_NS, body=encode_command(refresh))
    live.clock.advance(0.1)
    ((_, value, _),) = tab.read()
    assert (value["refresh"], value["ttl"]) == (True, 9)


def test_disconnect_while_past_changes_are_being_sent_leaves_no_subscription(live):
    for number in range(5000):
        live.put_now(f"/a/{number}", "x")
    client = live.connect()
    client.send("GET /ui/api/stream?below=/a&after=1 HTTP/1.1\r\nHost: kvd\r\n\r\n")
    client.lose()
    live.settle()
    assert not live.streams._groups


def test_reconnecting_stream_resumes_after_its_last_index(live):
    for number in range(30):
        live.put_now(f"/a/{number}", "x")
        live.clock.advance(0.5)
    tab = Tab(live, "below=/a&after=20")
    (value,) = tab.changes()
    assert [item["index"] for item in value["changes"]] == list(range(30, 20, -1))
    assert (value["count"], value["missed"]) == (10, 0)
    live.put_now("/a/b", "x")
    live.clock.advance(0.1)
    assert [lines(value) for value in tab.changes()] == [["/a/b"]]
    assert Tab(live, "below=/a&after=31").changes() == []


def test_resumed_stream_replays_limited_changes_and_reports_how_many_it_skipped(live):
    for number in range(300):
        live.put_now(f"/a/{number}", "x")
        live.clock.advance(1)
    (value,) = Tab(live, "below=/a&after=1").changes()
    assert len(value["changes"]) == 200
    assert value["missed"] == 99


def test_long_key_names_reduce_how_many_past_changes_a_resumed_stream_replays(live):
    for _ in range(50):
        live.put_now("/" + "\x01" * 60_000, "x")
        live.clock.advance(1)
    (value,) = Tab(live, "below=/&after=1").changes()
    assert [change["index"] for change in value["changes"]] == [
        50,
        49,
        48,
        47,
        46,
    ]
    assert value["missed"] == 44


def test_stream_enforces_read_permissions_and_closes_when_they_change(live):
    apply_auth_change(live, PutUser("root", HASH))
    apply_auth_change(live, PutRole("web", Permissions(("/web/*",), None)))
    apply_auth_change(live, PutUser("ann", HASH, roles=("web",)))
    apply_auth_change(live, SetAuthEnabled(True))
    ann = Tab(live, "below=/&key=/no/a", "ann")
    root = Tab(live, "below=/&key=/no/a", "root")
    for tab in (ann, root):
        tab.read()
    live.put_now("/web/a", "x")
    live.put_now("/no/a", "x")
    live.clock.advance(0.1)
    assert [lines(value) for value in ann.changes()] == [["/web/a"]]
    assert [kind for kind, _, _ in root.read()] == ["changes", "key"]
    # Revoking the permission closes the stream, so the tab must reconnect.
    apply_auth_change(live, PutRole("web", revoke=Permissions(("/web/*",), None)))
    live.put_now("/web/a", "y")
    live.clock.advance(0.1)
    assert ann.client.output == b"0\r\n\r\n"
    assert not live.streams._tabs


def test_closing_the_last_stream_stops_all_live_update_work(live):
    tab = Tab(live, "below=/&key=/a")
    tab.client.lose()
    assert not live.streams._groups
    assert not live.streams._keys
    assert live.changes._listener is None
    live.overview.status_summary = None
    live.clock.advance(1)
    assert len(live.clock.getDelayedCalls()) == 1


def test_unexpected_exception_closes_all_streams_and_is_logged(live, logged_failures):
    tab = Tab(live, "below=/")
    tab.read()
    live.overview.events_after = None
    live.clock.advance(1)
    assert logged_failures.pop().check(TypeError)
    assert tab.client.output == b"0\r\n\r\n"
