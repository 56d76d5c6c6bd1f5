"""Tests for a member process's signals, garbage collector and exit status."""

import atexit
import gc
import os
import signal
import sys

import pytest
from twisted.internet.error import ReactorNotRunning
from twisted.internet.task import Clock
from twisted.logger import (
    Logger,
    LogLevel,
    LogPublisher,
    capturedLogs,
    globalLogPublisher,
)

from kvd.base.process import standalone
from kvd.base.process.descriptors import ConnectionLimits, ResourceLimits
from kvd.base.process.exit_status import ExitStatus, exit_after_shutdown
from kvd.base.process.host import Embedded
from kvd.base.process.log_writer import LogWriter
from kvd.base.process.logs import Logs, Outputs
from kvd.base.process.standalone import Standalone
from kvd.base.process.systemd import EXIT_NO_RESTART, watchdog_seconds
from kvd.errors import ConfigError
from tests.unit.base.process.descriptors_helpers import Descriptors
from tests.unit.base.process.log_helpers import ImmediateWriter


def test_systemd_is_notified_of_what_startup_is_waiting_for_and_of_readiness():
    output = []
    process = Standalone(FakeReactor(), notify=output.append)
    process.waiting("kvd2")
    process.serving()
    expected = ["STATUS=waiting for kvd2", "READY=1\nSTATUS=serving client requests"]
    assert output == expected
    for silent in (Standalone(FakeReactor()), Embedded(output.append)):
        silent.waiting("kvd2")
        silent.serving()
    assert output == expected


def test_logs_that_were_rotated_while_systemd_awaited_readiness_are_reopened():
    logs, steps = Logs(publisher=LogPublisher()), []
    logs.reopen = lambda: steps.append("log")
    process = Standalone(FakeReactor(), logs=logs, notify=steps.append)
    process.on_hangup(lambda: steps.append("audit log"))
    process.serving()
    assert steps == ["READY=1\nSTATUS=serving client requests", "log", "audit log"]


def test_failure_to_notify_supervisor_only_logs_a_warning():
    def gone(words):
        raise FileNotFoundError(2, "no such file", "/run/notify")

    lines = []
    globalLogPublisher.addObserver(lines.append)
    try:
        Standalone(FakeReactor(), notify=gone).serving()
    finally:
        globalLogPublisher.removeObserver(lines.append)
    (line,) = lines
    assert line["log_level"] is LogLevel.warn


class FakeReactor(Clock):
    """The part of a reactor that Standalone needs."""

    def __init__(self, *, running=True):
        super().__init__()
        self.running = running
        self.stops = 0
        self.when_running = []

    def callWhenRunning(self, call):
        if self.running:
            call()
        else:
            self.when_running.append(call)

    callFromThread = callWhenRunning
    doIteration = staticmethod(lambda delay: None)
    addSystemEventTrigger = staticmethod(lambda *_: None)

    def stop(self):
        self.stops += 1
        if self.stops > 1:
            raise ReactorNotRunning


@pytest.fixture
def exit_statuses(monkeypatch):
    """The statuses that the process was told to exit with."""
    statuses = []
    monkeypatch.setattr(atexit, "register", lambda _, *status: statuses.extend(status))
    return statuses


@pytest.fixture
def restore_process(monkeypatch):
    """Restore the process-wide settings that ``Standalone`` changes."""
    monkeypatch.setattr(LogWriter, "start", ImmediateWriter.start)
    monkeypatch.setattr(LogWriter, "call", ImmediateWriter.call)
    switch, thresholds = sys.getswitchinterval(), gc.get_threshold()
    observers = list(globalLogPublisher._observers)
    callbacks = list(gc.callbacks)
    numbers = (
        signal.SIGTERM,
        signal.SIGINT,
        signal.SIGHUP,
        signal.SIGUSR1,
        signal.SIGUSR2,
    )
    handlers = {number: signal.getsignal(number) for number in numbers}
    yield
    sys.setswitchinterval(switch)
    gc.set_threshold(*thresholds)
    gc.callbacks[:] = callbacks
    for observer in set(globalLogPublisher._observers) - set(observers):
        globalLogPublisher.removeObserver(observer)
    for observer in observers:
        globalLogPublisher.addObserver(observer)
    for number, handler in handlers.items():
        signal.signal(number, handler)


