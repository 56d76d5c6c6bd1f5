"""
Drives Debian's Firefox ESR through Marionette, its built-in WebDriver server.

Playwright needs its own build of Firefox, and Debian has no geckodriver. A Marionette
message is its length, a colon, and JSON: ``[0, ID, command, parameters]`` for a
request, and ``[1, ID, error, result]`` for its response.
"""

import json
import os
import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import count
from pathlib import Path

from tests.support.polling import WAIT_TIMEOUT_SECONDS, until
from tests.support.servers import HOST


class WebDriverError(Exception):
    """Firefox has rejected a command. ``code`` is WebDriver's name for the error."""

    def __init__(self, code: str, message: str) -> None:
        super().__init__(f"{code}: {message}")
        self.code = code


class Marionette:
    """A WebDriver session on a connection to Firefox."""

    def __init__(self, connection: socket.socket) -> None:
        self._connection = connection
        self._ids = count()
        self._receive()  # The greeting.
        self.call("NewSession")

    def call(self, command: str, **parameters: object):
        """Run a WebDriver command, and return its value."""
        request = [0, next(self._ids), f"WebDriver:{command}", parameters]
        data = json.dumps(request).encode()
        self._connection.sendall(b"%d:%b" % (len(data), data))
        _, _, error, result = self._receive()
        if error:
            raise WebDriverError(error["error"], error["message"])
        return result.get("value", result) if isinstance(result, dict) else result

    def _receive(self):
        length = b"".join(iter(lambda: self._read(1), b":"))
        return json.loads(self._read(int(length)))

    def _read(self, size: int) -> bytes:
        data = b""
        while len(data) < size:
            chunk = self._connection.recv(size - len(data))
            assert chunk, "Firefox has closed the connection"
            data += chunk
        return data


@contextmanager
def launch_firefox(program: str, profile: Path) -> Iterator[Marionette]:
    """Run Firefox without a window, on a new profile in an empty directory."""
    # Firefox then chooses a free port, and writes it to a file.
    (profile / "user.js").write_text('user_pref("marionette.port", 0);\n')
    port_file, log = profile / "MarionetteActivePort", profile / "firefox.log"
    with log.open("wb") as output:
        process = subprocess.Popen(
            [
                program,
                "--headless",
                "--marionette",
                "--no-remote",
                "--profile",
                profile,
            ],
            env={**os.environ, "HOME": str(profile)},
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
        )
    try:
        port = until(
            lambda: port_file.exists() and port_file.read_text(), log.read_text
        )
        address = HOST, int(port)
        with socket.create_connection(address, WAIT_TIMEOUT_SECONDS) as connection:
            yield Marionette(connection)
    finally:
        process.kill()
        process.wait()
