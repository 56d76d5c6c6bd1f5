"""Imports the libraries that a member does without until it serves clients."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from importlib import import_module
from threading import Thread
from typing import Final

import attrs

LATE_MODULES: Final = (
    "twisted.web.http",
    "twisted.web.template",
    "twisted.web.static",
    "klein",
    "kvd.api_v2.path_patterns",
    "kvd.diagnostics.collector",
    "kvd.web.findings",
    "kvd.web.cluster_page",
    "kvd.web.site",
)


def _in_thread(do: Callable[[], None]) -> None:
    Thread(target=do, name="kvd-imports").start()


@attrs.define(eq=False)
class LateImports:
    """
    Imports modules in a thread of its own.

    Without it the first request that needs such a module would wait for all of them. In the
    reactor's thread the longest would hold all clients up for 50 ms; from another thread the
    reactor gets the interpreter back in less than one.
    """

    _modules: Sequence[str] = LATE_MODULES
    _load: Callable[[str], object] = import_module
    _run: Callable[[Callable[[], None]], None] = _in_thread
    _is_stopped: bool = attrs.field(default=False, init=False)

    def start(self) -> None:
        """Begin to import."""
        if self._modules:
            self._run(self._load_all)

    def stop(self) -> None:
        """Import no more than the module that is on its way."""
        self._is_stopped = True

    def _load_all(self) -> None:
        for module in self._modules:
            if self._is_stopped:
                return
            self._load(module)
