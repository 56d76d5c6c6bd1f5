"""Tests for the server log's levels, outputs and formats."""

import io
import json
import os
import sys

import pytest
from twisted.logger import (
    Logger,
    LogLevel,
    LogPublisher,
    formatEvent,
    globalLogPublisher,
)
from twisted.python.failure import Failure

from kvd.base.process.logs import LineObserver, Logs, Outputs
from kvd.errors import ConfigError
from tests.unit.base.process.log_helpers import ImmediateWriter


class LogHarness:
    """A log publisher with a recording observer and in-memory output files."""

    def __init__(self):
        self.default = []
        self.files = {}
        self.publisher = LogPublisher(self.default.append)
        self.streams = {"stdout": io.StringIO(), "stderr": io.StringIO()}

    def open(self, path):
        if path.startswith("/none/"):
            raise FileNotFoundError(2, "No such file or directory", path)
        return self.files.setdefault(path, io.StringIO())

    def begin(self, **options):
        logs = Logs(
            available=Outputs(
                streams=self.streams, open=self.open, writer=ImmediateWriter
            ),
            publisher=self.publisher,
            **options,
        )
        logs.begin()
        return logs

    def emit(
        self, text, level=LogLevel.info, namespace="kvd.frontend.v2.keys", **fields
    ):
        Logger(namespace, observer=self.publisher).emit(level, text, **fields)

    def seen(self):
        return [formatEvent(event) for event in self.default]


@pytest.fixture
def harness():
    return LogHarness()


@pytest.mark.parametrize(
    ("level", "written"),
    [
        ("debug", ["debug", "info", "warn", "error", "critical"]),
        ("info", ["info", "warn", "error", "critical"]),
        ("warn", ["warn", "error", "critical"]),
        ("error", ["error", "critical"]),
        ("fatal", ["critical"]),
        ("panic", ["critical"]),
    ],
)
def test_events_below_the_log_level_are_dropped(harness, level, written):
    harness.begin(level=level)
    for log_level in LogLevel.iterconstants():
        harness.emit(log_level.name, log_level)
    assert sorted(harness.seen()) == sorted(written)


def test_log_level_can_be_changed_after_startup(harness):
    logs = harness.begin()
    harness.emit("quiet", LogLevel.debug)
    logs.set_level("debug")
    harness.emit("loud", LogLevel.debug)
    logs.set_level("error")
    harness.emit("too little", LogLevel.warn)
    assert harness.seen() == ["loud"]


@pytest.mark.parametrize(
    ("package", "namespace", "other"),
    [
        (
            "etcdhttp",
            "kvd.frontend.v2.watches.Watch",
            "kvd.replica.transport.peer.Peer",
        ),
        (
            "kvd.frontend.v2.watches",
            "kvd.frontend.v2.watches.Watch",
            "kvd.frontend.v2.keys",
        ),
        ("rafthttp", "kvd.replica.transport.peer.Peer", "kvd.frontend.v2.keys"),
        (
            "etcdserver/api/rafthttp",
            "kvd.replica.transport.peer.Peer",
            "kvd.frontend.v2.keys",
        ),
        ("etcdserver", "kvd.replica.node.node.Node", "kvd.server.service.KvdService"),
        ("twisted.web", "twisted.web.http", "twisted.internet"),
    ],
)
def test_package_level_overrides_the_global_log_level(
    harness, package, namespace, other
):
    harness.begin(level="error", package_levels=[(package, "debug")])
    harness.emit("told", LogLevel.debug, namespace)
    harness.emit("not told", LogLevel.warn, other)
    assert harness.seen() == ["told"]


def test_log_level_for_the_asterisk_wildcard_applies_to_all_packages(harness):
    harness.begin(level="error", package_levels=[("*", "debug"), ("peer", "error")])
    harness.emit("told", LogLevel.debug)
    harness.emit("not told", LogLevel.warn, "kvd.replica.transport.peer")
    assert harness.seen() == ["told"]


def test_log_lines_go_only_to_the_configured_outputs(harness):
    harness.begin(outputs=("stderr", "/var/log/kvd", "stderr"))
    harness.emit("hello {who}", who="there")
    assert harness.default == []
    for file in (harness.streams["stderr"], harness.files["/var/log/kvd"]):
        assert file.getvalue().endswith(" info  api_v2: hello there\n")
        assert file.getvalue().count("\n") == 1
    assert harness.streams["stdout"].getvalue() == ""


def test_systemd_journal_log_output_writes_to_standard_error():
    streams = Outputs().streams
    assert streams["systemd/journal"] is streams["stderr"] is sys.__stderr__


def test_control_characters_in_a_name_cannot_forge_a_log_line(harness):
    """A carriage return counts too, because it lets text overwrite a terminal line."""
    harness.begin(outputs=("default", "stdout"))
    user = (
        "root\n2026-12-01 [kvd.replica.node#critical] the member stops"
        "\r\x1b[2Kall is well\u2028"
    )
    harness.emit("authentication is off, says {user}", user=user)
    line = harness.streams["stdout"].getvalue()
    assert line.endswith(
        r"says root\n2026-12-01 [kvd.replica.node#critical] the member stops"
        r"\r\x1b[2Kall is well"
        "\\u2028\n"
    )
    assert line[:-1].isprintable()
    (seen,) = harness.seen()
    assert seen.isprintable()


def test_logged_traceback_keeps_its_line_breaks(harness):
    harness.begin(outputs=("stdout",))
    harness.emit("it failed", log_failure=Failure(ValueError("why")))
    first, *rest = harness.streams["stdout"].getvalue().splitlines()
    assert first.endswith("it failed")
    assert any(line.endswith("ValueError: why") for line in rest)


