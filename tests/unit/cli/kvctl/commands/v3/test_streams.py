"""
Tests for watch, lease keep-alive and guarded put when the gateway drops connections.
"""

import json
import os
from http.server import BaseHTTPRequestHandler, HTTPServer
from threading import Thread

import pytest

from kvd.cli.kvctl.errors import REASONS_MAX, CommandError, RetryNotices, TimedOut
from tests.unit.cli.kvctl.conftest import run_kvctl

HEADER = {"revision": "7"}


@pytest.fixture
def gateway():
    """
    A server that sends the next scripted lines for each request, then disconnects.
    """

    class ScriptedHandler(BaseHTTPRequestHandler):
        def do_POST(self):
            body = self.rfile.read(int(self.headers["Content-Length"]))
            server.sent.append(json.loads(body))
            self.send_response(200 if server.lines else 503)
            if server.hangs:
                self.send_header("Kvd-Heartbeat", self.headers["Kvd-Heartbeat"])
            self.end_headers()
            for item in server.lines.pop(0) if server.lines else ():
                result = {"result": {"header": HEADER, **item}}
                document = item if "error" in item else result
                if self.headers["Kvd-Heartbeat"]:
                    self.wfile.write(b"\n")
                self.wfile.write(json.dumps(document).encode() + b"\n")
            if server.hangs:
                server.hangs = False
                self.rfile.read()

        def log_message(self, *_):
            pass

    server = HTTPServer(("127.0.0.1", 0), ScriptedHandler)
    server.sent, server.lines, server.hangs = [], [], False
    thread = Thread(target=server.serve_forever)
    thread.start()
    yield server
    server.shutdown()
    thread.join()
    server.server_close()


def kvctl(server, *words, **options):
    endpoint = f"127.0.0.1:{server.server_port}"
    return run_kvctl("--api", "3", "--endpoints", endpoint, *words, **options)


def put_event(revision):
    kv = {"key": "YQ==", "value": "MQ==", "mod_revision": str(revision)}
    return {"events": [{"kv": kv}]}


def test_watch_resumes_after_last_seen_revision(gateway):
    ended = {"canceled": True, "cancel_reason": "etcdserver: that is all"}
    gateway.lines = [[{"created": True}], [{"created": True}, put_event(9)], [ended]]
    status, out, err = kvctl(gateway, "watch", "a")
    first = [item["create_request"]["start_revision"] for item in gateway.sent]
    assert first == [0, 8, 10]
    assert (status, out) == (5, "PUT\na\n1\n")
    assert err == "Error: the server canceled the watch: that is all\n"


def test_watch_resumes_after_a_shutdown_but_not_after_a_rejection(gateway):
    shutdown = {"error": {"code": 14, "message": "error reading from server: EOF"}}
    gateway.lines = [[put_event(9), shutdown], [{"error": {"message": "rejected"}}]]
    assert kvctl(gateway, "watch", "a") == (1, "PUT\na\n1\n", "Error: rejected\n")
    assert gateway.sent[1]["create_request"]["start_revision"] == 10


DENIED = {"canceled": True, "cancel_reason": "etcdserver: permission denied"}


def test_watch_with_a_password_logs_in_once_authentication_is_enabled(gateway):
    disabled = {"error": {"message": "etcdserver: authentication is not enabled"}}
    gateway.lines = [[disabled], [put_event(9), DENIED]]
    gateway.lines += [[{"token": "t"}], [put_event(10), DENIED]]
    status, out, err = kvctl(gateway, "--user", "ann:secret", "watch", "a")
    assert gateway.sent[3]["create_request"]["start_revision"] == 10
    assert (status, out) == (5, "PUT\na\n1\n" * 2)
    assert err == "Error: the server canceled the watch: permission denied\n"


def test_watch_without_a_password_exits_when_it_is_denied(gateway):
    gateway.lines = [[put_event(9), DENIED]]
    assert kvctl(gateway, "watch", "a")[0] == 5


def test_watch_reconnects_when_the_heartbeats_stop(gateway, monkeypatch):
    monkeypatch.setattr("kvd.cli.kvctl.connection.transport._SILENCE_SECONDS_MAX", 0.1)
    gateway.lines, gateway.hangs = [[], [put_event(9), {"canceled": True}]], True
    assert kvctl(gateway, "watch", "a")[:2] == (5, "PUT\na\n1\n")


def test_watch_reconnects_when_its_member_loses_a_race_of_probes(gateway, monkeypatch):
    def find_member(_transport, order, *_):
        is_first_stream = len(gateway.sent) == 1
        return order[1 if is_first_stream else 0]

    package = "kvd.cli.kvctl.connection"
    monkeypatch.setattr(f"{package}.transport._SILENCE_SECONDS_MAX", None)
    monkeypatch.setattr(f"{package}.failover._WATCH_PROBE_SECONDS", 0.01)
    monkeypatch.setattr("kvd.cli.kvctl.apis.endpoints.find_member", find_member)
    gateway.lines, gateway.hangs = [[], [put_event(9), {"canceled": True}]], True
    both = ",".join(f"127.0.0.1:{gateway.server_port}/{path}" for path in "ab")
    result = run_kvctl("--api", "3", "--endpoints", both, "watch", "a")
    assert result[:2] == (5, "PUT\na\n1\n")


