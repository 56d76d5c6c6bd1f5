"""
Installs a wheel with the installation guide's commands, away from the checkout.

``tests/long/fresh/test_newcomer.py`` runs the guide's slower ways.
"""

import os
import platform
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.distributions import built, copy_project
from tests.support.pages import Line, named_block
from tests.support.servers import HOST, free_ports
from tests.support.terminals import BackgroundProcess, kill
from tests.support.variables import download_environment

GUIDE = "docs/operations/installation.rst"


@pytest.fixture(scope="module")
def wheel(tmp_path_factory) -> Path:
    directory = tmp_path_factory.mktemp("wheel")
    return built("wheel", copy_project(directory / "source"), directory / "dist")


def install(wheel: Path, home: Path, lines: list[Line]) -> None:
    """Run commands in a new home directory, which has two wheels, as a release does."""
    shutil.copy(wheel, home)
    native_tag = f"manylinux2014_{platform.machine()}"
    shutil.copy(wheel, home / wheel.name.replace("-any.", f"-{native_tag}."))
    tools = home / "tools"
    tools.mkdir()
    python = Path(sys.executable)
    (tools / f"python3.{sys.version_info.minor}").symlink_to(python.resolve())
    (tools / "uv").symlink_to(python.with_name("uv"))
    environment = {
        name: value
        for name, value in download_environment().items()
        if not name.startswith(("PYTHON", "VIRTUAL_ENV", "XDG_", "UV_TOOL_"))
    }
    environment |= {"HOME": str(home), "PATH": f"{tools}:{os.defpath}"}
    environment["PIP_COMPILE"] = "no"  # halves the time
    script = "\n".join(line.command for line in lines)
    subprocess.run(["bash", "-ec", script], cwd=home, env=environment, check=True)


def check_member(home: Path, programs: Path) -> None:
    """Write a key to a member, with only the installed programs."""
    url, peer_url = (f"http://{HOST}:{port}" for port in free_ports(2))
    environment = {"HOME": str(home), "PATH": f"{programs}:{os.defpath}"}
    command = (
        f"{programs}/kvd --listen-client-urls {url} --advertise-client-urls {url}"
        f" --listen-peer-urls {peer_url}"
    )
    member = BackgroundProcess.start(Line(command), home, environment, home / "log")
    try:
        member.wait_for_output("ready to serve client requests")
        put = [programs / "kvctl", "--endpoints", url, "put", "greeting", "hello"]
        assert subprocess.check_output(put, cwd=home, env=environment) == b"OK\n"
    finally:
        kill(member.process)


def test_pip_installs_a_wheel_by_its_path(wheel, tmp_path):
    blocks = [named_block(GUIDE, name) for name in ("environment", "wheel")]
    install(wheel, tmp_path, [line for block in blocks for line in block.lines])
    check_member(tmp_path, tmp_path / "kvd-env/bin")


def test_uv_installs_a_wheel_as_a_tool(wheel, tmp_path):
    _, with_uv = named_block(GUIDE, "tools").lines
    install(wheel, tmp_path, [with_uv])
    check_member(tmp_path, tmp_path / ".local/bin")
    assert not (tmp_path / ".local/bin/twistd").exists()