@pytest.mark.usefixtures("restore_process")
def test_sigterm_stops_the_reactor_with_exit_status_0(exit_statuses):
    reactor = FakeReactor()
    process = Standalone(reactor)
    process.starting()
    process.prepare()
    os.kill(os.getpid(), signal.SIGTERM)
    os.kill(os.getpid(), signal.SIGTERM)
    assert reactor.stops == 2
    assert exit_statuses == []
    assert gc.get_threshold() == (5_000, 1, 1 << 30)
    assert sys.getswitchinterval() < 0.001
    gc.collect()
    assert sum(process.gc_pauses[2].counts) > 0
    reactor.doIteration(0)
    reactor.doIteration(0)
    assert sum(process.iteration_times.counts) == 1


@pytest.mark.usefixtures("restore_process")
def test_signal_received_before_the_reactor_starts_stops_it_once_it_is_running(
    exit_statuses,
):
    reactor = FakeReactor(running=False)
    process = Standalone(reactor)
    process.starting()
    process.prepare()
    os.kill(os.getpid(), signal.SIGTERM)
    # as when Twisted replaces the handler
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    for call in reactor.when_running:
        call()
    assert reactor.stops == 1
    os.kill(os.getpid(), signal.SIGTERM)
    assert exit_statuses == []


@pytest.mark.usefixtures("restore_process")
@pytest.mark.parametrize("number", [signal.SIGUSR1, signal.SIGUSR2])
@pytest.mark.parametrize(
    ("before", "after"), [(signal.SIG_DFL, signal.SIG_IGN), (print, print)]
)
def test_user_signal_is_ignored_unless_twistd_handles_it(number, before, after):
    signal.signal(number, before)
    Standalone(FakeReactor()).starting()
    assert signal.getsignal(number) == after


@pytest.mark.usefixtures("restore_process")
def test_sighup_reopens_logs_and_runs_registered_callbacks():
    logs, looked = Logs(publisher=LogPublisher()), []
    logs.reopen = lambda: looked.append("log")
    process = Standalone(FakeReactor(), logs=logs)
    process.starting()
    process.on_hangup(lambda: looked.append("certificates"))
    with capturedLogs() as events:
        os.kill(os.getpid(), signal.SIGHUP)
    assert looked == ["log", "certificates"]
    (event,) = events
    assert "configuration needs a restart" in event["log_format"]


@pytest.mark.usefixtures("restore_process")
def test_preparing_the_process_again_for_proxy_mode_only_raises_the_descriptor_limit():
    reactor = FakeReactor()
    soft = []
    limits = ResourceLimits(
        get=lambda _: (10, 5000), set=lambda _, both: soft.append(both[0])
    )
    process = Standalone(reactor, connections_max=1000, limits=limits)
    process.starting()
    assert process.prepare() is None
    observers = list(globalLogPublisher._observers)
    assert process.prepare(sockets_per_client=2) is None
    assert soft == [1500, 2500]
    assert globalLogPublisher._observers == observers
    os.kill(os.getpid(), signal.SIGTERM)
    assert reactor.stops == 1


@pytest.mark.usefixtures("restore_process")
def test_process_setup_completes_before_an_unwritable_log_file_is_reported():
    def deny(path):
        raise PermissionError(13, "Permission denied", path)

    logs = Logs(
        outputs=("/var/log/kvd",),
        available=Outputs(streams={}, open=deny),
        publisher=LogPublisher(),
    )
    process = Standalone(FakeReactor(), logs=logs)
    with pytest.raises(ConfigError, match="cannot write to /var/log/kvd: Permission"):
        process.prepare()
    assert gc.get_threshold() == (5_000, 1, 1 << 30)


@pytest.mark.usefixtures("restore_process")
def test_exit_requested_before_the_reactor_starts_stops_it_once_it_is_running(
    exit_statuses,
):
    reactor = FakeReactor(running=False)
    exit_after_shutdown(reactor, 1)
    exit_after_shutdown(reactor, 0)
    assert reactor.stops == 0
    for call in reactor.when_running:
        call()
    assert reactor.stops == 2
    assert exit_statuses == [1]


@pytest.mark.parametrize(("supervisor", "status"), [(None, 1), (print, 78)])
def test_no_restart_exit_status_78_is_replaced_by_1_without_systemd(
    exit_statuses, supervisor, status
):
    Standalone(FakeReactor(), notify=supervisor).end(ExitStatus(EXIT_NO_RESTART))
    assert exit_statuses == [status]


def test_clean_exit_does_not_bypass_interpreter_shutdown_with_os_exit(exit_statuses):
    exit_after_shutdown(FakeReactor(), 0)
    assert exit_statuses == []


