"""The command line of ``twistd kvd-when-leader``."""

from __future__ import annotations

import os
import signal
import subprocess
import sys

import pytest
from twisted.application.service import IService, IServiceMaker, Service
from twisted.plugin import getPlugins
from twisted.python import usage
from twisted.scripts.twistd import ServerOptions

from kvd.cli.when_leader.program import load_program
from kvd.cli.when_leader.service import ElectionSettings, KillTimer
from kvd.cli.when_leader.tap import Options
from kvd.client import TLS
from tests.certificates import make_certificates
from tests.integration.conftest import require

APPLICATION = """
from twisted.application.service import Application, Service

application = Application("x")
Service().setServiceParent(application)
"""


@pytest.fixture(autouse=True)
def application(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "x.tac").write_text(APPLICATION)
    return tmp_path


def parse_options(*arguments):
    options = Options()
    options.parseOptions(["--election", "/x", *arguments])
    return options


def usage_error_line(capsys, *arguments):
    """Parse invalid arguments and return the single error line."""
    with pytest.raises(SystemExit) as caught:
        Options().parseOptions(list(arguments))
    out, err = capsys.readouterr()
    assert (caught.value.code, out) == (2, "")
    (line,) = err.splitlines()
    return line.removeprefix("kvd-when-leader: ")


def test_twistd_finds_the_plugin_named_when_leader():
    makers = {getplugin.tapname: getplugin for getplugin in getPlugins(IServiceMaker)}
    assert makers["kvd-when-leader"].options is Options


def test_help_begins_with_one_line_of_usage(capsys):
    twistd = ServerOptions()
    with pytest.raises(SystemExit) as caught:
        twistd.parseOptions(["kvd-when-leader", "--help"])
    assert caught.value.code == 0
    first, *others = capsys.readouterr().out.splitlines()
    assert first.endswith(
        "kvd-when-leader --election PATH [options] -- PLUGIN [plugin options] | "
        "FILE.tac"
    )
    assert not any("Usage" in line for line in others)


def test_omitted_options_have_defaults():
    settings = parse_options("x.tac").settings
    assert settings == ElectionSettings(
        endpoints=("http://127.0.0.1:2379",),
        election="/x",
        name="",
        ttl=30,
        margin_seconds=6.0,
    )
    assert settings.limits.request_seconds == 5


def test_all_options_are_parsed_into_settings(tmp_path):
    make_certificates([str(tmp_path), "--client", "ann"])
    (tmp_path / "password").write_text("not for everybody\nnot this\n")
    settings = parse_options(
        "--endpoints=https://a:1,https://b:2",
        "--api=3",
        "--name=n",
        "--ttl=5",
        "--margin=1.5",
        "--ca-file=ca.pem",
        "--cert-file=client-ann.pem",
        "--key-file=client-ann.key",
        "--username=ann",
        "--password-file=password",
        "x.tac",
    ).settings
    tls = TLS.from_files(
        ca_file="ca.pem", cert_file="client-ann.pem", key_file="client-ann.key"
    )
    assert settings == ElectionSettings(
        endpoints=("https://a:1", "https://b:2"),
        election="/x",
        api="3",
        name="n",
        ttl=5,
        margin_seconds=1.5,
        tls=tls,
        auth=("ann", "not for everybody"),
    )
    assert "not for everybody" not in repr(settings)
    assert settings.limits.connect_seconds == 0.5


