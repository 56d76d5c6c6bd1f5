"""Bugs that kvd once had. Planting them shows that the search finds their classes."""

from __future__ import annotations

from collections.abc import Iterable

from kvd.frontend.grpc.requests import RequestParser
from kvd.frontend.v3.watches import _OpenWatcher
from kvd.net.admission.memory_ledger import MemoryLedger
from kvd.net.admission.scheduler import Scheduler
from kvd.net.http2 import frames
from kvd.net.http2.frame_layer import FrameLayer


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

    RequestParser._is_long_lived = property(lambda _parser: False)
    _after(_OpenWatcher, "__init__", keep)


def _limit_only_at_headers() -> None:
    """The memory limit is checked when a request's headers arrive, and not again."""

    def reject_if_over_budget(layer, stream_id, _flags, _block) -> None:
        ledger, stream = layer._ledger, layer.streams.get(stream_id)
        if stream is not None and ledger.used_bytes > ledger.budget_bytes // 2:
            layer.reset(stream, frames.REFUSED_STREAM)

    def never_full(_ledger, reservation, _size) -> None:
        reservation.flow.is_full = False

    _after(FrameLayer, "_read_header_block", reject_if_over_budget)
    _after(MemoryLedger, "resize", never_full)
    MemoryLedger._cancel_largest_memory_users = lambda _ledger: None


BUGS = {
    "free-end-stream": (_free_end_stream, "iteration"),
    "watcher-keeps-request": (_watcher_keeps_request, "unaccounted"),
    "limit-only-at-headers": (_limit_only_at_headers, "retained"),
}
"""For each bug, the function that plants it and the limit that it breaks."""


def plant(names: Iterable[str]) -> None:
    """Plant bugs for the rest of this process's life."""
    for name in names:
        BUGS[name][0]()
