"""
Examples of changes to a Helm release, and the manual's table of those that fail.

``walk_changes.py`` runs the examples, and expects the results that the table gives. An
example without a row must work, and so must its rollback.
``tests/project/test_helm_values.py`` checks that they cover every value of the chart.
"""

import json
import re
import ssl
from collections.abc import Callable
from http.client import HTTPException
from typing import NamedTuple

import attrs

from kvd.store.membership.feature_level import NEWEST
from tests.long.kubernetes.control_plane import ROOT, run
from tests.long.kubernetes.node import IMAGE
from tests.long.kubernetes.release import PASSWORD, Release, call
from tests.long.s3.seaweedfs import BUCKET
from tests.support.releases import RELEASES

OTHER_PASSWORD = "another password"
_LOWER_LEVEL = [it.version for it in RELEASES.values() if it.feature_level < NEWEST][-1]
_KINDS = (
    "statefulsets,services,networkpolicies,serviceaccounts,roles,"
    "certificates,servicemonitors,prometheusrules"
)


class Row(NamedTuple):
    """What the manual says about a change, and about its rollback."""

    change: str
    rollback: str


def read_table() -> dict[str, Row]:
    """Return the table's rows by their first cell, without its markup."""
    page = (ROOT / "docs/operations/helm-values.rst").read_text()
    (table,) = (part for part in page.split("\n\n") if part.startswith("   * - Values"))
    rows = {}
    for row in re.split(r"(?m)^   \* - ", table)[2:]:
        values, change, rollback, _ = re.split(r"\n     - ", row)
        rows[" ".join(re.sub(r"`_?", "", values).split())] = Row(change, rollback)
    return rows


# -- What a change can affect ----------------------------------------------------------


def objects(release):
    """Return the settings of the release's objects in the API server."""
    items = json.loads(release.kubectl("get", _KINDS, "-o", "json"))["items"]
    return {
        (it["kind"], it["metadata"]["name"]): (
            it.get("spec"),
            it["metadata"].get("annotations"),
        )
        for it in items
    }


def _succeeds(client, method, **fields):
    try:
        with client.connect(client.pods()["kvd-0"].address, 30) as connection:
            call(connection, method, **fields)
    except OSError, HTTPException:
        return False
    return True


def admits_strangers(release):
    """Return whether a client without a password or a certificate can read."""
    stranger = Release(release.node, release.namespace)
    if release.tls:
        stranger.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        stranger.tls.check_hostname = False
        stranger.tls.verify_mode = ssl.CERT_NONE
    return _succeeds(stranger, "kv/range", key=b"a")


def valid_passwords(release):
    return [
        password
        for password in (PASSWORD, OTHER_PASSWORD)
        if _succeeds(release, "auth/authenticate", name="root", password=password)
    ]


def cluster_id(release):
    return release.query(release.leader(), "maintenance/status")["header"]["cluster_id"]


def is_backed_up(release):
    release.helm("test", "kvd")
    url = f"http://{release.leader().address}:2381/metrics"
    return "\nkvd_backup_lag_seconds" in run("curl", url)


# -- What a user does before a change --------------------------------------------------


def store_a_megabyte(release):
    release.query(release.leader(), "kv/put", key=b"large", value=bytes(1 << 20))


def enlarge_the_claims(release):
    storage_class = {
        "metadata": {"name": release.namespace},
        "provisioner": "kubernetes.io/no-provisioner",
        "allowVolumeExpansion": True,
    }
    path = "/apis/storage.k8s.io/v1/storageclasses"
    assert release.api.request("POST", path, storage_class)
    selector = ("-l", "app.kubernetes.io/name=kvd,app.kubernetes.io/instance=kvd")
    patch = '{"spec": {"resources": {"requests": {"storage": "8Gi"}}}}'
    claims = release.kubectl("get", "pvc", *selector, "-o", "name").split()
    assert len(claims) == 3
    release.kubectl("patch", "--patch", patch, *claims)
    forget = '{"data": {"persistence": null}}'
    release.kubectl("patch", "configmap", "kvd-state", "--patch", forget)
    release.kubectl("delete", "statefulset", *selector, "--cascade=orphan")


@attrs.frozen
class Change:
    """
    An upgrade of a release that has data.

    :ivar values: the arguments of ``--set``. ``{namespace}`` stands for the namespace.
    :ivar installed: the same for the installation.
    :ivar observe: returns the thing that the change is meant to affect.
    :ivar prepare: is called before the upgrade.
    :ivar reason: part of the message with which the upgrade or its rollback fails.
    """

    values: tuple[str, ...]
    installed: str = "replicaCount=3"
    observe: Callable[[Release], object] = objects
    prepare: Callable[[Release], None] = lambda _: None
    reason: str = ""

    @property
    def names(self) -> list[str]:
        """The dotted names of the values that the upgrade sets."""
        return [re.split(r"[=\[]", value)[0] for value in self.values]


_TLS = "tls.existingSecret=tls"
_OTHER_VOLUMES = "cannot simply change"

