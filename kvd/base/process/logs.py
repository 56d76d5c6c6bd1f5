"""
Writes the log lines of the process: levels, outputs and formats.

::

    Logger -> Twisted's publisher -> the level of its package -> each output

An event is one line of text, whatever clients and members call themselves.
"""

from __future__ import annotations

import json
import os
import platform
import sys
from collections.abc import Callable, Mapping, Sequence
from functools import cache
from pathlib import Path
from typing import IO, Any, Final

import attrs
from twisted.logger import (
    FileLogObserver,
    FilteringLogObserver,
    ILogObserver,
    LogEvent,
    Logger,
    LogLevel,
    LogLevelFilterPredicate,
    LogPublisher,
    formatEvent,
    formatTime,
    globalLogPublisher,
)
from zope.interface import implementer

import kvd
import twisted
from kvd.base import value_class
from kvd.base.twisted_compat import log_observers
from kvd.errors import ConfigError

_LEVELS: Final = {
    "debug": LogLevel.debug,
    "info": LogLevel.info,
    "warn": LogLevel.warn,
    "error": LogLevel.error,
    "panic": LogLevel.critical,
    "fatal": LogLevel.critical,
}
# Our level for each of etcd's words and their short forms.
ETCD_LEVELS: Final = {
    word: level
    for words, level in (
        (("CRITICAL", "C"), "fatal"),
        (("ERROR", "0", "E"), "error"),
        (("WARNING", "1", "W"), "warn"),
        (("NOTICE", "2", "N"), "info"),  # there is no such level here
        (("INFO", "3", "I"), "info"),
        (("DEBUG", "4", "D"), "debug"),
        (("TRACE", "5", "T"), "debug"),
    )
    for word in words
}
# The component name of each package. Operators see these names in the server log and
# use them in log-package-levels, so a name stays the same when its package moves.
COMPONENTS: Final = {
    "kvd.frontend.v2": "api_v2",
    "kvd.frontend.v3": "api_v3",
    "kvd.server.bootstrap": "bootstrap",
    "kvd.frontend.metrics": "diagnostics",
    "kvd.server.discovery": "discovery",
    "kvd.frontend.grpc": "grpc",
    "kvd.net.http": "http",
    "kvd.net.http2": "http2",
    "kvd.replica.node": "node",
    "kvd.frontend.admin": "operations",
    "kvd.replica.transport": "peer",
    "kvd.net.listeners": "ports",
    "kvd.base.process": "process",
    "kvd.server.proxy": "proxy",
    "kvd.replica.storage": "storage",
    "kvd.net.tls": "tls",
    "kvd.base.after_reading": "turn",
    "kvd.frontend.ui": "web",
    "kvd.cli.when_leader": "whenleader",
}
# The packages here that write what etcd's packages do.
_ETCD_PACKAGES: Final = {
    "etcdmain": ("server", "bootstrap"),
    "embed": ("ports",),
    "etcdserver": ("node",),
    "raft": ("node",),
    "rafthttp": ("peer",),
    "etcdhttp": ("http", "api_v2", "operations"),
    "wal": ("storage",),
    "snap": ("storage",),
    "httpproxy": ("proxy",),
}
_EVERY_PACKAGE: Final = "*"
_DEFAULT: Final = "default"
_STRUCTURED: Final = "zap"

_Level = Any  # constantly, from where log levels are, has no types


@cache
def _logger_name(namespace: str) -> str:
    """Replace the package in a logger's namespace with ``kvd.<component>``."""
    for package, component in COMPONENTS.items():
        if f"{namespace}.".startswith(f"{package}."):
            return f"kvd.{component}{namespace.removeprefix(package)}"
    return namespace


class _ComponentLevels(LogLevelFilterPredicate):
    """Looks up log levels by component name instead of by module path."""

    def logLevelForNamespace(self, namespace: str) -> _Level:
        return super().logLevelForNamespace(_logger_name(namespace))


def _open_to_append(path: str) -> IO[str]:
    return open(path, "a", encoding="utf-8")


def _reopen_file(path: str, file: IO[str]) -> None:
    """Reopen a file in one step, so that no thread meets a closed one."""
    with _open_to_append(path) as new:
        os.dup2(new.fileno(), file.fileno(), inheritable=False)


