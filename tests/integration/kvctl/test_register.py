"""``kvctl register`` with real programs and signals."""

import fcntl
import os
import signal
import subprocess
import sys
import termios
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.conformance.programs import LONG_TIMEOUTS
from tests.integration.conftest import COMMAND_SECONDS, require, run
from tests.support.pages import named_block
from tests.support.polling import until
from tests.support.servers import (
    Implementation,
    free_ports,
    kill_all,
    missing_tools,
    single_member,
    start_all,
)
from tests.unit.cli.kvctl.conftest import run_kvctl

# Prints the name of each signal, and exits with 7 when its input ends.
PROGRAM = """
import os, select, signal
for name in "TERM INT QUIT HUP USR1 USR2".split():
    line = f"{name}\\n".encode()
    signal.signal(getattr(signal, f"SIG{name}"), lambda *_, it=line: os.write(1, it))
print("started", flush=True)
# Python would not handle a signal that came just before a blocking read.
while not select.select([0], [], [], 0.01)[0]:
    pass
os._exit(7)
"""
ECHO = ("--", sys.executable, "-S", "-c", PROGRAM)
HEALTHY = ("a:80", "--check", "true")
# timeout(1) leaves the process group of the check, and the first sleep its parent.
HANG = "(sleep 600 & echo $! >>pids); timeout 600 sleep 600 & echo $! $$ >>pids; wait"
# Leaves orphans outside its process group: one in a new session, and one that has
# dropped its environment.
ESCAPE = (
    "setsid -f sh -c 'echo $$ >>pids; exec sleep 600'; "
    "(env -i timeout 600 sh -c 'echo $$ >>pids; exec sleep 600' &); "
    "until [ $(cat pids 2>/dev/null | wc -l) -ge 2 ]; do sleep 0.01; done"
)


@pytest.fixture(scope="module")
def member(tmp_path_factory):
    server = single_member(Implementation.KVD, tmp_path_factory.mktemp("register"))
    try:
        start_all([server])
        yield server
    finally:
        kill_all([server])


class Instance:
    """A ``kvctl register`` process, by default without a terminal."""

    def __init__(self, url, directory, words, **options):
        self.url, self.key = url, f"/services/{directory.name}/1"
        self.log = directory / "log"
        command = [sys.executable, "-m", "kvd.cli.kvctl", *LONG_TIMEOUTS, "register"]
        with self.log.open("w") as log:
            self.process = subprocess.Popen(
                [*command, self.key, "--interval", "50ms", *words],
                env=os.environ | {"KVCTL_ENDPOINTS": url},
                cwd=directory,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                text=True,
                start_new_session=True,
                **options,
            )

    def is_listed(self):
        done = run_kvctl("--endpoints", self.url, *LONG_TIMEOUTS, "get", self.key)
        assert done.status == 0
        return bool(done.out)

    def wait_for_log(self, text):
        until(lambda: text in self.log.read_text(), self.log.read_text)

    def wait_until_registered(self):
        self.wait_for_log("kvctl: registered")
        assert self.is_listed()

    def line(self):
        return self.process.stdout.readline().strip()

    def finish(self):
        """End the program's input, and return the status and the remaining output."""
        out, _ = self.process.communicate(timeout=COMMAND_SECONDS)
        return self.process.returncode, out


@pytest.fixture
def register(member, tmp_path):
    def start(*words, url=member.url, **options):
        instance = Instance(url, tmp_path, words, **options)
        stack.enter_context(instance.process)
        stack.callback(instance.process.kill)
        return instance

    with ExitStack() as stack:
        yield start


def recorded_pids(directory, count):
    """Wait until the processes have written so many IDs, and return those."""
    file = directory / "pids"
    until(lambda: file.exists() and len(file.read_text().split()) >= count)
    return file.read_text().split()[:count]


def states(pids):
    """Return the state of each process that still exists. A zombie's is Z."""
    found = []
    for pid in pids:
        try:
            found.append(Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2][0])
        except FileNotFoundError, ProcessLookupError:
            continue
    return found


@pytest.mark.parametrize("name", ["TERM", "INT", "QUIT"])
def test_program_gets_a_stop_signal_only_after_it_is_unlisted(register, name):
    instance = register(*HEALTHY, "--drain", "100ms", *ECHO)
    assert instance.line() == "started"
    instance.wait_until_registered()
    instance.process.send_signal(getattr(signal, f"SIG{name}"))
    assert (instance.line(), instance.is_listed()) == (name, False)
    instance.process.terminate()
    assert instance.line() == "TERM"
    assert instance.finish() == (7, "")


