"""Helpers that ``test_namespaces.py`` shares with other tests."""

import os
import subprocess

from tests.servers import missing_tools


def namespaces_possible() -> bool:
    if os.geteuid() != 0 or missing_tools("ip"):
        return False
    name = f"kvdt-probe-{os.getpid()}"
    made = subprocess.run(
        ["ip", "netns", "add", name], capture_output=True, check=False
    )
    if made.returncode == 0:
        subprocess.run(["ip", "netns", "del", name], check=False)
    return made.returncode == 0
