"""Tests for the requests and output of the v2 key commands."""

import pytest

from kvd.cli.kvctl.apis.v2_keys import KeysResponse, V2Node, response_json
from kvd.cli.kvctl.commands.v2.watch import run_on_each_change
from kvd.cli.kvctl.errors import AllEndpointsFailed, EndpointFailed
from kvd.net.retry_rules import Verdict
from tests.unit.cli.kvctl.fake_transport import URL, make_context, run, run_command

FILE = {
    "action": "set",
    "node": {"key": "/a", "value": "1", "modifiedIndex": 9, "createdIndex": 8},
}


def event(**fields):
    return FILE | fields


@pytest.mark.parametrize(
    ("line", "requested"),
    [
        ("set /a 1", ("PUT", "/v2/keys/a", "value=1")),
        ("set a 1", ("PUT", "/v2/keys/a", "value=1")),
        ("set --ttl 5 /a 1", ("PUT", "/v2/keys/a", "ttl=5&value=1")),
        ("set --ttl 0 /a 1", ("PUT", "/v2/keys/a", "value=1")),
        (
            "set --swap-with-value x&y --swap-with-index 7 /a 1",
            ("PUT", "/v2/keys/a?prevIndex=7&prevValue=x%26y", "value=1"),
        ),
        ("mk /a 1", ("PUT", "/v2/keys/a?prevExist=false", "value=1")),
        ("mk --in-order --ttl 5 /a 1", ("POST", "/v2/keys/a", "ttl=5&value=1")),
        ("update /a 1", ("PUT", "/v2/keys/a?prevExist=true", "value=1")),
        ("mkdir /a", ("PUT", "/v2/keys/a?dir=true&prevExist=false", "")),
        ("setdir --ttl 5 /a", ("PUT", "/v2/keys/a?dir=true", "ttl=5")),
        ("updatedir /a", ("PUT", "/v2/keys/a?dir=true&prevExist=true", "")),
        ("rm /a", ("DELETE", "/v2/keys/a", "")),
        (
            "rm --dir -r --with-value x --with-index 3 /a",
            (
                "DELETE",
                "/v2/keys/a?dir=true&prevIndex=3&prevValue=x&recursive=true",
                "",
            ),
        ),
        ("rmdir /a", ("DELETE", "/v2/keys/a?dir=true", "")),
        (
            "get -q /a",
            ("GET", "/v2/keys/a?quorum=true&recursive=false&sorted=false", ""),
        ),
        (
            "ls -r --sort --local /a/",
            ("GET", "/v2/keys/a/?quorum=false&recursive=true&sorted=true", ""),
        ),
        ("ls", ("GET", "/v2/keys/?quorum=true&recursive=false&sorted=false", "")),
        (
            "watch --after-index 7 /a",
            ("GET", "/v2/keys/a?recursive=false&wait=true&waitIndex=8", ""),
        ),
        ("watch /a", ("GET", "/v2/keys/a?recursive=false&wait=true&waitIndex=0", "")),
    ],
)
def test_each_key_command_sends_the_expected_request(line, requested):
    done = run(line, FILE)
    assert done.status == 0
    assert done.sent == [requested]


def test_value_omitted_from_the_command_line_is_read_verbatim_from_stdin():
    done = run("set /a", FILE, stdin=b"two\nlines \xff\n")
    assert done.sent == [("PUT", "/v2/keys/a", "value=two%0Alines+%FF%0A")]


def test_server_error_shows_message_cause_and_code():
    error = {"errorCode": 105, "message": "Key already exists", "cause": "/a"}
    done = run("mk /a 1", (412, error | {"index": 7}))
    assert (done.status, done.out) == (4, "")
    assert done.err == "Key already exists: /a (code 105)\n"


def test_connection_failure_lists_all_endpoints():
    done = run("get /a", AllEndpointsFailed([EndpointFailed(URL, "EOF")]))
    assert done.status == 4
    assert done.err == f"{URL}: EOF\n"


def nested_response(levels):
    before, after = '{"key":"/k","dir":true,"nodes":[', "]}"
    node = f'{before * levels}{{"key":"/k","value":"v"}}{after * levels}'
    return f'{{"action":"get","node":{node}}}'.encode()


@pytest.mark.parametrize("depth", [2000, 100_000])
def test_ls_handles_deep_nesting_and_rejects_excessive_depth(depth):
    """The JSON parser of newer Pythons accepts more levels than Python code can."""
    done = run("ls -r /", nested_response(300))
    assert (done.status, done.out) == (0, "/k\n" * 300)
    done = run("ls -r /", nested_response(depth))
    assert (done.status, done.out) == (4, "")
    assert done.err == (
        "the directories in the response are nested too deeply to parse\n"
    )