def test_reload_signals_pass_at_once_and_nothing_shortens_the_drain(register):
    instance = register(*HEALTHY, "--drain", "1h", *ECHO)
    instance.line()
    instance.wait_until_registered()
    instance.process.send_signal(signal.SIGHUP)
    assert (instance.line(), instance.is_listed()) == ("HUP", True)
    instance.process.terminate()
    until(lambda: not instance.is_listed())
    for name in ("USR1", "USR2"):
        instance.process.terminate()
        instance.process.send_signal(getattr(signal, f"SIG{name}"))
        assert instance.line() == name
    assert instance.finish() == (7, "")


def test_failing_check_does_not_stop_the_program_and_needs_no_drain(register):
    instance = register("a:80", "--check", "no-such-check", "--drain", "1h", *ECHO)
    instance.line()
    instance.wait_for_log("status 127; give the full path of an executable program")
    instance.process.terminate()
    assert (instance.line(), instance.finish()) == ("TERM", (7, ""))


def test_program_starts_and_stops_while_the_cluster_is_down(register):
    url = f"http://127.0.0.1:{free_ports(1)[0]}"
    instance = register(*HEALTHY, "--drain", "1h", *ECHO, url=url)
    assert instance.line() == "started"
    instance.wait_for_log("hint: check that a member is running")
    instance.process.terminate()
    assert (instance.line(), instance.finish()) == ("TERM", (7, ""))


def test_only_the_command_gets_the_signal_and_its_leftovers_are_stopped(
    register, tmp_path
):
    polite = "trap 'echo leftover; exit' TERM; sleep 600 & echo $! >>pids; wait"
    stubborn = "trap '' TERM; exec setsid sh -c 'echo $$ >>pids; exec sleep 600'"
    script = f"({polite}) & ({stubborn}) & trap 'echo main; read _; exit 3' TERM; wait"
    instance = register(*HEALTHY, "--drain", "0s", "--", "sh", "-c", script)
    pids = recorded_pids(tmp_path, 2)
    instance.wait_until_registered()
    instance.process.terminate()
    assert (instance.line(), len(states(pids))) == ("main", 2)
    assert (instance.finish(), states(pids)) == ((3, "leftover\n"), [])
    instance.wait_for_log("COMMAND must stay in the foreground")


def test_program_that_exits_is_unlisted_without_a_drain(register):
    instance = register("a:80", "--check", "echo noise", "--drain", "1h", *ECHO)
    instance.wait_until_registered()
    assert (instance.finish(), instance.is_listed()) == ((7, "started\n"), False)


def test_hanging_check_unlists_the_program_and_is_killed_and_reaped(register, tmp_path):
    check = f"test -e hang || exit 0; {HANG}"
    instance = register("a:80", "--check", check, "--ttl", "2", *ECHO)
    instance.wait_for_log("kvctl: registered")
    (tmp_path / "hang").touch()
    instance.wait_for_log("--check timed out")
    until(lambda: not instance.is_listed())
    until(lambda: not states(recorded_pids(tmp_path, 6)))
    (tmp_path / "hang").unlink()
    until(instance.is_listed)
    assert instance.finish() == (7, "started\n")


@pytest.mark.parametrize("name", ["TERM", "INT", "QUIT", "HUP"])
def test_signal_without_a_command_ends_a_check_and_gives_0(register, tmp_path, name):
    check = f"mkdir once && exit 0; {HANG}"
    instance = register("a:80", "--check", check, "--ttl", "1h", "--drain", "10ms")
    instance.wait_until_registered()
    pids = recorded_pids(tmp_path, 3)
    instance.process.send_signal(getattr(signal, f"SIG{name}"))
    assert (instance.finish(), instance.is_listed()) == ((0, ""), False)
    until(lambda: set(states(pids)) <= {"Z"})


@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGALRM])
def test_killed_kvctl_takes_the_program_and_the_check_with_it(
    register, tmp_path, number
):
    sleeper = "sleep 600 & echo $! $$ >>pids; wait"
    words = ("--check", sleeper, "--ttl", "1h", "--", "sh", "-c", sleeper)
    instance = register("a:80", *words)
    pids = recorded_pids(tmp_path, 4)
    instance.process.send_signal(number)
    until(lambda: set(states(pids)) <= {"Z"})


