"""Continuous backup and disaster recovery with a real S3 server. Run by ``make s3``."""

import json
import shutil
import subprocess
import sys
import threading
import time
from base64 import b64decode, b64encode
from contextlib import suppress
from itertools import count
from pathlib import Path

import pytest

from kvd.client.v3 import Client, Relisted, prefix
from kvd.errors import ArchiveError
from kvd.features.backup.archive.stores import open_store
from tests.long.s3.seaweedfs import BUCKET, KEY_ID, SECRET, run_seaweedfs
from tests.support.polling import until
from tests.support.reactor_thread import react
from tests.support.servers import Implementation, cluster, kill_all, start_all
from tests.unit.features.backup.archive.stores_helpers import check_store_contract


@pytest.fixture(scope="module")
def seaweedfs(tmp_path_factory):
    with run_seaweedfs(tmp_path_factory.mktemp("seaweedfs")) as endpoint:
        yield endpoint


@pytest.fixture
def url(seaweedfs, monkeypatch, tmp_path):
    """The URL of an empty archive, whose credentials are in the environment."""
    monkeypatch.setenv("AWS_ENDPOINT_URL", seaweedfs)
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", KEY_ID)
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", SECRET)
    return f"s3://{BUCKET}/clusters/{tmp_path.name}"


def test_s3_archive_store_behaves_like_the_local_directory_store(url):
    check_store_contract(open_store(url))


def test_credentials_are_read_from_the_aws_shared_credentials_file(
    url, monkeypatch, tmp_path
):
    monkeypatch.delenv("AWS_ACCESS_KEY_ID")
    monkeypatch.delenv("AWS_SECRET_ACCESS_KEY")
    monkeypatch.setenv("AWS_SHARED_CREDENTIALS_FILE", str(tmp_path / "file"))
    monkeypatch.setenv("AWS_PROFILE", "kvd")
    (tmp_path / "file").write_text(
        f"[kvd]\naws_access_key_id = {KEY_ID}\naws_secret_access_key = {SECRET}\n"
    )
    check_store_contract(open_store(url))


def test_error_for_wrong_credentials_does_not_quote_them(url, monkeypatch):
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "wrong-secret")
    with pytest.raises(ArchiveError, match=r"SignatureDoesNotMatch$") as caught:
        open_store(url).put("a", "b", b"")
    assert KEY_ID not in str(caught.value)
    assert "wrong-secret" not in str(caught.value)


def run(program, *arguments):
    command = [str(Path(sys.executable).with_name(program)), *arguments]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


def call(server, method, **message):
    text = json.dumps(message, default=lambda data: b64encode(data).decode())
    status, _, body = server.fetch(f"/v3/kv/{method}", "POST", text)
    return json.loads(body) if status == 200 else None


@pytest.mark.parametrize("is_encrypted", [False, True])
def test_lost_cluster_is_restored_from_s3_and_a_watching_client_resynchronizes(
    url, tmp_path, is_encrypted
):
    (tmp_path / "key").write_text("ab" * 32)
    key = {"backup-key-file": f"{tmp_path}/key"} if is_encrypted else {}
    archive = [url, *(f"--{name}={path}" for name, path in key.items())]
    servers = cluster(Implementation.KVD, tmp_path, 3, **{"backup-url": url}, **key)
    first = servers[0]
    acknowledged, stop, seen = {}, threading.Event(), []

    def write(server):
        for number in count():
            key = b"load/%s/%d" % (server.name.encode(), number)
            if stop.is_set():
                return
            if call(server, "put", key=key, value=b"x" * 100):
                acknowledged[key] = time.monotonic()

    async def watch(reactor):
        client = Client(reactor, [server.url for server in servers])
        with suppress(Exception):
            async for change in client.watch(prefix("load/")):
                seen.append(change)
                if isinstance(change, Relisted) and stop.is_set():
                    break
        await client.close()

    threads = [threading.Thread(target=write, args=(it,)) for it in servers]
    threads.append(threading.Thread(target=react, args=(watch,)))
    try:
        start_all(servers)
        for thread in threads:
            thread.start()
        until(lambda: len(acknowledged) > 500 and seen)
        assert "matches" in run("kvctl", "-C", first.url, "backup", "verify", *archive)
        leader = next(it for it in servers if it.name == first.leader_name())
        leader.kill()
        leader.start()
        leader.wait_ready()
        target = len(acknowledged) + 1500
        until(lambda: len(acknowledged) > target)
        kill_all(servers)
        stop.set()
        for server in servers:
            shutil.rmtree(server.options["data-dir"])

        run("kvd", "restore", *archive, "--data-dir", first.options["data-dir"])
        first.options["force-new-cluster"] = True
        first.start()
        first.wait_ready()
        kvs = call(first, "range", key=b"load/", range_end=b"load0")["kvs"]
        restored = {b64decode(kv["key"]) for kv in kvs}
        lost = [at for key, at in acknowledged.items() if key not in restored]
        end = max(acknowledged.values())
        seconds = end - min(lost, default=end)
        print(f"lost {len(lost)} of {len(acknowledged)} writes, {seconds:.2f} s")
        assert seconds <= 2
        until(lambda: isinstance(seen[-1], Relisted), "the watcher to recover")
        assert {kv.key for kv in seen[-1].kvs} == restored
        run("kvctl", "-C", first.url, "backup", "take-over")
        assert "matches" in run("kvctl", "-C", first.url, "backup", "verify", *archive)
    finally:
        stop.set()
        kill_all(servers)
        for thread in filter(threading.Thread.is_alive, threads):
            thread.join()
