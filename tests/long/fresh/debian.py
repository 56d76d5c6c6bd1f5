"""Minimal Debian root file systems, and a reader who types commands in one."""

import os
import shutil
import subprocess
from itertools import count
from pathlib import Path

import pytest

from tests.support.docs_runner import PORTS, DocsRunner
from tests.support.pages import ROOT, Line
from tests.support.pythons import PYTHON_VERSION
from tests.support.servers import missing_tools
from tests.support.terminals import BackgroundProcess, Terminal
from tests.support.variables import download_environment

RELEASES = ("trixie", "bookworm")
# All that make run and make test may need, besides Python.
PREREQUISITES = "make,git,ca-certificates"
PYTHON_PREFIX = "/opt/python"
# The manual also uses curl and etcdctl, and the machines use systemd. The package of
# 27.2.6 is built with Debian's Python.
PACKAGES = f"{PREREQUISITES},curl,etcd-client,systemd-sysv,dbus,python3-venv"
# Pass on the variables that this machine needs to reach package servers.
PASSED = {
    *("PIP_CERT", "PIP_INDEX_URL", "SSL_CERT_FILE"),
    *("HTTP_PROXY", "HTTPS_PROXY", "http_proxy", "https_proxy"),
}
AUTHORITIES = "etc/ssl/certs/ca-certificates.crt"
AS_KVD = "setpriv --reuid kvd --regid kvd --clear-groups env"
INSTALL_SECONDS = 3600  # allows for a slow network and a busy CPU


class FreshInstallReader(DocsRunner):
    """
    Follows the documentation in a clean root file system, on the documented ports.

    :param enter: the command prefix that runs a command in that root.
    :param home: the user's home directory, which contains a clone of the project.
    """

    def __init__(self, root: Path, enter: list[str], home: str, logs: Path) -> None:
        self._enter = enter
        self._home = home
        self.directory = root / home[1:] / "kvd"
        self.ports = {port: port for port in PORTS}
        self.servers = []
        self.waiting = []
        self.environment = dict(os.environ)
        self._logs = count()
        self._log_directory = logs
        self.terminal = Terminal(root, self.environment, self._log(), self.shell())

    def shell(self) -> list[str]:
        passed = [
            f"{name}={text}"
            for name, text in download_environment().items()
            if name in PASSED
        ]
        fresh = [
            "env",
            "-i",
            f"--chdir={self._home}/kvd",
            "PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
            f"HOME={self._home}",
            "LANG=C.UTF-8",
        ]
        return [*self._enter, *fresh, *passed, "bash"]

    def start(self, command: str, **environment: str) -> BackgroundProcess:
        running = self._run(Line(command), environment)
        self.servers.append(running)
        return running

    def _log(self) -> Path:
        return self._log_directory / f"log{next(self._logs)}"


def run(*command: object) -> None:
    subprocess.run(
        list(map(str, command)),
        check=True,
        stdout=subprocess.DEVNULL,
        env=download_environment(),
    )


def chroot(root: Path, user: str) -> list[str]:
    """
    Return the command prefix that runs a command in ``root`` as ``user``.

    Only that command sees the mounts. If one outlived a test, pytest would delete the
    host's devices along with the temporary directory.
    """
    script = 'mount --rbind /proc "$0/proc"; mount --rbind /dev "$0/dev"; exec "$@"'
    with_mounts = ["unshare", "--mount", "bash", "-ec", script, str(root)]
    return [*with_mounts, "chroot", f"--userspec={user}", str(root)]


def bare_debian(release: str, packages: str, root: Path) -> Path:
    """Create a minimal Debian root without Python, with clones for root and a user."""
    if os.geteuid() != 0 or missing_tools("debootstrap"):
        pytest.skip("needs root and debootstrap")
    run("debootstrap", "--variant=minbase", f"--include={packages}", release, root)
    shutil.copy(f"/{AUTHORITIES}", root / AUTHORITIES)
    # Debian's installer creates /etc/hosts, but debootstrap does not.
    (root / "etc/hosts").write_text("127.0.0.1 localhost\n")
    root.chmod(0o755)  # non-root users need access too
    run("chroot", root, "useradd", "--create-home", "--shell", "/bin/bash", "reader")
    for home in ("root", "home/reader"):
        run("git", "clone", "-q", ROOT, root / home / "kvd")
    run("chroot", root, "chown", "-R", "reader:", "/home/reader")
    return root


def clean_debian(release: str, packages: str, root: Path) -> Path:
    """Create a minimal Debian root, and add the Python of kvd's packages."""
    if missing_tools("micromamba"):
        pytest.skip("needs micromamba")
    bare_debian(release, packages, root)
    run("bash", ROOT / "tools/install_python.sh", root, PYTHON_PREFIX)
    name = f"python{PYTHON_VERSION}"  # the README does not link a python3 either
    (root / "usr/local/bin" / name).symlink_to(f"{PYTHON_PREFIX}/bin/{name}")
    shutil.copy(shutil.which("micromamba"), root / "usr/local/bin")
    return root