@pytest.mark.parametrize("ending", ["true", "sleep 600"], ids=["passes", "hangs"])
def test_orphans_of_a_check_are_killed_and_those_of_the_program_are_not(
    register, tmp_path, ending
):
    check = f"mkdir once 2>/dev/null || exit 0; {ESCAPE}; {ending}"
    program = "setsid -f sh -c 'echo $$; exec sleep 600'; read _"
    instance = register(
        "a:80", "--check", check, "--ttl", "4", "--", "sh", "-c", program
    )
    daemon, pids = instance.line(), recorded_pids(tmp_path, 2)
    instance.wait_for_log("kvctl: registered")
    assert set(states(pids)) <= {"Z"}
    assert states([daemon]) in (["S"], ["R"], ["D"])
    assert "Killed" not in instance.log.read_text()


def test_killed_kvctl_takes_a_check_outside_its_process_group_with_it(
    register, tmp_path
):
    sleeper = "sh -c 'echo $$ >>pids; exec sleep 600'"
    check = f"setsid -f {sleeper}; timeout 600 {sleeper}"
    instance = register("a:80", "--check", check, "--ttl", "1h")
    pids = recorded_pids(tmp_path, 2)
    instance.process.kill()
    until(lambda: set(states(pids)) <= {"Z"})


def test_unexpected_error_in_the_checks_stops_the_program_and_gives_1(member):
    script = (
        "import sys; from kvd.cli.kvctl import __main__, children; "
        "children.finish_shell = None; sys.exit(__main__.main())"
    )
    words = ("--endpoints", member.url, *LONG_TIMEOUTS, "register", "/s/crash/1")
    done = run(sys.executable, "-c", script, *words, *HEALTHY, "--", "sleep", "600")
    assert (done.returncode, "unexpected error" in done.stderr) == (1, True), (
        done.stderr
    )


def test_longest_ttl_works(register):
    register(*HEALTHY, "--ttl", "9000000000").wait_until_registered()


def test_stuck_reader_of_the_log_does_not_unlist_the_program(register, tmp_path):
    os.mkfifo(tmp_path / "log")
    with open(os.open(tmp_path / "log", os.O_RDONLY | os.O_NONBLOCK)):
        check = "head -c 1000000 /dev/zero >&2 && echo $$ >>pids"
        instance = register("a:80", "--check", check, "--drain", "0s")
        recorded_pids(tmp_path, 6)
        until(instance.is_listed)
        instance.process.terminate()
        assert (instance.finish(), instance.is_listed()) == ((0, ""), False)


def test_errors_of_the_check_reach_the_log(register):
    register("a:80", "--check", "echo no disk >&2; false").wait_for_log("no disk\n")


def test_drain_and_return_are_announced(register):
    def kvctl(command):
        words = ("--endpoints", instance.url, *LONG_TIMEOUTS, command, instance.key)
        assert run_kvctl(*words).status == 0

    instance = register(*HEALTHY, "--ttl", "9")
    instance.wait_until_registered()
    kvctl("drain")
    instance.wait_for_log(f"kvctl: {instance.key} is drained until kvctl undrain")
    kvctl("undrain")
    instance.wait_for_log(f"'maintenance'\nkvctl: registered {instance.key}")


def test_key_of_a_killed_kvctl_expires(register):
    instance = register(*HEALTHY, "--ttl", "2")
    instance.wait_for_log("kvctl: registered")
    instance.process.kill()
    until(lambda: not instance.is_listed())


@pytest.mark.parametrize("is_typed", [True, False])
def test_program_on_a_terminal_gets_sigint_exactly_once(register, is_typed):
    keyboard, terminal = os.openpty()
    with ExitStack() as stack:
        stack.callback(os.close, keyboard)
        stack.callback(os.close, terminal)
        instance = register(
            *HEALTHY,
            *("--drain", "0s", *ECHO),
            preexec_fn=lambda: fcntl.ioctl(terminal, termios.TIOCSCTTY, 0),
            pass_fds=[terminal],
        )
        instance.line()
        instance.wait_until_registered()
        if is_typed:
            os.write(keyboard, b"\x03")
        else:
            instance.process.send_signal(signal.SIGINT)
        assert instance.line() == "INT"
        instance.wait_for_log("unregistering")
        instance.process.terminate()
        assert (instance.line(), instance.finish()) == ("TERM", (7, ""))


@pytest.mark.system
def test_unit_of_the_tutorial_is_accepted_by_systemd(tmp_path):
    require(not missing_tools("systemd-analyze"), "systemd-analyze (Debian: systemd)")
    text = named_block("docs/tutorials/service-discovery.rst", "unit").text
    # systemd-analyze checks that the executable exists.
    unit = tmp_path / "hello.service"
    unit.write_text(text.replace("/opt/kvd/bin/kvctl", sys.executable))
    done = run("systemd-analyze", "verify", str(unit))
    assert (done.returncode, "hello" in done.stderr) == (0, False), done.stderr
