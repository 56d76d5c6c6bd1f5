"""etcdctl's idle watches survive automatic compaction and restarts of real members."""

import os
import subprocess
from base64 import b64encode
from contextlib import ExitStack

import pytest

from tests.support.polling import until
from tests.support.servers import kill_all, start_all, try_v3

pytestmark = pytest.mark.usefixtures("etcdctl_installed")

OPTIONS = {"auto-compaction-retention": "1s", "snapshot-count": 5}
WATCHES = (["--prefix", "/config/"], ["/config/a", "/config/z"], ["/config/new"])


def write(server, method, key):
    """Change a key, even through an election, and return the store's revision."""
    key = b64encode(key.encode()).decode()
    header = until(lambda: try_v3(server, f"kv/{method}", key=key).get("header"))
    return int(header["revision"])


def wait_for_compaction(server, revision):
    def is_compacted():
        write(server, "put", "/status")
        response = try_v3(server, "kv/range", key="AA==", revision=revision)
        return "compacted" in response.get("message", "")

    until(is_compacted)


def test_only_idle_watches_survive_a_compaction_and_a_restart(make_cluster, tmp_path):
    servers = make_cluster(3, **OPTIONS)
    first = servers[0]
    write(first, "put", "/config/a")
    start = write(first, "put", "/config/b") + 1
    with ExitStack() as stack:

        def watch(server, *keys):
            output = tmp_path / f"{server.name}{keys[-1].replace('/', '-')}"
            process = subprocess.Popen(
                [
                    "etcdctl",
                    "--endpoints",
                    server.url,
                    "watch",
                    f"--rev={start}",
                    *keys,
                ],
                env=os.environ | {"ETCDCTL_API": "3"},
                stdout=stack.enter_context(output.open("w")),
                stderr=subprocess.STDOUT,
            )
            stack.callback(stack.enter_context(process).kill)
            return output

        outputs = [
            watch(server, *keys) for server, keys in zip(servers, WATCHES, strict=True)
        ]
        for key in ("/claims/1", "/locks/1"):
            write(first, "put", key)
            deleted = write(first, "deleterange", key)
        wait_for_compaction(first, deleted)
        kill_all(servers)
        for server in servers:  # The next event must outlast a slow reconnection.
            del server.options["auto-compaction-retention"]
        start_all(servers)
        write(first, "put", "/config/new")
        for output in outputs:
            until(lambda it=output: "/config/new" in it.read_text(), output.read_text)
        missed = watch(first, "--prefix", "/locks/")
        until(lambda: "has been compacted" in missed.read_text(), missed.read_text)
