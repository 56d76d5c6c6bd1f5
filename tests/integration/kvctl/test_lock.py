"""``kvctl lock`` and ``put --ttl`` against a real member."""

import json
import os
import signal
import subprocess
import sys
import time
from contextlib import ExitStack

import pytest

from tests.conformance.programs import LONG_TIMEOUTS
from tests.integration.conftest import COMMAND_SECONDS
from tests.support.servers import Implementation, kill_all, single_member, start_all
from tests.unit.cli.kvctl.conftest import run_kvctl

# The child inherits standard output, so the pipe ends only when both have exited.
STUBBORN = "trap 'echo terminated' TERM; (trap '' TERM; echo $ETCD_LOCK_KEY; sleep 600) & wait; wait"  # noqa: E501
# After a loss, SIGKILL follows SIGTERM by a tenth of the TTL. A stall must fit between.
GRACEFUL_TTL = "25"


@pytest.fixture(scope="module")
def member(tmp_path_factory):
    server = single_member(Implementation.KVD, tmp_path_factory.mktemp("lock"))
    try:
        start_all([server])
        yield server
    finally:
        kill_all([server])


@pytest.fixture
def kvctl(member):
    return lambda *words: run_kvctl("--endpoints", member.url, *LONG_TIMEOUTS, *words)


@pytest.fixture
def lock(member):
    """Return a function that starts ``kvctl lock`` without a terminal."""

    def start(*words, variables=os.environ, **options):
        process = subprocess.Popen(
            [sys.executable, "-m", "kvd.cli.kvctl", *LONG_TIMEOUTS, "lock", *words],
            env={**variables} | {"KVCTL_ENDPOINTS": member.url},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            start_new_session=True,
            **options,
        )
        stack.enter_context(process)
        stack.callback(process.kill)
        return process

    with ExitStack() as stack:
        yield start


def finish(process):
    out, err = process.communicate(timeout=COMMAND_SECONDS)
    return process.returncode, out, err


def keys(kvctl, prefix):
    return json.loads(kvctl("get", "--prefix", prefix, "-w", "json").out).get("kvs", [])


def wait_for_keys(kvctl, prefix, count):
    while len(keys(kvctl, prefix)) != count:
        time.sleep(0.05)


def test_command_gets_its_options_and_token_and_sets_the_exit_status(lock, kvctl):
    script = 'echo "$ETCD_LOCK_REV $*"; read _; exit 7'
    holder = lock("/a", "--ttl", "1m", "sh", "-c", script, "sh", "--ttl", "--", "-h")
    line = holder.stdout.readline()
    (key,) = keys(kvctl, "/a/")
    assert line == f"{key['create_revision']} --ttl -- -h\n"
    status, out, err = finish(holder)
    assert (status, out) == (7, "")
    assert err.startswith("Warning: --ttl is passed to sh; ")
    assert keys(kvctl, "/a/") == []


def test_contenders_wait_give_up_or_withdraw(lock, kvctl):
    holder = lock("/b")
    assert holder.stdout.readline().startswith("/b/")
    busy = "Error: another client holds the lock /b\n"
    assert finish(lock("--wait", "0", "/b", "echo", "ran")) == (75, "", busy)
    waiter, impatient = lock("/b", "echo", "ran"), lock("--ttl", "1h", "/b", "echo")
    wait_for_keys(kvctl, "/b/", 3)
    impatient.terminate()
    assert finish(impatient) == (128 + signal.SIGTERM, "", "")
    assert (len(keys(kvctl, "/b/")), waiter.poll()) == (2, None)
    holder.terminate()
    assert finish(waiter) == (0, "ran\n", "")


def test_sigterm_is_forwarded_and_the_lock_is_held_until_the_command_exits(lock, kvctl):
    script = "trap 'echo stopping; read _; exit 3' TERM; (echo; sleep 600) & wait"
    holder = lock("/c", "sh", "-c", script)
    holder.stdout.readline()
    holder.terminate()
    assert holder.stdout.readline() == "stopping\n"
    assert len(keys(kvctl, "/c/")) == 1
    assert finish(holder) == (3, "", "")


