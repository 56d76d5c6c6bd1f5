"""Three members in network namespaces, at the addresses used in the guide."""

import json
import sys
from pathlib import Path

from tests.support.lan import HOSTS, Lan

# The guide's configuration, with a temporary data directory and a longer election
# timeout to avoid spurious elections on a busy machine.
FILE = """\
name: etcd-{number}
data-dir: {directory}/data/etcd-{number}
listen-client-urls: http://10.10.0.{number}:2379,http://127.0.0.1:2379
advertise-client-urls: http://10.10.0.{number}:2379,http://127.0.0.1:2379
listen-peer-urls: http://10.10.0.{number}:2380
initial-advertise-peer-urls: http://10.10.0.{number}:2380
initial-cluster: etcd-1=http://10.10.0.1:2380,etcd-2=http://10.10.0.2:2380,\
etcd-3=http://10.10.0.3:2380
initial-cluster-token: etcd-cluster-token
initial-cluster-state: new
election-timeout: 2000
"""
KVD = [sys.executable, "-c", "from kvd.cli.command import main; main()"]
ENDPOINTS = ",".join(f"http://10.10.0.{number}:2379" for number in HOSTS)


class Cluster:
    """Three members on separate virtual hosts, with client helpers."""

    def __init__(self, lan: Lan, directory: Path) -> None:
        self.lan = lan
        self.directory = directory
        for number in HOSTS:
            file = directory / f"etcd-{number}.yml"
            file.write_text(FILE.format(number=number, directory=directory))

    def start(self, number):
        file = self.directory / f"etcd-{number}.yml"
        self.lan.start(
            number,
            [*KVD, "--config-file", str(file)],
            self.directory / f"log-{number}",
            self.directory,
        )

    def log(self, number):
        return (self.directory / f"log-{number}").read_text()

    def put(self, number, key, value, where=None):
        url = f"http://10.10.0.{number}:2379/v2/keys{key}"
        if where is not None:
            url = f"http://127.0.0.1:2379/v2/keys{key}"
        where = where or self.lan.switch
        return self.lan.curl(where, url, "-XPUT", "-d", f"value={value}")[0]

    def get(self, number, key, where=None, quorum=False):
        address = "127.0.0.1" if where is not None else f"10.10.0.{number}"
        query = "" if quorum else "?quorum=false"
        status, body = self.lan.curl(
            where or self.lan.switch, f"http://{address}:2379/v2/keys{key}{query}"
        )
        return json.loads(body)["node"]["value"] if status == 200 else status

    def leader_seen_by(self, number):
        """
        Return the leader's number according to this member, or 0 if it has no leader.
        """
        status, body = self.lan.curl(
            self.lan.host(number), "http://127.0.0.1:2379/v2/members/leader"
        )
        return int(json.loads(body)["name"][-1]) if status == 200 else 0

    def etcdctl(self, *arguments):
        return self.lan.run(
            self.lan.switch, "etcdctl", "--endpoints", ENDPOINTS, *arguments
        )

    def healthy(self):
        done = self.etcdctl("cluster-health")
        return done.returncode == 0 and "cluster is healthy" in done.stdout
