"""Runs kvctl commands against a fake transport with scripted responses."""

import io
import json
import shlex
from typing import NamedTuple

from kvd.cli.kvctl.command import Context
from kvd.cli.kvctl.connection.failover import Cluster
from kvd.cli.kvctl.connection.transport import EndpointResponse
from kvd.cli.kvctl.errors import ClusterError, CommandError, command_error
from kvd.cli.kvctl.program import parse
from kvd.cli.kvctl.streams import Streams
from kvd.net.endpoint import parse_endpoint

URL = "http://m1:2379"


class CommandResult(NamedTuple):
    """
    The exit status, output and requests of a command.

    :ivar sent: method, target and body of each request.
    :ivar hint: the hint that a terminal would show.
    """

    status: int
    out: str
    err: str
    sent: list[tuple[str, str, str]]
    hint: str


class FakeTransport:
    """
    A fake ``HttpTransport`` that records requests and returns scripted responses.

    :param responses: one item per request: a JSON document or bytes (status 200), a
        (status, body) pair, or an exception to raise.
    """

    def __init__(self, responses):
        self.responses = list(responses)
        self.sent = []
        self.auth = None
        self.tokens = []
        self.endpoints = []
        self.anonymous = []

    def send(self, endpoint, request, deadline):
        self.endpoints.append(endpoint.url)
        self.tokens.append(request.token)
        self.anonymous.append(request.anonymous)
        body = (request.body or b"").decode()
        self.sent.append((request.method, request.target, body))
        response = self.responses.pop(0)
        if isinstance(response, BaseException):
            raise response
        status, document = response if isinstance(response, tuple) else (200, response)
        if not isinstance(document, bytes):
            document = json.dumps(document).encode()
        return EndpointResponse(endpoint.url, status, {}, document)

    def close_idle_connections(self, url):
        """Do nothing, because there are no connections."""


def _connect(context, _sync):
    """Return a single-endpoint cluster that uses ``context.transport``."""
    return Cluster(
        [parse_endpoint(URL)], context.transport, total_seconds=5.0, shuffle=list
    )


def make_context(line: str, *responses, stdin: bytes = b"") -> Context:
    """Build the context for a v2 command line."""
    parsed = parse(shlex.split(line), {"KVCTL_API": "2"})
    streams = Streams(io.BytesIO(stdin), io.StringIO(), io.StringIO())
    context = Context(parsed, streams, {}, _connect)
    context.transport = FakeTransport(responses)
    return context


def run_command(context: Context, run=None, **others) -> CommandResult:
    """Run the context's command, or ``run`` if given, and return the result."""
    run = run or context.handler
    try:
        status, message, hint = run(context, **others) or 0, "", ""
    except (CommandError, ClusterError) as error:
        failure = error if isinstance(error, CommandError) else command_error(error)
        status, message, hint = failure.status, f"{failure.text}\n", failure.hint
    out, err = (item.getvalue() for item in context.streams[1:])
    assert not context.transport.responses, "some responses were not requested"
    return CommandResult(status, out, err + message, context.transport.sent, hint)


def run(line: str, *responses, stdin: bytes = b"") -> CommandResult:
    try:
        context = make_context(line, *responses, stdin=stdin)
    except CommandError as failure:
        return CommandResult(failure.status, "", f"{failure.text}\n", [], "")
    return run_command(context)


class Terminal(io.StringIO):
    """Captured output that kvctl treats as a terminal."""

    def isatty(self):
        return True