def test_lock_is_held_while_children_clean_up_after_a_forwarded_signal(lock):
    # The child outlives its shell, and then checks whether the lock is still held.
    kvctl = f"{sys.executable} -m kvd.cli.kvctl {' '.join(LONG_TIMEOUTS)}"
    check = f"sleep 0.3; {kvctl} get --keys-only $ETCD_LOCK_KEY"
    child = f"trap '{check}' TERM; (echo $ETCD_LOCK_KEY; exec sleep 600) & wait"
    holder = lock("/i", "sh", "-c", f"({child}) & wait")
    key = holder.stdout.readline().strip()
    holder.terminate()
    status, out, _ = finish(holder)
    assert (status, out.split()) == (128 + signal.SIGTERM, [key])


def test_child_that_ignores_a_forwarded_signal_does_not_outlive_the_lock(lock):
    child = "trap '' TERM; echo; sleep 600"
    holder = lock("--ttl", "5", "/j", "sh", "-c", f"({child}) & wait")
    holder.stdout.readline()
    holder.terminate()
    assert finish(holder)[:2] == (128 + signal.SIGTERM, "")


def test_command_that_ends_before_the_next_renewal_does_not_hide_a_loss(
    lock, kvctl, tmp_path
):
    script = f'echo "$ETCD_LOCK_KEY"; until [ -e {tmp_path}/end ]; do sleep 0.05; done'
    holder = lock("--ttl", "3600", "/unnoticed", "sh", "-c", script)
    kvctl("del", holder.stdout.readline().strip())
    (tmp_path / "end").touch()
    error = "Error: the lock /unnoticed was lost: the key expired or was deleted\n"
    assert finish(holder) == (76, "", error)


def test_lost_lock_stops_the_command_and_its_children(lock, kvctl):
    holder = lock("--ttl", GRACEFUL_TTL, "/d", "sh", "-c", STUBBORN)
    kvctl("lease", "revoke", holder.stdout.readline().strip().removeprefix("/d/"))
    status, out, err = finish(holder)
    assert (status, out) == (76, "terminated\n")
    assert err.startswith("Error: the lock /d was lost: ")


def test_children_may_clean_up_after_a_loss_even_if_their_shell_exits(lock, kvctl):
    child = "trap 'sleep 0.1; echo clean' TERM; echo $ETCD_LOCK_KEY; sleep 600 & wait"
    holder = lock("--ttl", GRACEFUL_TTL, "/h", "sh", "-c", f"({child}) & wait")
    kvctl("lease", "revoke", holder.stdout.readline().strip().removeprefix("/h/"))
    assert finish(holder)[:2] == (76, "clean\n")


def test_command_and_its_children_die_with_kvctl(lock):
    holder = lock("/e", "sh", "-c", STUBBORN)
    holder.stdout.readline()
    holder.kill()
    assert finish(holder) == (-signal.SIGKILL, "", "")


@pytest.mark.parametrize(
    ("wrapper", "end", "status"),
    [
        ("timeout 600", "signal", 128 + signal.SIGTERM),
        ("setsid --fork", "signal", 128 + signal.SIGTERM),
        ("setsid --fork", "loss", 76),
        ("setsid --fork", "kill", -signal.SIGKILL),
        ("setsid --fork", "kill-guard", 128 + signal.SIGKILL),
    ],
)
def test_descendant_in_another_process_group_does_not_outlive_the_lock(
    lock, kvctl, wrapper, end, status
):
    work = "echo $ETCD_LOCK_KEY $PPID; exec sleep 600"
    script = f'{wrapper} sh -c "{work}"; sleep 600'
    # Only a loss needs a short TTL, which a stall of the machine could exceed.
    ttl = "5" if end == "loss" else "1h"
    holder = lock("--ttl", ttl, f"/{end}", "sh", "-c", script)
    key, guard = holder.stdout.readline().split()
    {
        "signal": holder.terminate,
        "loss": lambda: kvctl("lease", "revoke", key.rpartition("/")[2]),
        "kill": lambda: os.killpg(holder.pid, signal.SIGKILL),
        "kill-guard": lambda: os.kill(int(guard), signal.SIGKILL),
    }[end]()
    # The output ends only when the descendant has exited.
    assert finish(holder)[0] == status


