"""The etcd versions reported to clients, some of which select features by them."""

from __future__ import annotations

from typing import Final

from kvd.config import Config
from kvd.store.membership.machine import ClusterMachine

SERVER_VERSION: Final = Config().reported_etcd_version
"""The default server version. ``make tables`` updates the pages that show it."""

_V3_LEVEL: Final = 2  # the feature level from which on the v3 API is served


def cluster_version(cluster: ClusterMachine, config: Config) -> str:
    """
    The version of the cluster, which its oldest member decides; empty before there is one.

    The log has only a version from before v3; since then the feature level tells the rest.
    """
    if cluster.version and cluster.feature_level >= _V3_LEVEL:
        return f"{config.reported_etcd_version.rpartition('.')[0]}.0"
    return cluster.version
