"""Keeps the user's environment variables from configuring what the tests run."""

import atexit
import json
import os
import re
import shutil
import tempfile

# The variables of kvd, etcd and their tools, of S3 clients, of systemd, and those that
# change the look of a program's output.
_SETTING = re.compile(
    r"(ETCD|KVD_|KVCTL_|AWS_).*|NOTIFY_SOCKET|JOURNAL_STREAM"
    r"|(FORCE|NO)_COLOR|PYTHON_COLORS|TTY_COMPATIBLE|COLUMNS|LINES"
)
# A variable, so that the workers of pytest-xdist inherit it.
_SAVED_PROXIES = "TEST_SAVED_PROXIES"


def remove_user_settings() -> None:
    """Remove all settings and proxies from this process's environment."""
    proxies = {}
    for name in list(os.environ):
        if name.lower().endswith("_proxy"):
            proxies[name] = os.environ.pop(name)
        elif _SETTING.fullmatch(name):
            del os.environ[name]
    os.environ.setdefault(_SAVED_PROXIES, json.dumps(proxies))
    os.environ["TERM"] = "xterm"  # A dumb terminal gets no progress bars.
    # Members would otherwise record their mount points in the user's home directory.
    os.environ["XDG_STATE_HOME"] = state = tempfile.mkdtemp(prefix="kvd-state-")
    atexit.register(shutil.rmtree, state, ignore_errors=True)


def download_environment() -> dict[str, str]:
    """Return the environment with the user's proxies, for installing packages."""
    return os.environ | json.loads(os.environ[_SAVED_PROXIES])
