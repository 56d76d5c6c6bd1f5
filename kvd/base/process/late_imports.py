"""Imports the libraries that a member does without until it serves clients."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from importlib import import_module
from threading import Thread
from typing import Final

import attrs
from twisted.internet.defer import Deferred, succeed

LATE_MODULES: Final = (
    "twisted.web.http",
    "twisted.web.template",
    "twisted.web.static",
    "klein",
    "encodings.idna",  # for werkzeug, which would import it during the first request
    "kvd.net.http.bridge",
    "kvd.server.http_api",
    "kvd.frontend.metrics.collector",
    "kvd.frontend.ui.findings",
    "kvd.frontend.ui.cluster_page",
    "kvd.frontend.ui.site",
)
RELEASED_MAX: Final = 32
"""Maximum number of waiting requests that go on in one turn; each connection may have one."""


def _in_thread(function: Callable[[], None]) -> None:
    Thread(target=function, name="kvd-imports").start()


@attrs.define(eq=False)
class LateImports:
    """
    Imports modules in a thread of its own; a request that needs one of them waits for all.

    In the reactor's thread they would hold up clients and heartbeats for a fifth of a second, and
    on a busy machine for an election timeout. From another thread the reactor gets the
    interpreter back in less than a millisecond.

    :param call_from_thread: the reactor's ``callFromThread``.
    """

    _call_from_thread: Callable[[Callable[[], None]], object]
    _modules: Sequence[str] = LATE_MODULES
    _load: Callable[[str], object] = import_module
    _run: Callable[[Callable[[], None]], None] = _in_thread
    _is_started: bool = attrs.field(default=False, init=False)
    _is_stopped: bool = attrs.field(default=False, init=False)
    # A dict for its order; a client that goes away cancels its Deferred.
    _waiting: dict[Deferred[None], None] = attrs.field(factory=dict, init=False)

    @property
    def is_done(self) -> bool:
        """True if no request has to wait."""
        return not self._modules

    def start(self) -> None:
        """Begin to import, unless that has begun."""
        if not (self._is_started or self.is_done):
            self._is_started = True
            try:
                self._run(self._load_all)
            except RuntimeError:
                # No thread is to be had: each request imports what it needs.
                self._release_waiters()

    def wait(self) -> Deferred[None]:
        """Fires when the imports have ended, at once if they have; begins them if need be."""
        if self.is_done:
            return succeed(None)
        done: Deferred[None] = Deferred(self._waiting.pop)
        self._waiting[done] = None
        self.start()
        return done

    def stop(self) -> None:
        """Import no more than the module that is on its way, unless a request waits."""
        self._is_stopped = True

    def _load_all(self) -> None:
        try:
            for module in self._modules:
                if self._waiting or not self._is_stopped:
                    self._load(module)
        finally:  # a request that needs a missing module fails at its own import
            self._call_from_thread(self._release_waiters)

    def _release_waiters(self) -> None:
        self._modules = ()
        for _ in range(RELEASED_MAX):
            if not self._waiting:
                return
            done = next(iter(self._waiting))
            del self._waiting[done]
            done.callback(None)
        self._call_from_thread(self._release_waiters)  # in the next turn
