"""Imports slow libraries in the background, after the member starts serving."""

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
    # Otherwise werkzeug would import this codec during the first HTTP request.
    "encodings.idna",
    "kvd.net.http.bridge",
    "kvd.net.http.websocket",
    "kvd.server.http_api",
    "kvd.frontend.metrics.collector",
    "kvd.frontend.ui.cluster_page",
    "kvd.frontend.ui.site",
)
RELEASED_MAX: Final = 32
"""How many waiting requests resume per reactor iteration once the imports finish."""


def _run_in_thread(function: Callable[[], None]) -> None:
    Thread(target=function, name="kvd-imports").start()


@attrs.define(eq=False)
class LateImports:
    """
    Imports slow modules in a background thread.

    A request that needs any of the modules waits until all are imported. On the reactor
    thread, these imports would delay clients and heartbeats for 200 ms, or for a whole
    election timeout on a busy machine. A background thread gives the GIL back to the
    reactor within a millisecond.

    :param call_from_thread: the reactor's ``callFromThread``.
    """

    _call_from_thread: Callable[[Callable[[], None]], object]
    _modules: Sequence[str] = LATE_MODULES
    _load: Callable[[str], object] = import_module
    _run: Callable[[Callable[[], None]], None] = _run_in_thread
    _is_started: bool = attrs.field(default=False, init=False)
    _is_stopped: bool = attrs.field(default=False, init=False)
    # The Deferreds of requests that wait for the imports, as an ordered set. A client
    # that disconnects cancels its Deferred.
    _waiting: dict[Deferred[None], None] = attrs.field(factory=dict, init=False)

    @property
    def is_done(self) -> bool:
        """Whether the imports have finished, so that no request has to wait."""
        return not self._modules

    def start(self) -> None:
        """Start the import thread, unless it has already been started."""
        if not (self._is_started or self.is_done):
            self._is_started = True
            try:
                self._run(self._import_all_modules)
            except RuntimeError:
                # If the import thread cannot be started, resume the waiting requests.
                # Each then imports what it needs on the reactor thread.
                self._release_waiters()

    def wait(self) -> Deferred[None]:
        """
        Return a Deferred that fires once the imports finish, starting them if needed.
        """
        if self.is_done:
            return succeed(None)
        done: Deferred[None] = Deferred(self._waiting.pop)
        self._waiting[done] = None
        self.start()
        return done

    def stop(self) -> None:
        """
        Skip the remaining imports at shutdown, unless a request is waiting for them.
        """
        self._is_stopped = True

    def _import_all_modules(self) -> None:
        try:
            for module in self._modules:
                if self._waiting or not self._is_stopped:
                    self._load(module)
        # Resume the waiting requests even if an import failed. A request that needs
        # that module then gets the error itself.
        finally:
            self._call_from_thread(self._release_waiters)

    def _release_waiters(self) -> None:
        self._modules = ()
        for _ in range(RELEASED_MAX):
            if not self._waiting:
                return
            done = next(iter(self._waiting))
            del self._waiting[done]
            done.callback(None)
        # Resume the remaining waiting requests in the next reactor iteration.
        self._call_from_thread(self._release_waiters)
