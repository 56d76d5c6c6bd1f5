"""Checks that stored text cannot control a terminal, and reaches a pipe unchanged."""

import io
import json
from base64 import b64encode

import pytest

from kvd.cli.kvctl import program
from kvd.cli.kvctl.connection.transport import BlockingTransport, EndpointResponse
from kvd.cli.kvctl.streams import Streams
from tests.unit.cli.kvctl.fake_transport import Terminal

NAME = "a\x1b[2J\x9b\u202e\nforged"
ESCAPED = r"a\x1b[2J\x9b\u202e\nforged"
KEY = b64encode(NAME.encode()).decode()
V3_RESPONSE = {
    "header": {"revision": "3"},
    "kvs": [{"key": KEY}],
    "keys": [KEY],
    "users": [NAME],
    "roles": [NAME],
    "perm": [{"key": KEY}],
    "leader": "1",
    "members": [{"ID": "1", "name": NAME, "clientURLs": ["http://m1:1"]}],
}
V2_RESPONSE = {
    "action": "set",
    "node": {"key": NAME},
    "users": [{"user": NAME}],
    "user": NAME,
    "role": NAME,
}
LISTINGS = [
    *("get a", "ls", "user list", "user get u", "role list", "role get r"),
    *("lease timetolive 1 --keys", "member list"),
    *(f"--api 2 --no-sync {line}" for line in ("ls", "user list", "user get u")),
    *(f"--api 2 --no-sync {line}" for line in ("role get r", "watch -r a")),
    "--api 2 --no-sync -o extended get a",
]


@pytest.fixture
def output(monkeypatch):
    """Return a function that runs a command, and returns all that it has printed."""

    def run(line, stream, document=None, status=200):
        document = document or (V2_RESPONSE if "--api 2" in line else V3_RESPONSE)
        response = EndpointResponse("", status, {}, json.dumps(document).encode())
        monkeypatch.setattr(BlockingTransport, "send", lambda *_: response)
        words = ["--endpoints", "m1", *line.split()]
        program.run(words, {}, Streams(io.BytesIO(), stream, stream))
        return stream.getvalue()

    return run


@pytest.mark.parametrize("line", LISTINGS)
def test_stored_name_is_escaped_on_a_terminal(output, line):
    assert ESCAPED in output(line, Terminal())


@pytest.mark.parametrize("line", LISTINGS)
def test_stored_name_reaches_a_pipe_unchanged(output, line):
    assert NAME in output(line, io.StringIO())


def test_value_keeps_its_layout_on_a_terminal_but_not_its_controls(output):
    text = "a:\r\n\tb\u3000\u200d\n"
    node = {"node": {"value": f"{text}\x1b[2J\rc"}}
    shown = output("--api 2 --no-sync get a", Terminal(), node)
    assert shown == text + "\\x1b[2J\\rc\n"


def test_json_on_a_terminal_is_escaped_and_still_valid(output):
    shown = output("--api 2 --no-sync -o json get a", Terminal())
    assert shown.isascii()
    assert json.loads(shown)["node"]["key"] == NAME


def test_error_that_quotes_a_value_is_escaped(output):
    error = {"errorCode": 101, "message": "Compare failed", "cause": NAME}
    assert ESCAPED in output("--api 2 --no-sync rm a", Terminal(), error, 412)


def test_hint_for_a_key_with_a_leading_dash_can_be_pasted(output):
    both = {"header": {}, "enabled": False, "node": {"key": "/-a b"}}
    assert output("get -- -a$b", Terminal(), both).endswith(" get -- '-a$b'\n")


def test_name_in_an_error_cannot_start_a_line_on_a_terminal(output):
    error = {"message": "Role a\nhint: forged does not exist."}
    shown = output("--api 2 --no-sync role get r", Terminal(), error, 404)
    assert shown == "Error: Role a\n  hint: forged does not exist.\n"


def test_hint_has_no_command_for_a_key_that_would_be_escaped(output):
    both = {"header": {}, "enabled": False, "node": {"key": "/a\b"}}
    shown = output("get /a\b", Terminal(), both)
    assert shown.endswith("this key exists in the v2 API: use kvctl --api 2\n")
