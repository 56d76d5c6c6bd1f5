"""The etcd version numbers that kvd reports. Some clients select features by them."""

from typing import Final

from kvd.config import Config
from kvd.net.http.json_text import encode, quoted
from kvd.store.membership.machine import ClusterMachine

SERVER_VERSION: Final = Config().reported_etcd_version
"""
The etcd version that kvd reports by default.

``make tables`` updates the documentation pages that show it.
"""

_V3_LEVEL: Final = 2  # the first feature level that serves the v3 API


def minor_version(config: Config) -> str:
    """
    Return the etcd version that kvd reports, with the patch level set to 0 (``3.5.0``).
    """
    return f"{config.reported_etcd_version.rpartition('.')[0]}.0"


def cluster_version(cluster: ClusterMachine, config: Config) -> str:
    """
    Return the cluster version, or an empty string if it has not been decided yet.

    The member with the oldest release determines it. The Raft log only ever records an
    etcd 2 version, so an etcd 3 version is derived from the cluster's feature level.
    """
    if cluster.version and cluster.feature_level >= _V3_LEVEL:
        return minor_version(config)
    return cluster.version


def version_json(cluster: ClusterMachine, config: Config) -> bytes:
    """Return the JSON body of ``/version``."""
    server = config.reported_etcd_version
    decided = cluster_version(cluster, config) or "not_decided"
    return encode(f'{{"etcdserver":"{server}","etcdcluster":{quoted(decided)}}}')