@attrs.frozen
class Outputs:
    """
    The outputs for log lines; Twisted takes ``sys.stdout`` for itself.

    :ivar open: opens a file to append to.
    :ivar open_again: makes an open file write to the file that has its name now.
    """

    streams: Mapping[str, IO[str] | None] = attrs.field(
        factory=lambda: {
            "stdout": sys.__stdout__,
            "stderr": sys.__stderr__,
            "systemd/journal": sys.__stderr__,  # where a service's standard error goes
        }
    )
    open: Callable[[str], IO[str]] = _open_to_append
    open_again: Callable[[str, IO[str]], None] = _reopen_file


def standard_error() -> ILogObserver:
    """
    Make the log of the command ``kvd``: lines on standard error, as etcd's.

    What ``twistd`` and old parts of Twisted say of themselves is left out, unless it is
    a warning: a member's own lines come first.
    """
    # ``sys.__stderr__`` is None if the process was started without standard error.
    lines = LineObserver(sys.__stderr__ or _open_to_append(os.devnull))
    levels = LogLevelFilterPredicate(LogLevel.debug)
    for chatter in ("twisted.scripts", "log_legacy"):
        levels.setLogLevelForNamespace(chatter, LogLevel.warn)
    return FilteringLogObserver(lines, [levels])


_PRIORITIES: Final = {
    LogLevel.debug: 7,
    LogLevel.info: 6,
    LogLevel.warn: 4,
    LogLevel.error: 3,
    LogLevel.critical: 2,
}


@implementer(ILogObserver)
class LineObserver:
    """
    Writes an event as a line: time, level, part of the program, and message.

    For systemd's journal, which notes the time itself, a line begins with its priority
    instead, so that ``journalctl -p err`` finds errors (sd-daemon(3)).
    """

    def __init__(self, file: IO[str]) -> None:
        self._file = file
        self._for_journal = _is_journal(file)

    def __call__(self, event: LogEvent) -> None:
        level = event["log_level"]
        namespace = _logger_name(event.get("log_namespace", ""))
        part = namespace.removeprefix("kvd.").partition(".")[0]
        text = f"{part}: {formatEvent(event)}"
        failure = event.get("log_failure")
        if failure is not None:
            text = f"{text}\n{failure.getTraceback().rstrip()}"
        if self._for_journal:
            priority = f"<{_PRIORITIES[level]}>"
            text = priority + text.replace("\n", f"\n{priority}")
        else:
            text = f"{formatTime(event.get('log_time'))} {level.name:5} {text}"
        self._file.write(f"{text}\n")
        self._file.flush()


def _is_journal(file: IO[str]) -> bool:
    """True if this file leads to systemd's journal, as the environment says."""
    try:
        found = os.fstat(file.fileno())
    except (OSError, ValueError):
        return False
    stream = os.environ.get("JOURNAL_STREAM", "")
    return stream == f"{found.st_dev}:{found.st_ino}"


