"""Tests kvctl's thread pool, in processes of their own."""

import os
import subprocess
import sys

import pytest

from tests.integration.conftest import require
from tests.support.polling import WAIT_TIMEOUT_SECONDS


def run(program, *prefix):
    """Run a Python program that uses ``JobPool``, and return all its output."""
    imports = "import threading; from kvd.cli.kvctl.jobs import JOBS_MAX, JobPool"
    done = subprocess.run(
        [*prefix, sys.executable, "-c", f"{imports}\n{program}"],
        capture_output=True,
        text=True,
        timeout=WAIT_TIMEOUT_SECONDS,
        check=False,
    )
    return done.stdout + done.stderr


def test_jobs_run_concurrently_and_return_their_results_in_order():
    program = """
barrier = threading.Barrier(JOBS_MAX)
def job(number):
    barrier.wait()
    return number
numbers = [*range(2 * JOBS_MAX)]
print(JobPool().map(job, numbers) == numbers)
"""
    assert run(program) == "True\n"


def test_timeout_of_a_job_is_raised_by_the_function_that_waits_for_it():
    program = """
def job():
    raise TimeoutError("no response")
try:
    JobPool().submit(job)()
except TimeoutError as error:
    print(error)
"""
    assert run(program) == "no response\n"


def test_unfinished_job_does_not_keep_the_process_alive():
    assert run("JobPool().submit(threading.Event().wait)") == ""


@pytest.mark.netns
def test_kvctl_needs_no_shared_memory():
    require(os.geteuid() == 0, "root")
    script = 'mount -t tmpfs -o ro none /dev/shm && exec "$0" "$@"'
    program = """
import sys
from kvd.cli.kvctl.program import main
sys.argv[1:] = "--endpoints", "unix:///none", "status"
main()
"""
    assert "unix:///none" in run(program, "unshare", "--mount", "sh", "-c", script)