@pytest.mark.usefixtures("restore_process")
@pytest.mark.parametrize(
    ("descriptors", "expected_limits", "line"),
    [
        (Descriptors(1024, 10_600), None, None),
        (
            Descriptors(1024, 4096),
            ConnectionLimits(clients=3270, handshakes=100),
            (
                "connections-max: 10000 clients need 10600 file descriptors, but the "
                "process limit is 4096, which allows 3270 clients; raise the limit "
                "(ulimit -n, LimitNOFILE=) or set connections-max to at most 3270"
            ),
        ),
    ],
)
def test_insufficient_descriptors_log_one_warning(descriptors, expected_limits, line):
    events = []
    globalLogPublisher.addObserver(events.append)
    process = Standalone(
        FakeReactor(),
        connections_max=10_000,
        handshakes_max=100,
        limits=descriptors.limits,
    )
    assert process.prepare() == expected_limits
    warned = [event for event in events if event["log_level"] is LogLevel.warn]
    assert [event["log_format"].format(**event) for event in warned] == (
        [line] if line else []
    )
    assert descriptors.now[0] == descriptors.now[1]


def test_embedded_member_does_not_change_process_settings():
    ended = []
    process = Embedded(ended.append)
    before = (sys.getswitchinterval(), gc.get_threshold())
    process.prepare()
    process.end(ExitStatus(1))
    assert ended == [1]
    assert (sys.getswitchinterval(), gc.get_threshold()) == before


def test_log_level_can_be_changed_at_runtime():
    seen = []
    publisher = LogPublisher(seen.append)
    logs = Logs(available=Outputs(writer=ImmediateWriter), publisher=publisher)
    logs.begin()
    process = Standalone(FakeReactor(), logs=logs)
    log = Logger(namespace="kvd.x", observer=publisher)
    log.debug("1")
    assert process.set_log_level("debug")
    log.debug("2")
    assert process.set_log_level("fatal")
    log.error("3")
    assert [event["log_format"] for event in seen] == ["2"]


def test_embedded_member_changes_log_level_only_through_the_application_callback():
    assert not Embedded(lambda status: None).set_log_level("debug")
    levels = []
    assert Embedded(lambda status: None, levels.append).set_log_level("debug")
    assert levels == ["debug"]
    assert Embedded(lambda status: None).gc_pauses == ()
    assert Embedded(lambda status: None).iteration_times is None


@pytest.mark.usefixtures("restore_process")
def test_each_young_generation_collection_scans_only_part_of_a_large_heap():
    Standalone(FakeReactor()).prepare()
    gc.freeze()
    looked_at = []

    def on_gc_phase(phase, info):
        if phase == "start" and info["generation"] < 2:
            young = range(info["generation"] + 1)
            looked_at.append(sum(len(gc.get_objects(event)) for event in young))

    gc.callbacks.append(on_gc_phase)
    kept = [[number] for number in range(300_000)]
    assert len(kept) > max(looked_at) * 3
    assert len(looked_at) > 5


def test_embedded_member_does_not_publish_the_command_line_of_its_host():
    """The member cannot know which of another program's flags are secret."""
    assert Embedded().command_line == ()


@pytest.mark.usefixtures("restore_process")
@pytest.mark.parametrize(
    ("environ", "signs_of_life"),
    [
        ({"WATCHDOG_USEC": "4000000"}, 5),
        ({"WATCHDOG_USEC": "4000000", "WATCHDOG_PID": "{own}"}, 5),
        ({"WATCHDOG_USEC": "4000000", "WATCHDOG_PID": "1{own}"}, 0),
        ({}, 0),
    ],
)
def test_systemd_gets_signs_of_life_and_learns_of_the_shutdown(
    monkeypatch, environ, signs_of_life
):
    monkeypatch.setattr(standalone, "use_monotonic_clock", lambda _: None)
    environ = {name: value.format(own=os.getpid()) for name, value in environ.items()}
    output, triggers, reactor = [], [], FakeReactor()
    reactor.addSystemEventTrigger = lambda *trigger: triggers.append(trigger)
    seconds = watchdog_seconds(environ)
    Standalone(reactor, notify=output.append, watchdog_seconds=seconds).prepare()
    reactor.pump([0.1] * 105)
    for phase, event, call in triggers:
        if (phase, event) == ("before", "shutdown"):
            call()
    assert output == ["WATCHDOG=1"] * signs_of_life + ["STOPPING=1"]