CHANGES = {
    "replicaCount, from 3 or more": Change(("replicaCount=5",)),
    "replicaCount, from 1": Change(
        ("replicaCount=3",), installed="replicaCount=1", reason="must leave 3"
    ),
    "readReplicaCount": Change(("readReplicaCount=1",)),
    "image, imagePullSecrets": Change(
        (
            "image.repository=localhost/mirror",
            "image.tag=other",
            "image.digest=",
            "image.pullPolicy=Never",
            "imagePullSecrets[0].name=registry",
        )
    ),
    "image, to a higher feature level": Change(
        (f"image.repository={IMAGE}",),
        installed=f"image.repository={IMAGE}-{_LOWER_LEVEL}",
        reason=f"the cluster is at feature level {NEWEST}",
    ),
    "config, electionTimeout, extraEnv, extraVolumes, extraVolumeMounts": Change(
        (
            "config.audit-log=/audit/log",
            "electionTimeout=3000",
            "extraEnv[0].name=KVD_AUTO_COMPACTION_RETENTION",
            "extraEnv[0].value=24h",
            "extraVolumes[0].name=audit",
            "extraVolumes[0].emptyDir.medium=Memory",
            "extraVolumeMounts[0].name=audit",
            "extraVolumeMounts[0].mountPath=/audit",
        )
    ),
    "config.listen-client-urls, to another port": Change(
        ("config.listen-client-urls=http://0.0.0.0:2479",)
    ),
    "config.quota-backend-bytes, below the size of the data": Change(
        ("config.quota-backend-bytes=500000",), prepare=store_a_megabyte
    ),
    "resources, podAntiAffinity, topologySpreadConstraints, nodeSelector, "
    "tolerations, priorityClassName, podAnnotations, podLabels": Change(
        (
            "resources.limits.memory=1Gi",
            "podAntiAffinity=required",
            "topologySpreadConstraints[0].maxSkew=1",
            "topologySpreadConstraints[0].topologyKey=kubernetes.io/hostname",
            "topologySpreadConstraints[0].whenUnsatisfiable=ScheduleAnyway",
            r"nodeSelector.kubernetes\.io/os=linux",
            "tolerations[0].operator=Exists",
            "priorityClassName=system-cluster-critical",
            "podAnnotations.owner=shop",
            "podLabels.team=shop",
        ),
        # The test's only node has room for one voter if each needs its own.
        installed="replicaCount=1",
    ),
    "podSecurityContext, to another user": Change(
        ("podSecurityContext.runAsUser=1000",)
    ),
    "service, networkPolicy, metrics, serviceAccount, preflight": Change(
        (
            "service.type=NodePort",
            "service.publishNotReadyAddresses=false",
            "service.annotations.owner=shop",
            "networkPolicy.enabled=true",
            "networkPolicy.clients[0].podSelector.matchLabels.app=web",
            "metrics.serviceMonitor.enabled=true",
            "metrics.serviceMonitor.labels.team=shop",
            "metrics.prometheusRule.enabled=true",
            "metrics.prometheusRule.labels.team=shop",
            "serviceAccount.annotations.owner=shop",
            "preflight.skipRevision=2",
            "preflight.resources.requests.cpu=10m",
        )
    ),
    "rbac": Change(("rbac.create=false", "config.initial-cluster-state=existing")),
    "autopilot.existingSecret": Change(("autopilot.existingSecret=own",)),
    "auth.rootPasswordSecret, for the first time": Change(
        ("auth.rootPasswordSecret=root",), observe=admits_strangers
    ),
    "auth.rootPasswordSecret, to another password": Change(
        ("auth.rootPasswordSecret=other-root",),
        installed="auth.rootPasswordSecret=root",
        observe=valid_passwords,
    ),
    "tls.existingSecret, tls.certManager, tls.clientCertAuth, with the same CA": Change(
        (
            "tls.existingSecret=",
            "tls.certManager.issuerRef.name=ca",
            "tls.certManager.issuerRef.kind=ClusterIssuer",
            "tls.certManager.issuerRef.group=cert-manager.io",
            "tls.clientCertAuth=false",
        ),
        installed=_TLS,
        observe=admits_strangers,
    ),
    "tls.existingSecret, to another CA": Change(
        ("tls.existingSecret=other-tls",), installed=_TLS
    ),
    "tls, on or off": Change((_TLS,), reason="has the peer URL"),
    "clusterDomain": Change(("clusterDomain=example.org",), reason="has the peer URL"),
    "fullnameOverride": Change(("fullnameOverride=other",), reason="cannot change"),
    "persistence": Change(
        ("persistence.size=9Gi", "persistence.storageClass=fast"), reason=_OTHER_VOLUMES
    ),
    "persistence.size, as in Enlarge the volumes": Change(
        ("persistence.size=8Gi",),
        installed="persistence.size=4Gi",
        prepare=enlarge_the_claims,
        reason=_OTHER_VOLUMES,
    ),
    "backup.url, backup.retention, backup.credentialsSecret": Change(
        (
            f"backup.url=s3://{BUCKET}/{{namespace}}",
            "backup.retention=24h",
            "backup.credentialsSecret=aws",
        ),
        observe=is_backed_up,
    ),
    "backup.restoreFrom": Change(
        (f"backup.restoreFrom=s3://{BUCKET}/earlier",), observe=cluster_id
    ),
    "enabled, global": Change(("enabled=false", "global.team=shop")),
}
