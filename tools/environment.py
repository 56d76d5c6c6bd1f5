"""
Creates the virtual environment in which ``make`` runs kvd and its tests.

``make`` runs this script with any available Python, even one that is too old for kvd::

    python3 tools/environment.py .venv [EXTRA ...]

The ``PYTHON`` environment variable selects the interpreter. An existing environment is
recreated if it is incomplete, has been moved, or its interpreter is missing or too old.
Finally, the script writes the environment's path and interpreter to the file ``made``,
which ``make`` checks to decide whether to run it again.
"""

from __future__ import annotations  # noqa: TID251 -- runs on an older Python

import fcntl
import json
import os
import shutil
import subprocess
import sys
from typing import Any

OLDEST = (3, 15)
CONSTRAINTS = "constraints.txt"
CANDIDATES = (
    "python3",
    "/usr/bin/python3",
    *(f"python3.{minor}" for minor in range(19, OLDEST[1] - 1, -1)),
)
# Skipped when precompiling: other packages' tests and rarely imported code, which are
# two fifths of the installed lines.
NEVER_IMPORTED = (
    r"site-packages/(.*/tests?|mypyc?|pip|pygments/lexers|playwright/async_api)/"
)
# An interpreter built with profile-guided optimization uses about a sixth less CPU.
# Distributions build theirs that way; other builds need --enable-optimizations.
PROBE = """
import json, os, sys, sysconfig
try:
    import ensurepip, venv
except ImportError:
    complete = False
else:
    complete = True
options = sysconfig.get_config_var("CONFIG_ARGS") or ""
print(json.dumps({
    # A link may be in a home directory, which a member cannot read after twistd --uid.
    "path": os.path.realpath(sys.executable),
    "version": sys.version_info[:2],
    "complete": complete,
    "optimized": "--enable-optimizations" in options or sys.prefix == "/usr",
}))
"""


class SetupError(Exception):
    """The environment cannot be created. The message says what to install."""


def probe_interpreter(python: str) -> dict[str, Any] | None:
    """
    Return an interpreter's path, version and features, or None if it does not run.
    """
    try:
        output_text = subprocess.run(
            [python, "-c", PROBE],
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            check=False,
        ).stdout
        about: dict[str, Any] = json.loads(output_text.decode())
    except (OSError, ValueError):
        return None
    return about


def choose_interpreter(wanted: str) -> str:
    """
    Return the interpreter for a new environment: ``wanted``, or the best one installed.

    :raises SetupError: no Python 3.15 or newer can create virtual environments.
    """
    found = [
        candidate
        for candidate in map(probe_interpreter, [wanted] if wanted else CANDIDATES)
        if candidate
    ]
    recent = [candidate for candidate in found if tuple(candidate["version"]) >= OLDEST]
    complete = [candidate for candidate in recent if candidate["complete"]]
    if complete:
        return str(
            max(complete, key=lambda candidate: bool(candidate["optimized"]))["path"]
        )
    if recent:
        major, minor = recent[0]["version"]
        raise SetupError(
            f"{recent[0]['path']} cannot create virtual environments: "
            "install python3-venv "
            f"(as root on Debian or Ubuntu: apt-get install python{major}.{minor}-venv)"
        )
    name = wanted or "python3"
    have = f"{name} is missing"
    if found:
        major, minor = found[0]["version"]
        have = f"{found[0]['path']} is {major}.{minor}"
    raise SetupError(
        f"kvd needs Python 3.15 or newer, but {have}; install it as README.rst shows, "
        "or select it: make run PYTHON=/path/to/python3.15"
    )


def is_usable(directory: str, wanted: str) -> bool:
    """Return whether an environment is complete, unmoved and has a suitable Python."""
    python = os.path.join(directory, "bin", "python")
    own = probe_interpreter(python)
    if own is None or tuple(own["version"]) < OLDEST:
        return False
    if wanted and not os.path.samefile(shutil.which(wanted) or os.devnull, python):
        return False
    try:
        # venv writes this file last, so it is missing after an interruption.
        with open(os.path.join(directory, "bin", "activate")) as file:
            made_here = os.path.realpath(directory) in file.read()
    except FileNotFoundError:
        return False
    return made_here and run([python, "-m", "pip", "--version"], os.devnull)


def run(command: list[str], log: str) -> bool:
    """
    Run a command, appending its output to a log file. Return whether it succeeded.
    """
    with open(log, "ab") as output:
        done = subprocess.run(
            command, stdout=output, stderr=subprocess.STDOUT, check=False
        )
    return done.returncode == 0


def create_environment(directory: str, wanted: str, extras: list[str]) -> None:
    """
    Create or repair the environment, and install kvd in editable mode with extras.

    The dependencies get the versions that ``constraints.txt`` pins.

    :raises SetupError: there is no suitable interpreter, or pip failed.
    """
    made = os.path.join(directory, "made")
    if os.path.exists(made):
        os.remove(made)
    if not is_usable(directory, wanted):
        interpreter = choose_interpreter(wanted)
        print(f"creating a virtual environment in {directory} with {interpreter}")
        shutil.rmtree(directory, ignore_errors=True)
        done = subprocess.run(
            [interpreter, "-m", "venv", directory],
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            check=False,
        )
        if done.returncode:
            output_text = done.stdout.decode(errors="replace")
            raise SetupError(
                f"{output_text}\ncannot create {directory}; see the output above"
            )
    suffix = f"[{','.join(extras)}]" if extras else ""
    print(f"installing kvd{suffix} into {directory} ...", flush=True)
    python = os.path.join(directory, "bin", "python")
    log = os.path.join(directory, "install.log")
    pip = [python, "-m", "pip", "install", "-q", "--no-compile", "-c", CONSTRAINTS]
    kvd = ["--no-build-isolation", "-e", f".{suffix}"]
    if not (run([*pip, "setuptools>=77"], log) and run([*pip, *kvd], log)):
        with open(log, errors="replace") as file:
            raise SetupError(f"{file.read()}\ncannot install kvd; see the output above")
    # Precompile on all cores, which pip cannot. Failures for some files are harmless.
    compileall = [python, "-m", "compileall", "-q", "-j", "0", "-x", NEVER_IMPORTED]
    run([*compileall, os.path.join(directory, "lib")], log)
    with open(made, "w") as file:
        file.write(f"{os.path.realpath(directory)} {os.path.realpath(python)}")


if __name__ == "__main__":
    try:
        # Parallel make may need two sets of extras, but pip must not run twice at once.
        with open(__file__, "r+") as lock:  # NFS locks only what is open for writing.
            fcntl.flock(lock, fcntl.LOCK_EX)
            create_environment(sys.argv[1], os.environ.get("PYTHON", ""), sys.argv[2:])
    except KeyboardInterrupt:
        sys.exit("interrupted; run make again to resume")
    except (SetupError, subprocess.CalledProcessError) as error:
        sys.exit(str(error))
