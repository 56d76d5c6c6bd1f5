"""Installs a wheel away from the checkout, and runs its programs as a user would."""

import os
import subprocess
import sys
from pathlib import Path

from tests.support.pages import ROOT, Line
from tests.support.polling import WAIT_TIMEOUT_SECONDS
from tests.support.servers import HOST, free_ports
from tests.support.terminals import BackgroundProcess, kill
from tests.support.variables import download_environment

CONFIGURATION = """\
data-dir: data
listen-client-urls: {url}
advertise-client-urls: {url}
listen-peer-urls: {peer_url}
initial-advertise-peer-urls: {peer_url}
initial-cluster: default={peer_url}
client-transport-security:
  cert-file: certificates/server.pem
  key-file: certificates/server.key
  client-cert-auth: true
  trusted-ca-file: certificates/ca.pem
"""
CA_FILE = "certificates/ca.pem"
CERT_FILE = "certificates/client-anna.pem"
KEY_FILE = "certificates/client-anna.key"


def resolve_lowest_dependencies(python: str, directory: Path) -> Path:
    """Write a constraints file with the lowest versions that kvd allows."""
    constraints = directory / "lowest.txt"
    command = [sys.executable, "-m", "uv", "pip", "compile", ROOT / "pyproject.toml"]
    command += ["--resolution=lowest-direct", "--python", python, "-o", constraints]
    subprocess.run(command, env=download_environment(), check=True)
    return constraints


class Installation:
    """A directory with a virtual environment, certificates and one member's files."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        client_port, peer_port = free_ports(2)
        self.address = f"{HOST}:{client_port}"
        self.url = f"https://{self.address}"
        self._peer_url = f"http://{HOST}:{peer_port}"
        self._bin = directory / "venv" / "bin"
        # In particular, this leaves out PYTHONPATH.
        self._environment = {
            "PATH": f"{self._bin}:{os.defpath}",
            "HOME": str(directory),
        }
        self.member: BackgroundProcess | None = None

    def install(self, python: str, wheel: Path, constraints: Path) -> None:
        """Install the wheel, and write the certificates and the configuration."""
        self.run(python, "-m", "venv", "venv")
        self.add_package(wheel, constraints)
        self.run("kvctl", "certificates", "--client", "anna")
        text = CONFIGURATION.format(url=self.url, peer_url=self._peer_url)
        (self.directory / "conf.yml").write_text(text)

    def add_package(self, package: str | Path, constraints: Path) -> None:
        """Install a wheel, or a package from the index."""
        command = [self._bin / "pip", "install", "--quiet", "--no-compile"]
        command += ["-c", constraints, package]
        environment = download_environment() | {"PYTHONPATH": ""}
        subprocess.run(command, cwd=self.directory, env=environment, check=True)

    def run(self, *command: str, status: int = 0) -> str:
        """Run a command, and return its output, including any errors and warnings."""
        done = subprocess.run(
            command,
            cwd=self.directory,
            env=self._environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=WAIT_TIMEOUT_SECONDS,
            check=False,
        )
        assert done.returncode == status, done.stdout
        return done.stdout

    def kvctl(self, line: str, status: int = 0) -> str:
        """Run kvctl with the client certificate of anna."""
        tls = ("--cacert", CA_FILE, "--cert", CERT_FILE, "--key", KEY_FILE)
        return self.run(
            "kvctl", "--endpoints", self.url, *tls, *line.split(), status=status
        )

    def start_member(self) -> None:
        """Start the member, and wait until it serves clients."""
        line, log = Line("twistd -n kvd --config conf.yml"), self.directory / "log"
        self.member = BackgroundProcess.start(
            line, self.directory, self._environment, log
        )
        self.member.wait_for_output("ready to serve client requests")

    def kill_member(self) -> None:
        """Send SIGKILL to the member, if it is running."""
        if self.member is not None:
            kill(self.member.process)
