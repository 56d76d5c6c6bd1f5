"""The first member of a grown cluster starts without its disk, on a virtual LAN."""

import json
import sys

import pytest

from tests.support.certificates import make_certificates
from tests.support.lan import Lan
from tests.support.namespaces import namespaces_possible
from tests.support.polling import WAIT_TIMEOUT_SECONDS, until

pytestmark = pytest.mark.netns

KVD = [sys.executable, "-P", "-c", "from kvd.cli.command import main; main()"]
TWISTD = [sys.executable, "-P", "-c", "from twisted.scripts.twistd import run; run()"]
PEER_URLS = {number: f"https://10.10.0.{number}:2380" for number in (1, 2)}


@pytest.fixture
def lan():
    if not namespaces_possible():
        pytest.skip("needs root and network namespaces")
    instance = Lan()
    try:
        instance.up()
        yield instance
    finally:
        instance.down()


def command(directory, number):
    members = ",".join(f"m{it}={PEER_URLS[it]}" for it in range(1, number + 1))
    return [
        *KVD,
        f"--name=m{number}",
        f"--data-dir={directory}/m{number}",
        f"--listen-peer-urls={PEER_URLS[number]}",
        f"--initial-advertise-peer-urls={PEER_URLS[number]}",
        f"--initial-cluster={members}",
        f"--initial-cluster-state={'new' if number == 1 else 'existing'}",
        f"--peer-cert-file={directory}/tls/peer.pem",
        f"--peer-key-file={directory}/tls/peer.key",
        f"--peer-trusted-ca-file={directory}/tls/ca.pem",
        "--peer-client-cert-auth",
    ]


@pytest.mark.exhaustive
def test_emptied_first_member_with_peer_tls_exits_and_is_not_restarted(lan, tmp_path):
    def start(number):
        log = tmp_path / f"log{number}"
        lan.start(number, command(tmp_path, number), log, tmp_path)
        until(lambda: "ready to serve" in log.read_text(), log.read_text)

    make_certificates([f"{tmp_path}/tls", "--host=10.10.0.1", "--host=10.10.0.2"])
    start(1)
    request = json.dumps({"peerURLs": [PEER_URLS[2]]})
    url = "http://localhost:2379/v3/cluster/member/add"
    assert lan.curl(lan.host(1), url, "-d", request)[0] == 200
    start(2)
    lan.stop(1)
    (tmp_path / "m1").rename(tmp_path / "not-mounted")
    under_systemd = ["env", f"NOTIFY_SOCKET={tmp_path}/notify"]
    done = lan.run(
        lan.host(1), *under_systemd, *command(tmp_path, 1), seconds=WAIT_TIMEOUT_SECONDS
    )
    assert done.returncode == 78, done.stderr
    assert "connecting from 10.10.0.2" in done.stderr
    assert "Traceback" not in done.stderr
    assert not list(tmp_path.glob("m1/member/wal/*"))

    daemon = [*TWISTD, "--pidfile=", f"--logfile={tmp_path}/twistd.log", "kvd"]
    options = command(tmp_path, 1)[len(KVD) :]
    done = lan.run(lan.host(1), *daemon, *options, seconds=WAIT_TIMEOUT_SECONDS)
    assert done.returncode == 1
    assert "would create a second cluster" in done.stderr