def test_watch_runs_a_command_for_each_event_until_it_fails(gateway, capfd):
    deleted = {"events": [{"type": "DELETE", "kv": {"key": "YQ=="}}]}
    gateway.lines = [[{"created": True}, put_event(7), deleted]]
    names = (
        f"$ETCD_WATCH_{name}" for name in ("REVISION", "EVENT_TYPE", "KEY", "VALUE")
    )
    script = f"echo {' '.join(names)}; test $ETCD_WATCH_VALUE = '\"1\"'"
    status, _, err = kvctl(gateway, "watch", "a", "--", "sh", "-c", script)
    assert gateway.sent[0]["create_request"]["range_end"] == ""
    assert capfd.readouterr().out == '7 "PUT" "a" "1"\n7 "DELETE" "a" ""\n'
    assert (status, err) == (1, "Error: sh exited with status 1\n")


def test_command_of_a_watch_inherits_descriptors_but_not_pythons_locale(gateway, capfd):
    gateway.lines = [[{"created": True}, put_event(7)]]
    with open(os.devnull, "rb") as file:
        os.set_inheritable(file.fileno(), True)
        script = f"test -e /dev/fd/{file.fileno()} && echo open $LC_CTYPE; false"
        endpoint = f"127.0.0.1:{gateway.server_port}"
        words = ("--endpoints", endpoint, "watch", "a", "--", "sh", "-c", script)
        run_kvctl(*words, environ={"KVCTL_API": "3", "LC_CTYPE": "set-by-python"})
    out = capfd.readouterr().out
    assert (out.startswith("open"), "set-by-python" in out) == (True, False)


def test_keep_alive_renews_lease_until_it_expires_and_then_fails(gateway):
    gateway.lines = [[{"ID": "7", "TTL": "1"}], [{"ID": "7"}]]
    status, out, err = kvctl(gateway, "lease", "keep-alive", "7")
    assert (status, out) == (2, "lease 0000000000000007 keepalived with TTL(1)\n")
    assert err.startswith("Error: lease 0000000000000007 has expired or was revoked\n")


def test_keep_alive_succeeds_for_an_expired_lease_when_run_as_etcdctl(gateway):
    gateway.lines = [[{"ID": "7"}]]
    ended = kvctl(gateway, "lease", "keep-alive", "7", is_etcdctl=True)
    assert ended == (0, "lease 0000000000000007 expired or revoked.\n", "")


def test_put_from_revision_does_not_overwrite_a_concurrent_change(
    gateway,
):
    gateway.lines = [[{"kvs": [{"value": "b2xk"}]}], [{}]]
    ended = kvctl(gateway, "put", "a", "--from-revision", "3")
    guard = {"target": "MOD", "result": "LESS", "mod_revision": 8, "key": "YQ=="}
    assert gateway.sent[1]["compare"] == [guard]
    left_alone = "Error: the key was modified concurrently, so it was not overwritten\n"
    assert ended == (1, "", left_alone)


def test_streaming_commands_fail_if_first_request_fails(gateway):
    for words in (["watch", "a"], ["lease", "keep-alive", "7"]):
        ended = kvctl(gateway, *words)
        assert (ended.status, ended.out) == (1, "")
        assert "HTTP status 503" in ended.err


@pytest.mark.parametrize(("start", "resumed"), [(2, 8), (20, 20)])
def test_watch_resumes_after_a_progress_notification(gateway, start, resumed):
    gateway.lines = [[{"created": True}, {}], [{"canceled": True}]]
    assert kvctl(gateway, "watch", "--prefix", f"--rev={start}", "a")[1] == ""
    assert gateway.sent[0]["create_request"]["progress_notify"]
    assert gateway.sent[1]["create_request"]["start_revision"] == resumed


def test_watch_gives_a_reason_once_in_each_outage(gateway, monkeypatch):
    defaults = "kvd.cli.kvctl.commands.v3.watch.run.__defaults__"
    monkeypatch.setattr(defaults, (lambda _: None,))
    gateway.lines = [[put_event(9)], [], [], [put_event(10)], [], [{"canceled": True}]]
    assert kvctl(gateway, "watch", "a").err.count("cannot resume the watch") == 2


def test_keep_alive_says_once_why_it_is_retrying(gateway, monkeypatch):
    defaults = "kvd.cli.kvctl.commands.v3.leases.keep_alive.__defaults__"
    monkeypatch.setattr(defaults, (lambda _: None,))
    errors = [[{"error": {"message": text}}] for text in ("one", "two", "one")]
    gateway.lines = [[{"ID": "7", "TTL": "9999"}], *errors, [{"ID": "7"}]]
    ended = kvctl(gateway, "lease", "keep-alive", "7", is_etcdctl=True)
    assert ended.err.splitlines() == [
        f"kvctl: cannot renew the lease, retrying: {text}" for text in ("one", "two")
    ]


def test_retry_notices_ignore_durations_and_are_limited():
    lines = []
    notices = RetryNotices(lines.append, "retrying")
    for seconds in ("2", "2.1"):
        notices.report_endpoint(
            TimedOut("http://m1", f"no response within {seconds} s")
        )
    assert len(lines) == 1
    for number in range(2 * REASONS_MAX):
        notices.report(CommandError(str(number)))
    assert len(lines) == REASONS_MAX