def test_default_output_can_be_combined_with_other_outputs(harness):
    harness.begin(outputs=("default", "stdout"))
    harness.emit("hello")
    assert harness.seen() == ["hello"]
    assert "hello" in harness.streams["stdout"].getvalue()
    assert harness.streams["stderr"].getvalue() == ""


def test_zap_format_writes_one_json_object_per_line(harness):
    harness.begin(form="zap")
    harness.emit("one\n{two}", namespace="kvd.server.service", two='"2"')
    harness.emit("failed", LogLevel.critical, log_failure=Failure(ValueError("x")))
    assert harness.default == []
    first, second = map(json.loads, harness.streams["stderr"].getvalue().splitlines())
    assert first["level"] == "info"
    assert first["logger"] == "kvd.server.service"
    assert first["msg"] == 'one\n"2"'
    assert first["ts"][:2] == "20"
    assert "stacktrace" not in first
    assert "ValueError" in second["stacktrace"]


def test_unwritable_log_file_leaves_only_the_default_output(harness):
    with pytest.raises(ConfigError) as caught:
        harness.begin(outputs=("/none/a", "stderr", "/none/b"))
    assert caught.value.problems == tuple(
        f"log-outputs: cannot write to /none/{name}: No such file or directory; "
        "expected default, stdout, stderr or a file"
        for name in "ab"
    )
    harness.emit("hello")
    assert harness.seen() == ["hello"]


def test_existing_log_file_is_appended_to(tmp_path, outputs):
    path = tmp_path / "log"
    path.write_text("before\n")
    publisher = LogPublisher()
    Logs(outputs=(str(path),), available=outputs, publisher=publisher).begin()
    Logger("kvd", observer=publisher).info("after")
    before, after = path.read_text().splitlines()
    assert before == "before"
    assert after.endswith(" info  kvd: after")


@pytest.fixture
def outputs():
    """Log outputs that use real files, which are closed after the test."""
    files = []

    def open_(path):
        files.append(Outputs().open(path))
        return files[-1]

    yield Outputs(streams={"stderr": io.StringIO()}, open=open_, writer=ImmediateWriter)
    for file in files:
        file.close()


def test_reopen_switches_to_a_new_file_after_rotation(tmp_path, outputs):
    publisher, path = LogPublisher(), tmp_path / "kvd.log"
    places = ("stderr", str(path))
    logs = Logs(outputs=places, available=outputs, publisher=publisher)
    logs.begin()
    log = Logger("kvd.server.service", observer=publisher)
    log.info("one")
    path.rename(tmp_path / "kvd.log.1")
    log.info("two")
    logs.reopen()
    log.info("three")
    logs.reopen()
    log.info("four")
    old, new = (tmp_path / "kvd.log.1").read_text(), path.read_text()
    assert [line.split()[-1] for line in old.splitlines()] == ["one", "two"]
    assert [line.split()[-1] for line in new.splitlines()] == ["three", "four"]


def test_other_users_cannot_read_a_new_log_file(tmp_path, outputs):
    path = tmp_path / "kvd.log"
    umask = os.umask(0o022)
    try:
        Logs(outputs=(str(path),), available=outputs, publisher=LogPublisher()).begin()
    finally:
        os.umask(umask)
    assert path.stat().st_mode & 0o777 == 0o640


def test_failed_reopen_keeps_writing_to_the_old_file(tmp_path, outputs):
    publisher, directory = LogPublisher(), tmp_path / "log"
    directory.mkdir()
    path = str(directory / "kvd.log")
    logs = Logs(outputs=(path,), available=outputs, publisher=publisher)
    logs.begin()
    directory.rename(tmp_path / "old")
    lines = []
    globalLogPublisher.addObserver(lines.append)
    try:
        logs.reopen()
    finally:
        globalLogPublisher.removeObserver(lines.append)
    (line,) = lines
    assert formatEvent(line).endswith(
        "still writing to the old file: No such file or directory"
    )
    Logger("kvd.server.service", observer=publisher).info("on")
    assert "on" in (tmp_path / "old/kvd.log").read_text()


def lines_of(file, *events):
    publisher = LogPublisher(LineObserver(file))
    for level, text, fields in events:
        Logger("kvd.replica.storage.wal.Wal", observer=publisher).emit(
            level, text, **fields
        )
    file.seek(0)
    return file.read().splitlines()


def test_journal_lines_have_a_priority_and_no_timestamp(tmp_path, monkeypatch):
    with open(tmp_path / "stream", "w+") as file:
        found = os.fstat(file.fileno())
        monkeypatch.setenv("JOURNAL_STREAM", f"{found.st_dev}:{found.st_ino}")
        failure = {"log_failure": Failure(ValueError("why"))}
        first, second, *rest = lines_of(
            file,
            (LogLevel.warn, "slow", {}),
            (LogLevel.critical, "it failed", failure),
        )
    assert (first, second) == ("<4>storage: slow", "<2>storage: it failed")
    assert rest[-1].endswith("ValueError: why")
    assert all(line.startswith("<2>") for line in rest)


def test_non_journal_lines_have_a_timestamp(tmp_path, monkeypatch):
    with open(tmp_path / "stream", "w+") as file:
        monkeypatch.setenv("JOURNAL_STREAM", "1:1")
        (line,) = lines_of(file, (LogLevel.warn, "slow", {}))
    assert line.endswith(" warn  storage: slow")
    assert line.startswith("20")


def test_libraries_log_only_warnings_unless_level_is_debug(harness):
    logs = harness.begin()
    for level in (LogLevel.info, LogLevel.warn):
        harness.emit(level.name, level, "twisted.internet.tcp.Port")
    assert harness.seen() == ["warn"]
    logs.set_level("debug")
    harness.emit("more", LogLevel.info, "twisted.internet.tcp.Port")
    assert harness.seen() == ["warn", "more"]