@pytest.mark.parametrize("wrapper", ["", "timeout 600"])
def test_lock_is_held_for_a_background_process_but_not_for_a_daemon(
    lock, kvctl, wrapper
):
    daemon = "setsid --fork sh -c 'echo $$; exec sleep 600 >&- 2>&-'"
    # The work continues only after the command has exited.
    work = "while kill -0 $1 2>&-; do sleep 0.3; done; echo; read _ <&3; echo finished"
    script = f"{daemon} | cat; exec 3<&0; {wrapper} sh -c '{work}' sh $$ & exit 7"
    holder = lock("/k", "sh", "-c", script)
    pid = int(holder.stdout.readline())
    try:
        holder.stdout.readline()
        assert len(keys(kvctl, "/k/")) == 1
        status, out, err = finish(holder)
        assert (status, out, keys(kvctl, "/k/")) == (7, "finished\n", [])
        assert err.endswith(f"kvctl: leaving daemons running: sleep ({pid})\n")
    finally:
        os.kill(pid, signal.SIGKILL)  # This fails if the daemon has not survived.


def test_zombie_of_a_daemon_does_not_keep_the_lock(lock):
    daemon = "import os, time; os.fork() or os._exit(0); os.setsid(); time.sleep(600)"
    script = f"{sys.executable} -c '{daemon}' >/dev/null 2>&1 & echo $!"
    status, out, _ = finish(lock("/m", "sh", "-c", script))
    os.kill(int(out), signal.SIGKILL)
    assert status == 0


@pytest.mark.parametrize("locale", [{}, {"LC_CTYPE": "C"}, {"LC_CTYPE": "C.UTF-8"}])
def test_command_gets_exactly_the_callers_environment(lock, member, locale):
    variables = {"PYTHONPATH": os.environ.get("PYTHONPATH", ""), **locale}
    _, out, _ = finish(lock("/n", "/usr/bin/env", variables=variables))
    found = dict(line.split("=", 1) for line in out.splitlines())
    del found["ETCD_LOCK_KEY"], found["ETCD_LOCK_REV"]
    assert found == variables | {"KVCTL_ENDPOINTS": member.url}


def test_command_gets_exactly_the_callers_descriptors(lock):
    with open(os.devnull, "rb") as file:
        holder = lock("/o", "sh", "-c", "ls /proc/$$/fd; :", pass_fds=[file.fileno()])
        assert {*map(int, finish(holder)[1].split())} == {0, 1, 2, file.fileno()}


def test_command_gets_the_input_that_follows_the_password(lock):
    holder = lock("--user", "ann", "/l", "cat")
    assert holder.communicate("secret\ndata\n", COMMAND_SECONDS) == ("data\n", "")


def test_missing_command_is_reported_and_the_lock_released(lock, kvctl):
    error = "Error: cannot run /none: no such file or directory\n"
    assert finish(lock("/f", "/none")) == (127, "", error)
    assert keys(kvctl, "/f/") == []


def test_lock_does_not_wait_for_a_wrong_endpoint(lock):
    status, out, err = finish(lock("--endpoints", "127.0.0.1:1", "/g", "echo", "ran"))
    assert (status, out, "connection refused" in err) == (1, "", True)


def test_put_with_a_ttl_attaches_a_lease(kvctl):
    assert kvctl("put", "/ttl", "x", "--ttl", "2m") == (0, "OK\n", "")
    (key,) = keys(kvctl, "/ttl")
    described = kvctl("lease", "timetolive", f"{key['lease']:x}").out
    assert "TTL(120s)" in described or "TTL(121s)" in described
    kvctl("put", "/ttl", "--from-revision", str(key["mod_revision"]), "--ttl", "60")
    assert keys(kvctl, "/ttl")[0]["lease"] != key["lease"]


def test_puts_with_similar_ttls_share_leases(kvctl):
    for number in range(3):
        kvctl("put", f"/shared/{number}", "x", "--ttl", str(86400 + number))
    leases = [key["lease"] for key in keys(kvctl, "/shared")]
    assert len(set(leases)) < len(leases) == 3


@pytest.mark.parametrize("flags", ["0", "-1", "1.5s", "soon", "5 --lease 7"])
def test_put_with_an_invalid_ttl_writes_nothing(kvctl, flags):
    status, _, err = kvctl("put", "/bad", "x", "--ttl", *flags.split())
    assert (status, "--ttl" in err, keys(kvctl, "/bad")) == (128, True, [])
