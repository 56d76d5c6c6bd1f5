"""Fixtures that run kvctl's backup commands and capture their output."""

import io
from types import SimpleNamespace

import pytest

from kvd.cli.kvctl import program
from kvd.cli.kvctl.command import Context
from kvd.cli.kvctl.commands import backup
from kvd.cli.kvctl.streams import Streams
from kvd.features.backup.archive import retries

URL = "file:///archive"


def capture(main):
    out = io.StringIO()
    return main(Streams(io.StringIO(), out, out)), out.getvalue()


def kvctl(*words):
    return capture(lambda streams: program.run(["backup", *words], {}, streams))


@pytest.fixture
def live(start, store, monkeypatch):
    """A cluster for kvctl. Its ``edit`` function changes the lines of a response."""
    live = start()
    live.write(3)
    live.advance(1.2)
    live.edit = lambda lines: lines

    def send(request):
        url = live.cluster.endpoints[0] + request.target
        body = live.run(live.run(live.cluster.http.get(url)).content())
        lines = live.edit(body.splitlines(keepends=True))
        return SimpleNamespace(status=200, lines=iter(lines))

    monkeypatch.setattr(Context, "connect", lambda *_, **__: SimpleNamespace(send=send))
    monkeypatch.setattr(
        "kvd.features.backup.restore.source.open_store", lambda _: store
    )
    monkeypatch.setattr(
        backup, "time", SimpleNamespace(sleep=live.advance, monotonic=lambda: 0)
    )
    monkeypatch.setattr(retries, "_PAUSE_SECONDS_MAX", 0)
    return live
