"""Helpers that run kvctl in-process and capture its output."""

import io
from typing import NamedTuple

import pytest

from kvd.cli.kvctl import program
from kvd.cli.kvctl.connection.transport import BlockingTransport, EndpointResponse
from kvd.cli.kvctl.streams import Streams
from kvd.testing import InMemoryMember


class CommandResult(NamedTuple):
    status: int
    out: str
    err: str


def run_kvctl(
    *words: str,
    stdin: bytes = b"",
    environ: dict[str, str] | None = None,
    is_etcdctl: bool = False,
):
    """Run a kvctl command line, and return its exit status and output."""
    streams = Streams(io.BytesIO(stdin), io.StringIO(), io.StringIO())
    status = program.run(words, environ or {}, streams, is_etcdctl=is_etcdctl)
    return CommandResult(status, streams.out.getvalue(), streams.err.getvalue())


@pytest.fixture
def kvctl():
    return run_kvctl


def send_requests_to(served, monkeypatch):
    """Make a member in memory receive all of kvctl's requests."""

    def send(_transport, endpoint, request, _deadline):
        sent = served.http.request(
            request.method,
            served.url + request.target,
            data=request.body,
            headers={"Content-Type": request.content_type},
            unbuffered=True,
        )
        response = served.result_of(sent)
        if request.streamed:
            return EndpointResponse(
                endpoint.url, response.code, {}, b"", read(response)
            )
        body = served.result_of(response.content())
        return EndpointResponse(endpoint.url, response.code, {}, body)

    def read(response):
        """Yield the lines of a stream, then press Ctrl-C unless it has ended."""
        chunks, ended = [], []
        response.collect(chunks.append).addBoth(ended.append)
        served.advance(1)
        yield from b"".join(chunks).splitlines()
        if not ended:
            raise KeyboardInterrupt

    monkeypatch.setattr(BlockingTransport, "send", send)


@pytest.fixture
def member(monkeypatch):
    """A member in memory that receives all of kvctl's requests."""
    served = InMemoryMember()
    send_requests_to(served, monkeypatch)
    yield served
    # A stream stays open, so its member must stop before the check for leftovers.
    served.stop()
    served.advance(1)
    served.close()


def all_commands(api):
    """Yield the words and the declaration of each command and group of an API."""
    root = program.Program({})
    root.make_context("kvctl", ["--api", api])
    waiting = [(("--api", api), root)]
    for words, command in waiting:
        yield words, command
        for name, child in getattr(command, "commands", {}).items():
            waiting.append(((*words, name), child))
