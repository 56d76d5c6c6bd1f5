"""Bugs, most of which kvd once had. Planting them shows that the fuzzer finds them."""

from collections.abc import Iterable
from itertools import islice
from math import inf

from kvd.frontend.grpc import requests
from kvd.frontend.grpc.unary import UnaryMethod
from kvd.frontend.v3.kv.reads import KeyReader
from kvd.frontend.v3.watch.watcher import OpenWatcher
from kvd.net.admission.memory_ledger import MemoryLedger
from kvd.net.admission.scheduler import Scheduler
from kvd.net.http.long_responses import BodyWriter
from kvd.net.http2 import frames
from kvd.net.http2.frame_layer import FrameLayer
from kvd.net.http2.stream import Http2Stream


def _after(owner: type, name: str, action) -> None:
    """Call ``action`` with the arguments of a method, each time that it returns."""
    original = getattr(owner, name)

    def method(*arguments):
        result = original(*arguments)
        action(*arguments)
        return result

    setattr(owner, name, method)


def _free_end_stream() -> None:
    """The frame loop does not check the quantum after an empty END_STREAM frame."""
    has_time_left, skipped = Scheduler.has_time_left, []

    def skip_check(layer, _stream_id, flags, content) -> None:
        skipped[:] = [True] if flags & frames.END_STREAM and not content else []

    _after(FrameLayer, "_read_data", skip_check)
    Scheduler.has_time_left = lambda *args: (
        skipped.pop() if skipped else has_time_left(*args)
    )


def _watcher_keeps_request() -> None:
    """A watcher keeps its whole request, including fields that it has no use for."""

    def keep(watcher, _call, _watch_id, request, _within) -> None:
        watcher.request = request

    requests._PADDING_BYTES_MAX = inf
    _after(OpenWatcher, "__init__", keep)


def _limit_only_at_headers() -> None:
    """Responses are copied, and the limit is checked only when headers arrive."""

    def reject_if_over_budget(layer, stream_id, _flags, _block) -> None:
        ledger, stream = layer._ledger, layer.streams.get(stream_id)
        if stream is not None and ledger.used_bytes > ledger.budget_bytes // 2:
            layer.reset(stream, frames.REFUSED_STREAM)

    _after(FrameLayer, "_read_header_block", reject_if_over_budget)
    KeyReader._chunking_threshold_bytes = lambda _reader: 256 << 10
    MemoryLedger._shed = lambda _ledger: None


def _event_charged_per_stream() -> None:
    """Each watch is charged for the whole of an event that all of them share."""
    enqueue_data = Http2Stream.enqueue_data

    def charge_size(stream, data, size, held_bytes) -> None:
        is_watch = stream.headers.path.endswith(b"/Watch")
        enqueue_data(stream, data, size, size if is_watch else held_bytes)

    Http2Stream.enqueue_data = charge_size


def _backlog_blocks_connection() -> None:
    """A call does not start while its connection's watches have 8 MiB unsent."""
    call = UnaryMethod.call

    def call_unless_full(method, stream, body) -> None:
        streams = islice(stream.layer.streams.values(), 100)
        unsent = [it.unsent_bytes for it in streams if not it.is_response_complete]
        if sum(unsent) <= 8 << 20:
            call(method, stream, body)

    UnaryMethod.call = call_unless_full


def _put_leaks() -> None:
    """Each put leaves 256 KiB behind."""
    leaked = []

    def leak(_method, stream, _body) -> None:
        if stream.headers.path.endswith(b"/Put"):
            leaked.append(bytes(256 << 10))

    _after(UnaryMethod, "call", leak)


def _stalled_values_uncharged() -> None:
    """A v2 response is never charged for its values, even after it has stalled."""
    _after(BodyWriter, "resume", BodyWriter._cancel_stall_call)


BUGS = {
    "free-end-stream": (_free_end_stream, "iteration"),
    "watcher-keeps-request": (_watcher_keeps_request, "unaccounted"),
    "limit-only-at-headers": (_limit_only_at_headers, "retained"),
    "event-charged-per-stream": (_event_charged_per_stream, "failed"),
    "backlog-blocks-connection": (_backlog_blocks_connection, "unfinished"),
    "put-leaks": (_put_leaks, "leaked"),
    "stalled-values-uncharged": (_stalled_values_uncharged, "unaccounted"),
}
"""For each bug, the function that plants it and the limit that it breaks."""


def plant(names: Iterable[str]) -> None:
    """Plant bugs for the rest of this process's life."""
    for name in names:
        BUGS[name][0]()