@pytest.mark.parametrize(
    "body",
    [
        b"",
        b"[]",
        b"null",
        b"not json",
        b'{"action":"get"}',
        b'{"action":"get","node":[]}',
        b'{"action":"get","node":{"nodes":[[]]}}',
        b'{"action":"get","node":{"key":5}}',
        b'{"action":"get","node":{"ttl":"soon"}}',
        b'{"node":{"nodes":5}}',
        b'{"action":"get","node":{"key":"/a","createdIndex":1e999}}',
    ],
)
def test_malformed_response_is_an_error_without_traceback(body):
    done = run("get /a", body)
    assert done.status == 4
    assert done.err.startswith("the response is not from the v2 API")


def test_malformed_error_response_is_an_error_without_traceback():
    done = run("get /a", (404, b'{"errorCode":1e999,"message":"x"}'))
    assert done.status == 4
    assert done.err == "x\n"


def test_watch_resumes_after_last_index_and_skips_directories():
    directory = event(node={"key": "/a/d", "dir": True, "modifiedIndex": 20})
    done = run("watch -r --after-index 7 /a", directory, FILE)
    assert done.out == "[set] /a\n1\n"
    assert [target.partition("waitIndex=")[2] for _, target, _ in done.sent] == [
        "8",
        "21",
    ]


def test_watch_polls_again_after_an_empty_response():
    done = run("watch /a", b"", FILE)
    assert (done.status, done.out) == (0, "1\n")


def test_ctrl_c_during_watch_exits_zero():
    done = run("watch -f /a", FILE, KeyboardInterrupt())
    assert (done.status, done.out, done.err) == (0, "1\n", "")


def test_watch_fails_if_its_start_index_is_no_longer_in_the_event_history():
    outdated = {
        "errorCode": 401,
        "message": "The event in requested index is outdated and cleared",
        "cause": "the requested history has been cleared [10/8]",
        "index": 1009,
    }
    done = run("watch -f --after-index 7 /a", (400, outdated))
    assert done.status == 4
    assert done.err.startswith("The event in requested index is")


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        ("a", '"a"'),
        ('<&> "\\\n', '"\\u003c\\u0026\\u003e \\"\\\\\\n"'),
        ("\\b\b", '"\\\\b\\b"'),  # as in Go 1.22 and later
        ("\u2028é", '"\\u2028é"'),
        ("\udcff\ud800", '"\\ufffd\\ufffd"'),
    ],
)
def test_json_output_uses_the_same_escapes_as_the_go_json_encoder(text, shown):
    response = KeysResponse(
        "get", V2Node("/a", is_dir=False, value=text, nodes=None), None, 0
    )
    assert f'"value":{shown},' in response_json(response)


def test_json_output_keeps_server_expiration_format():
    node = FILE["node"] | {"expiration": "2030-01-02T03:04:05.6Z", "ttl": 7}
    context = make_context(
        "set /a 1", {"action": "set", "node": node, "prevNode": None}
    )
    context._values["output"] = "json"
    assert run_command(context).out == (
        '{"action":"set","node":{"key":"/a","value":"1","nodes":null,'
        '"createdIndex":8,"modifiedIndex":9,'
        '"expiration":"2030-01-02T03:04:05.6Z","ttl":7},"prevNode":null}\n'
    )


class FakeProcess:
    """A fake subprocess that exits when it is waited for."""

    def __init__(self, order):
        self._order = order
        self.ended = False

    def poll(self):
        return 0 if self.ended else None

    def wait(self):
        self._order.append(self)
        self.ended = True


def test_exec_watch_limits_concurrency_by_waiting_for_oldest_command():
    waited, started = [], []

    def start(*_):
        started.append(FakeProcess(waited))
        return started[-1]

    context = make_context("exec-watch /a true", *[FILE] * 4, KeyboardInterrupt())
    with pytest.raises(KeyboardInterrupt):
        run_on_each_change(context, "/a", ["true"], running_max=2, start=start)
    assert len(started) == 4
    assert waited == started[:2]


def test_exec_watch_rejects_value_with_nul_byte():
    node = FILE["node"] | {"value": "a\0b"}
    done = run("exec-watch /a true", event(node=node))
    assert done.status == 1
    assert done.err == "cannot run the command: the key or value contains a NUL byte\n"


def test_exec_watch_ignores_directory_changes():
    directory = event(node={"key": "/a/d", "dir": True, "modifiedIndex": 20})
    done = run("exec-watch -r /a true", directory, KeyboardInterrupt())
    assert (done.status, done.err) == (0, "Ignored dir /a/d change\n")


@pytest.mark.parametrize(
    ("command", "verdict", "is_suggested"),
    [
        ("get /a", Verdict.NO_LEADER, True),
        ("ls", Verdict.UNKNOWN, True),
        ("get /a", Verdict.NOT_APPLIED, False),
        ("get --local /a", Verdict.UNKNOWN, False),
    ],
)
def test_read_without_a_quorum_suggests_a_local_read(command, verdict, is_suggested):
    failure = EndpointFailed(URL, "no leader", verdict=verdict)
    done = run(command, AllEndpointsFailed([failure]))
    assert done.status
    assert ("--local" in done.hint) is is_suggested


def test_local_and_quorum_contradict_each_other():
    done = run("get --local --quorum /a")
    assert (done.status, done.err) == (1, "pass either --local or --quorum, not both\n")