class Logs:
    """
    Directs the log lines of the process to their outputs.

    :param level: etcd's word for the least severe lines that are written.
    :param package_levels: other levels for some packages, ``*`` for all.
    :param form: ``zap`` for a JSON object a line, otherwise text.
    :param outputs: each ``default`` (where ``twistd`` writes), ``stdout``, ``stderr`` or
        a file; ``default`` is standard error for JSON, as it is for etcd.
    """

    _log = Logger()

    def __init__(
        self,
        *,
        level: str = "info",
        package_levels: Sequence[tuple[str, str]] = (),
        form: str = "capnslog",
        outputs: Sequence[str] = (_DEFAULT,),
        available: Outputs | None = None,
        publisher: LogPublisher = globalLogPublisher,
    ) -> None:
        self._structured = form == _STRUCTURED
        self._outputs = tuple(outputs) or (_DEFAULT,)
        self._available = available if available is not None else Outputs()
        self._publisher = publisher
        self._files: dict[str, IO[str]] = {}  # by path
        self._levels = _ComponentLevels()
        self.set_level(level)
        for package, word in package_levels:
            self._set_package_level(package, _LEVELS[word])

    def begin(self) -> None:
        """
        Direct lines to their outputs; until then they go where ``twistd`` began to
        write.

        :raises ConfigError: a file cannot be written; all is as before.
        """
        before = log_observers(self._publisher)
        keep = _DEFAULT in self._outputs and not self._structured
        observers = [
            *map(_ControlCharacterEscaper, before if keep else ()),
            *self._open_outputs(),
        ]
        for observer in before:
            self._publisher.removeObserver(observer)
        for observer in observers:
            self._publisher.addObserver(FilteringLogObserver(observer, [self._levels]))

    def reopen(self) -> None:
        """Open files anew after logrotate has renamed them."""
        for path, file in self._files.items():
            try:
                self._available.open_again(path, file)
            except OSError as error:
                self._log.error(
                    "log-outputs: cannot reopen {path}, still writing to the old "
                    "file: {why}",
                    path=path,
                    why=error.strerror or error,
                )

    def set_level(self, word: str) -> None:
        """
        Set the least severe level that is written, except for packages with their own.

        Of Twisted and other libraries only warnings matter to an operator.
        """
        level = _LEVELS[word]
        self._levels.setLogLevelForNamespace("kvd", level)
        others = LogLevel.info if level == LogLevel.debug else max(level, LogLevel.warn)
        self._levels.setLogLevelForNamespace("", others)

    def _set_package_level(self, package: str, level: _Level) -> None:
        if package == _EVERY_PACKAGE:
            names = ["", "kvd"]
        elif package.partition(".")[0] in {"kvd", "twisted"}:
            names = [_logger_name(package)]
        else:
            last = package.rpartition("/")[2]
            names = [f"kvd.{name}" for name in _ETCD_PACKAGES.get(last, (last,))]
        for name in names:
            self._levels.setLogLevelForNamespace(name, level)

    def _open_outputs(self) -> list[ILogObserver]:
        observers: list[ILogObserver] = []
        problems = []
        for output in dict.fromkeys(self._outputs):
            name = "stderr" if output == _DEFAULT else output
            if output == _DEFAULT and not self._structured:
                continue
            try:
                file = self._available.streams.get(name) or self._open(name)
            except OSError as error:
                problems.append(
                    f"log-outputs: cannot write to {output}: {error.strerror or error}; "
                    "expected default, stdout, stderr or a file"
                )
                continue
            observers.append(
                FileLogObserver(file, format_json_event)
                if self._structured
                else _ControlCharacterEscaper(LineObserver(file))
            )
        if problems:
            raise ConfigError(problems)
        return observers

    def _open(self, path: str) -> IO[str]:
        file = self._files[path] = self._available.open(path)
        return file


@implementer(ILogObserver)
@attrs.frozen
class _ControlCharacterEscaper:
    """Passes events on, without control characters in their text."""

    _observer: ILogObserver

    def __call__(self, event: LogEvent) -> None:
        text = formatEvent(event)
        if not text.isprintable():
            shown = "".join(c if c.isprintable() else ascii(c)[1:-1] for c in text)
            event = {**event, "log_format": "{log_shown}", "log_shown": shown}
        self._observer(event)


def format_json_event(event: LogEvent) -> str:
    """Format an event as a JSON object on a line, with zap's names."""
    fields = {
        "level": event["log_level"].name,
        "ts": formatTime(event.get("log_time")),
        "logger": _logger_name(event.get("log_namespace", "")),
        "msg": formatEvent(event),
    }
    failure = event.get("log_failure")
    if failure is not None:
        fields["stacktrace"] = failure.getTraceback()
    return json.dumps(fields) + "\n"


def is_compiled() -> bool:
    """True if the rooms of the hot path are native code, not the source."""
    return not str(value_class.__file__).endswith(".py")


@cache
def release() -> str:
    """
    The version of kvd; in a clone with its commit, which tells two states of it apart.

    A wheel that a clone made has the commit in its version.
    """
    reflog = Path(kvd.__file__).parent.parent / ".git" / "logs" / "HEAD"
    try:
        _, commit, *_ = reflog.read_bytes().splitlines()[-1].split()
    except (OSError, IndexError, ValueError):
        return kvd.__version__
    return f"{kvd.__version__}+g{commit[:8].decode()}"


EMBEDDING: Final = "the embedding application"
"""The source of a configuration that the embedding program made."""


def log_start(log: Logger, source: str, warnings: Sequence[str]) -> None:
    """
    Write the first lines of a member's or a proxy's log.

    :param source: file or program that the configuration comes from; empty: neither.
    :param warnings: warnings about the configuration.
    """
    log.info(
        "kvd {version} on Twisted {twisted}, Python {python}{compiled}; configuration "
        "from {source}",
        version=release(),
        twisted=twisted.__version__,
        python=platform.python_version(),
        compiled=", compiled" if is_compiled() else "",
        source=source or "flags, environment and defaults",
    )
    for line in warnings:
        log.warn("{line}", line=line)  # noqa: G010 -- Twisted's, not the standard one