@pytest.mark.parametrize(
    ("arguments", "line"),
    [
        ([], "--election is required, for example --election /elections/x"),
        (
            ["--election", "/"],
            "--election is required, for example --election /elections/x",
        ),
        (
            ["--election", "/x"],
            "specify the twistd plugin or .tac file to run after --",
        ),
        (["--bogus"], "option --bogus not recognized"),
        (["--election=/x", "--api=v3", "x.tac"], "--api must be 2 or 3, not 'v3'"),
        (["--election=/x", "--ttl=a", "x.tac"], "--ttl must be a number, not 'a'"),
        (["--election=/x", "--ttl=1.5", "x.tac"], "--ttl must be a whole number"),
        (["--election=/x", "--ttl=nan", "x.tac"], "--ttl must be a number, not 'nan'"),
        (["--election=/x", "--ttl=inf", "x.tac"], "--ttl must be a number, not 'inf'"),
        (["--election=/\udcff", "x.tac"], "--election must be valid UTF-8"),
        (["--election=/x", "--name=\udcff", "x.tac"], "--name must be valid UTF-8"),
        (["--election=/x", "--ttl=0", "x.tac"], "--ttl must be a whole number"),
        (["--election=/x", "--margin=0", "x.tac"], "--ttl must be a whole number"),
        (["--election=/x", "--margin=16", "x.tac"], "--ttl must be a whole number"),
        (["--election=/x", "-e", "http://a?b", "x.tac"], "an endpoint must not "),
        (["--election=/x", "-e", ",", "x.tac"], "at least one endpoint is required"),
        (["--election=/x", "--ca-file=no", "x.tac"], "no: No such file or directory"),
        (
            ["--election=/x", "--ca-file=x.tac", "x.tac"],
            "invalid PEM certificate",
        ),
        (["--election=/x", "--username=a", "x.tac"], "--username and --password-file"),
        (
            ["--election=/x", "--username=a", "--password-file=no", "x.tac"],
            "no: No such file or directory",
        ),
        (
            ["--election=/x", "--username=a", "--password-file=latin", "x.tac"],
            "the password file latin is not valid UTF-8",
        ),
        (["--election=/x", "no.tac"], "no.tac: No such file or directory"),
        (["--election=/x", "bad.py"], "bad.py: "),
        (["--election=/x", "x.tac", "--more"], "x.tac takes no options"),
        (
            ["--election=/x", "nothing"],
            "unknown twistd plugin nothing; available plugins: ",
        ),
        (
            ["--election=/x", "--", "portforward", "--no"],
            "portforward: option --no not recognized",
        ),
    ],
)
def test_invalid_option_prints_one_error_line(capsys, application, arguments, line):
    (application / "latin").write_bytes(b"\xe9\n")
    (application / "bad.py").write_text("def\n")
    assert usage_error_line(capsys, *arguments).startswith(line)


def test_application_file_is_reloaded_each_time_the_service_starts(application):
    program = parse_options("x.tac").program
    assert program.name == "x.tac"
    first, second = program.make(), program.make()
    assert first is not second
    (child,) = list(first)
    assert isinstance(child, Service)
    assert IService.providedBy(second)


def test_application_file_is_found_after_chdir(application, monkeypatch):
    program = parse_options("x.tac").program
    monkeypatch.chdir("/")
    assert list(program.make())


def test_wrapped_twistd_plugin_is_created_with_its_own_options():
    program = parse_options(
        "--", "portforward", "--port=tcp:0", "--dest_port=7"
    ).program
    assert program.name == "portforward"
    made = program.make()
    assert made is not program.make()
    assert made.factory.port == 7


class ParentReadingOptions(usage.Options):
    optParameters = [["x", None, "1"]]

    def postOptions(self):
        self["reactor"] = self.parent["reactor"]


class FakeServiceMaker:
    """A plugin whose options look at twistd's."""

    tapname = "curious"

    options = ParentReadingOptions

    def makeService(self, options):
        return dict(options)


def test_plugin_options_can_access_twistd_options():
    parent = {"reactor": "epoll"}
    program = load_program(
        ["curious", "--x", "2"], makers=[FakeServiceMaker()], parent=parent
    )
    assert program.make() == {"x": "2", "reactor": "epoll"}


def test_kill_timer_works_even_if_sigalrm_was_ignored_or_blocked():
    """
    A process inherits ignored (``trap '' ALRM``) and blocked signals from its parent.
    """
    before = signal.signal(signal.SIGALRM, signal.SIG_IGN)
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGALRM])
    alarm = KillTimer()
    try:
        alarm.arm(1000)
        assert signal.getsignal(signal.SIGALRM) is signal.SIG_DFL
        assert signal.SIGALRM not in signal.pthread_sigmask(signal.SIG_BLOCK, [])
    finally:
        alarm.disarm()
        signal.signal(signal.SIGALRM, before)
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)


@pytest.mark.netns
def test_kill_timer_ends_a_process_that_runs_as_pid_1_in_a_container():
    """The kernel does not apply default signal actions to PID 1."""
    require(os.geteuid() == 0, "root")
    program = (
        "from kvd.cli.when_leader.service import KillTimer\n"
        "KillTimer().arm(0.1)\n"
        "import re; re.match('(a|a)*b', 'a' * 64)"
    )
    namespace = ["unshare", "--pid", "--kill-child", "--mount-proc"]
    command = [*namespace, sys.executable, "-c", program]
    assert subprocess.run(command, timeout=30, check=False).returncode == signal.SIGALRM


def test_kill_timer_uses_the_kernel_interval_timer():
    alarm = KillTimer()
    assert signal.getsignal(signal.SIGALRM) is signal.SIG_DFL
    alarm.arm(1000)
    try:
        assert 900 < signal.getitimer(signal.ITIMER_REAL)[0] <= 1000
    finally:
        alarm.disarm()
    assert signal.getitimer(signal.ITIMER_REAL) == (0.0, 0.0)
