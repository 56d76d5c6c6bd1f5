"""A member whose server log is a full pipe."""

import os
import select
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.polling import WAIT_TIMEOUT_SECONDS
from tests.support.servers import HOST, free_ports
from tests.support.urls import open_url

PIPE_BYTES = 4096


@pytest.mark.parametrize("command", ["kvd", "twistd --nodaemon --pidfile= kvd"])
def test_member_serves_and_exits_while_its_log_is_blocked(tmp_path, command):
    client_url, peer_url = (f"http://{HOST}:{port}" for port in free_ports(2))
    program, *arguments = command.split()
    reader, writer = os.pipe()
    process = subprocess.Popen(
        [
            Path(sys.executable).with_name(program),
            *arguments,
            f"--listen-client-urls={client_url}",
            f"--advertise-client-urls={client_url}",
            f"--listen-peer-urls={peer_url}",
            "--snapshot-count=1",  # Each snapshot logs two lines.
        ],
        cwd=tmp_path,
        env={k: v for k, v in os.environ.items() if k != "PYTHONUNBUFFERED"},
        stdout=writer,
        stderr=writer,
    )
    try:
        logged = b""
        while b"ready to serve" not in logged:
            assert select.select([reader], [], [], WAIT_TIMEOUT_SECONDS)[0], logged
            logged += os.read(reader, PIPE_BYTES)
        # Another writer fills the pipe, through a description that does not block.
        filler = os.open(f"/proc/self/fd/{writer}", os.O_WRONLY | os.O_NONBLOCK)
        with open(filler, "wb", buffering=0) as file:
            while file.write(bytes(PIPE_BYTES)):
                pass
        for _ in range(5):
            url = f"{client_url}/v2/keys/queue"
            open_url(url, b"value=1").close()
        process.send_signal(signal.SIGTERM)
        assert process.wait(WAIT_TIMEOUT_SECONDS) == 0
    finally:
        process.kill()
        process.wait()
        os.close(reader)
        os.close(writer)
