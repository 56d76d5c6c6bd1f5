"""
Real-world etcd configurations either work unchanged or fail with a reason.

Each one is reconstructed from the options that it uses, as flags, environment variables
or a file.
"""

import shlex

import attrs
import pytest
import yaml

from kvd.cli.tap import split_flags
from tests.unit.server.options.load_helpers import load_config, problems

SERVER = "--cert-file=/pki/server.crt --key-file=/pki/server.key "
PEER = "--peer-cert-file=/pki/peer.crt --peer-key-file=/pki/peer.key "
KUBEADM = (
    "--name=cp1 --data-dir=/var/lib/etcd --snapshot-count=10000 "
    "--listen-client-urls=https://127.0.0.1:2379,https://10.0.0.1:2379 "
    "--advertise-client-urls=https://10.0.0.1:2379 "
    "--listen-peer-urls=https://10.0.0.1:2380 "
    "--initial-advertise-peer-urls=https://10.0.0.1:2380 "
    "--initial-cluster=cp1=https://10.0.0.1:2380 "
    "--listen-metrics-urls=http://127.0.0.1:2381 "
    f"{SERVER} --client-cert-auth=true --trusted-ca-file=/pki/ca.crt "
    f"{PEER} --peer-client-cert-auth=true --peer-trusted-ca-file=/pki/ca.crt "
)
K3S = {
    "name": "node-1a2b3c4d",
    "data-dir": "/var/lib/rancher/k3s/server/db/etcd",
    "initial-cluster": "node-1a2b3c4d=https://10.0.0.1:2380",
    "initial-cluster-state": "new",
    "initial-advertise-peer-urls": "https://10.0.0.1:2380",
    "listen-client-urls": "https://127.0.0.1:2379,https://10.0.0.1:2379",
    "listen-client-http-urls": "https://127.0.0.1:2382",
    "listen-metrics-urls": "http://127.0.0.1:2381",
    "listen-peer-urls": "https://127.0.0.1:2380,https://10.0.0.1:2380",
    "advertise-client-urls": "https://10.0.0.1:2379",
    "snapshot-count": 10000,
    "heartbeat-interval": 500,
    "election-timeout": 5000,
    "logger": "zap",
    "log-outputs": ["stderr"],
    "socket-options": {},
    "experimental-initial-corrupt-check": True,
    "experimental-watch-progress-notify-interval": 5_000_000_000,
    "client-transport-security": {
        "cert-file": "server.crt",
        "key-file": "server.key",
        "client-cert-auth": True,
        "trusted-ca-file": "server-ca.crt",
    },
    "peer-transport-security": {
        "cert-file": "peer.crt",
        "key-file": "peer.key",
        "client-cert-auth": True,
        "trusted-ca-file": "peer-ca.crt",
    },
}
KUBESPRAY = """
ETCD_DATA_DIR=/var/lib/etcd
ETCD_ADVERTISE_CLIENT_URLS=https://10.0.0.1:2379
ETCD_INITIAL_ADVERTISE_PEER_URLS=https://10.0.0.1:2380
ETCD_INITIAL_CLUSTER_STATE=new
ETCD_METRICS=basic
ETCD_LISTEN_METRICS_URLS=http://10.0.0.1:2381,http://127.0.0.1:2381
ETCD_LISTEN_CLIENT_URLS=https://10.0.0.1:2379,https://127.0.0.1:2379
ETCD_ELECTION_TIMEOUT=5000
ETCD_HEARTBEAT_INTERVAL=250
ETCD_INITIAL_CLUSTER_TOKEN=k8s_etcd
ETCD_LISTEN_PEER_URLS=https://10.0.0.1:2380
ETCD_NAME=etcd1
ETCD_PROXY=off
ETCD_INITIAL_CLUSTER=etcd1=https://10.0.0.1:2380,etcd2=https://10.0.0.2:2380
ETCD_AUTO_COMPACTION_RETENTION=8
ETCD_SNAPSHOT_COUNT=100000
ETCD_QUOTA_BACKEND_BYTES=2147483648
ETCD_MAX_REQUEST_BYTES=1572864
ETCD_LOG_LEVEL=info
ETCD_MAX_SNAPSHOTS=5
ETCD_MAX_WALS=5
ETCD_TRUSTED_CA_FILE=/etc/ssl/etcd/ssl/ca.pem
ETCD_CERT_FILE=/etc/ssl/etcd/ssl/member-node1.pem
ETCD_KEY_FILE=/etc/ssl/etcd/ssl/member-node1-key.pem
ETCD_CLIENT_CERT_AUTH=true
ETCD_PEER_TRUSTED_CA_FILE=/etc/ssl/etcd/ssl/ca.pem
ETCD_PEER_CERT_FILE=/etc/ssl/etcd/ssl/member-node1.pem
ETCD_PEER_KEY_FILE=/etc/ssl/etcd/ssl/member-node1-key.pem
ETCD_PEER_CLIENT_CERT_AUTH=True
ETCDCTL_ENDPOINTS=https://127.0.0.1:2379
ETCDCTL_CACERT=/etc/ssl/etcd/ssl/ca.pem
ETCD_EXPERIMENTAL_INITIAL_CORRUPT_CHECK=True
ETCD_EXPERIMENTAL_WATCH_PROGRESS_NOTIFY_INTERVAL=5s
"""
TRACED = """
ETCD_EXPERIMENTAL_ENABLE_DISTRIBUTED_TRACING=true
ETCD_EXPERIMENTAL_DISTRIBUTED_TRACING_SAMPLING_RATE=100
ETCD_EXPERIMENTAL_DISTRIBUTED_TRACING_ADDRESS=10.0.0.9:4317
"""
MILVUS = """
ETCD_AUTO_COMPACTION_MODE=revision
ETCD_AUTO_COMPACTION_RETENTION=1000
ETCD_QUOTA_BACKEND_BYTES=4294967296
ETCD_SNAPSHOT_COUNT=50000
"""
# etcd's sample file, in which null also means "not set".
SAMPLE = {
    "name": "default",
    "snapshot-count": 10000,
    "heartbeat-interval": 100,
    "election-timeout": 1000,
    "quota-backend-bytes": 0,
    "listen-peer-urls": "http://localhost:2380",
    "listen-client-urls": "http://localhost:2379",
    "max-snapshots": 5,
    "max-wals": 5,
    "initial-advertise-peer-urls": "http://localhost:2380",
    "advertise-client-urls": "http://localhost:2379",
    "discovery-fallback": "proxy",
    "initial-cluster-token": "etcd-cluster",
    "initial-cluster-state": "new",
    "strict-reconfig-check": False,
    "enable-pprof": True,
    "proxy": "off",
    "proxy-failure-wait": 5000,
    "proxy-refresh-interval": 30000,
    "proxy-dial-timeout": 1000,
    "proxy-write-timeout": 5000,
    "proxy-read-timeout": 0,
    "client-transport-security": {
        "cert-file": None,
        "key-file": None,
        "client-cert-auth": False,
        "trusted-ca-file": None,
        "auto-tls": False,
    },
    "peer-transport-security": {
        "cert-file": None,
        "key-file": None,
        "client-cert-auth": False,
        "trusted-ca-file": None,
        "auto-tls": False,
        "allowed-cn": None,
        "allowed-hostname": None,
    },
    "self-signed-cert-validity": 1,
    "log-level": "debug",
    "logger": "zap",
    "log-outputs": ["stderr"],
    "force-new-cluster": False,
    "auto-compaction-mode": "periodic",
    "auto-compaction-retention": "1",
    "cipher-suites": [
        "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
        "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384",
    ],
    "tls-min-version": "TLS1.2",
    "tls-max-version": "TLS1.3",
    "data-dir": None,
    "wal-dir": None,
    "cors": None,
    "discovery": None,
    "discovery-proxy": None,
    "discovery-srv": None,
    "initial-cluster": None,
}
# An operator's configuration, tuned for large values.
TUNED = {
    "quota-backend-bytes": 8_589_934_592,
    "backend-batch-interval": 100_000_000,
    "backend-batch-limit": 1000,
    "max-txn-ops": 16000,
    "max-request-bytes": 128_000_000,
    "max-concurrent-streams": 20000,
    "enable-grpc-gateway": True,
    "grpc-keepalive-min-time": 5_000_000_000,
    "grpc-keepalive-interval": 7_200_000_000_000,
    "grpc-keepalive-timeout": 20_000_000_000,
    "auto-compaction-retention": "5m",
    "cipher-suites": [
        "TLS_AES_128_GCM_SHA256",
        "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256",
    ],
    "auth-token": "jwt,pub-key=k.pub,priv-key=k,sign-method=ES384,ttl=3600s",
    "experimental-enable-lease-checkpoint": True,
    "experimental-enable-lease-checkpoint-persist": True,
    "enable-log-rotation": True,
    "unsafe-no-fsync": False,
}


