"""Helpers for tests of members that have lost their data."""

from tests.support.polling import WAIT_TIMEOUT_SECONDS
from tests.support.servers import Server


def start_expecting_exit(server: Server) -> tuple[int, str]:
    """Start a member that is expected to exit, and return its exit status and log."""
    server.start()
    status = server._process.wait(WAIT_TIMEOUT_SECONDS)
    return status, server.log()
