"""Checks whether tests can create network namespaces."""

import os
import subprocess

from tests.support.servers import missing_tools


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