@attrs.frozen
class Case:
    """
    A third-party etcd configuration, and the expected result.

    :ivar warnings: the options that cause a warning.
    :ivar rejected_option: the option that prevents the member from starting, if any.
    :ivar sets: some of the expected configuration values.
    """

    name: str
    flags: str = ""
    environ: str = ""
    file: dict[str, object] = attrs.field(factory=dict)
    warnings: tuple[str, ...] = ()
    rejected_option: str = ""
    sets: dict[str, object] = attrs.field(factory=dict)
    has_data: bool = False

    def sources(self):
        lines = self.environ.split()
        return {
            "file": yaml.safe_dump(self.file) if self.file else "",
            "flags": split_flags(shlex.split(self.flags)),
            "environ": dict(line.split("=", 1) for line in lines),
            "new": not self.has_data,
        }


CASES = (
    Case(
        "kubeadm with etcd 3.5",
        f"{KUBEADM} --experimental-initial-corrupt-check=true "
        "--experimental-watch-progress-notify-interval=5s",
        sets={"watch_progress_notify_interval": 5000},
    ),
    Case(
        "kubeadm with etcd 3.6",
        f"{KUBEADM} --feature-gates=InitialCorruptCheck=true "
        "--watch-progress-notify-interval=5s",
        sets={"watch_progress_notify_interval": 5000},
    ),
    Case(
        "K3s",
        file=K3S,
        sets={
            "watch_progress_notify_interval": 5000,
            "client_urls": (
                "https://127.0.0.1:2379",
                "https://10.0.0.1:2379",
                "https://127.0.0.1:2382",
            ),
        },
    ),
    Case(
        "K3s while it resets a cluster",
        file={
            **K3S,
            "force-new-cluster": True,
            "socket-options": {"reuse-address": True, "reuse-port": True},
        },
        has_data=True,
        warnings=("socket-reuse-port",),
        sets={"force_new_cluster": True},
    ),
    Case(
        "RKE2 with metrics for others and arguments of its own",
        file={
            **K3S,
            "data-dir": "/var/lib/rancher/rke2/server/db/etcd",
            "listen-metrics-urls": "http://127.0.0.1:2381,http://10.0.0.1:2381",
            "quota-backend-bytes": 4294967296,
            "auto-compaction-retention": "1h0m0s",
            "grpc-keepalive-interval": 7_200_000_000_000,
            "socket-options": {"reuse-port": True},
        },
        warnings=("socket-reuse-port",),
        sets={"grpc_keepalive_interval": 7_200_000},
    ),
    Case(
        "Kubespray",
        environ=KUBESPRAY,
        sets={"peer_client_cert_auth": True, "watch_progress_notify_interval": 5000},
    ),
    Case(
        "Kubespray with tracing",
        environ=KUBESPRAY + TRACED,
        warnings=("enable-distributed-tracing",),
    ),
    Case(
        "Milvus' compose file",
        "-advertise-client-urls=http://127.0.0.1:2379 "
        "-listen-client-urls http://0.0.0.0:2379 --data-dir /etcd",
        MILVUS,
        sets={"compaction_revisions": 1000, "quota_backend_bytes": 1 << 32},
    ),
    Case(
        "Milvus' file for an etcd inside of it",
        file={
            "listen-client-urls": "http://0.0.0.0:2379",
            "advertise-client-urls": "http://0.0.0.0:2379",
            "quota-backend-bytes": 1 << 32,
            "auto-compaction-mode": "revision",
            "auto-compaction-retention": "1000",
        },
        sets={"compaction_revisions": 1000},
    ),
    Case("etcd's sample file", file=SAMPLE, warnings=("enable-pprof",)),
    Case(
        "a file that is tuned for large values",
        file=TUNED,
        warnings=("enable-log-rotation", "backend-batch-interval"),
        sets={"quota_backend_bytes": 1 << 33, "grpc_keepalive_timeout": 20_000},
    ),
    Case(
        "initial members that find each other through the v3 API",
        "--discovery-token=t --discovery-endpoints=http://10.0.0.1:2379",
        sets={"discovery_token": "t", "initial_cluster": ()},
    ),
)


@pytest.mark.parametrize("case", CASES, ids=lambda case: case.name)
def test_third_party_etcd_config_is_accepted_or_the_error_names_option_and_reason(case):
    if case.rejected_option:
        lines = problems(**case.sources())
        (line,) = (
            item for item in lines if item.startswith(f"{case.rejected_option}: ")
        )
        assert len(line) > len(case.rejected_option) + 40
        return
    result = load_config(**case.sources())
    assert len(result.warnings) == len(case.warnings)
    for option in case.warnings:
        assert any(f"{option} " in line for line in result.warnings)
    found = {name: getattr(result.config, name) for name in case.sets}
    assert found == case.sets
