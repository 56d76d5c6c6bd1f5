"""Starts the clusters that the rows share, and fills them with keys."""

import json
import random
import sys
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from enum import Enum
from functools import cache
from pathlib import Path

import attrs

from bench import secure
from bench.conditions import etcd_version, has_v2
from bench.table import BenchFailed
from bench.v3_loads import PUTS_IN_TXN, V3Client
from kvd.store.protobuf import messages as pb
from tests.support import servers
from tests.support.servers import HOST, Implementation, Server

PREFIX, PREFIX_END = "/data/", "/data0"
DIRECTORIES = 100
PROGRAMS = Path(__file__).parent / "programs"
# The largest size of each class of values, and the percentage of the keys in it.
_VALUE_BYTES = {256: 90, 1024: 9, 16384: 1}
_V2_WRITERS = 16


class Setup(Enum):
    """A kind of cluster. The rows of one kind run on the same servers."""

    SINGLE = "one member"
    SECURE = "three members, TLS"
    SOURCE = "one member with a tenth of the keys"
    V2 = "v2"
    MOUNTED = "a member that is mounted in a site"

    @property
    def api(self) -> str:
        return "2" if self in {Setup.V2, Setup.MOUNTED} else "3"

    @property
    def keys(self) -> int:
        """The size of the large store. It is smaller where each key is one request."""
        return 100_000 if self in {Setup.SINGLE, Setup.SECURE} else 10_000


@cache
def random_keys(count: int) -> Mapping[str, str]:
    """Return keys and values of mixed sizes, in the random order of their creation."""
    source = random.Random(count)
    limits = source.choices(list(_VALUE_BYTES), list(_VALUE_BYTES.values()), k=count)
    return {
        f"{PREFIX}{number % DIRECTORIES:02}/{source.randbytes(8).hex()}": (
            source.randbytes(source.randint(8, limit // 2)).hex()
        )
        for number, limit in enumerate(limits)
    }


class _Site(Server):
    """A member in the process of a ``twisted.web`` site, which has its own port."""

    site_port: int

    def _command(self, file: Path) -> list[str]:
        program = str(PROGRAMS / "mounting_site.py")
        return [sys.executable, "-P", program, str(file), str(self.site_port)]


@attrs.frozen
class Cluster:
    """
    A running cluster of kvd or etcd.

    :ivar etcd: the directory of etcd's programs.
    :ivar environment: the variables that lead kvctl and etcdctl to this cluster.
    """

    members: list[Server]
    etcd: Path
    environment: Mapping[str, str]

    @property
    def first(self) -> Server:
        return self.members[0]

    @property
    def http_api(self) -> tuple[int, str]:
        """The port and the path at which the first member's HTTP API is measured."""
        member = self.first
        return (
            (member.site_port, "/kvd")
            if isinstance(member, _Site)
            else (member.port, "")
        )

    def read_v3(self) -> dict[str, str]:
        """Return the v3 keys under ``PREFIX``."""
        request = pb.RangeRequest(key=PREFIX.encode(), range_end=PREFIX_END.encode())
        with V3Client(self.first.port) as client:
            response = pb.RangeResponse.FromString(client.call("KV/Range")(request))
        return {kv.key.decode(): kv.value.decode() for kv in response.kvs}

    def load_v3(self, keys: Mapping[str, str]) -> None:
        """Write v3 keys in their order, in transactions."""
        puts = [
            pb.RequestOp(
                request_put=pb.PutRequest(key=key.encode(), value=value.encode())
            )
            for key, value in keys.items()
        ]
        with V3Client(self.first.port) as client:
            txn = client.call("KV/Txn")
            for start in range(0, len(puts), PUTS_IN_TXN):
                txn(pb.TxnRequest(success=puts[start : start + PUTS_IN_TXN]))

    def load_v2(self, keys: Mapping[str, str]) -> None:
        """Write v2 keys concurrently."""

        def put(key: str) -> None:
            status, _, body = self.first.fetch(
                f"/v2/keys{key}", "PUT", f"value={keys[key]}"
            )
            if not status or "errorCode" in json.loads(body):
                raise BenchFailed(f"cannot write {key}: {body!r}")

        with ThreadPoolExecutor(_V2_WRITERS) as writers:
            list(writers.map(put, keys))


@contextmanager
def run_cluster(
    implementation: Implementation, setup: Setup, etcd: Path, directory: Path
) -> Iterator[Cluster]:
    """Yield a new, empty cluster."""
    count = 3 if setup is Setup.SECURE else 1
    members = servers.cluster(implementation, directory, count)
    if implementation is Implementation.ETCD:
        for member in members:
            member.program = str(etcd / "etcd")
            member.options |= {
                "enable-grpc-gateway": True,
                "enable-v2": has_v2(etcd_version(member.program)),
                # Otherwise etcd rejects a new member during its first five seconds.
                "strict-reconfig-check": False,
            }
    elif setup is Setup.MOUNTED:
        site = _Site(implementation, members[0].location, members[0].options)
        (site.site_port,) = servers.free_ports(1)
        members = [site]
    environment = {"ETCDCTL_ENDPOINTS": members[0].url}
    if setup.api == "2":
        environment["ETCDCTL_API"] = "2"
    if setup is Setup.SECURE:
        environment |= _enable_tls(members, directory / "certificates")
    try:
        servers.start_all(members)
        yield Cluster(members, etcd, environment)
    finally:
        servers.kill_all(members)


def _enable_tls(members: list[Server], certificates: Path) -> dict[str, str]:
    """Configure mutual TLS, and return the variables that its clients need."""
    secure.enable_mutual_tls(members, certificates)
    urls = (f"https://{HOST}:{secure.tls_port(member)}" for member in members)
    client = certificates / f"client-{secure.USER}"
    return {
        "ETCDCTL_ENDPOINTS": ",".join(urls),
        "ETCDCTL_CACERT": str(certificates / "ca.pem"),
        "ETCDCTL_CERT": f"{client}.pem",
        "ETCDCTL_KEY": f"{client}.key",
    }
