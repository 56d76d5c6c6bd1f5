"""The Helm chart: its rendered objects, and the life of a release under load."""

import itertools
import json
import os
import random
import socket
import ssl
import threading
import time
from base64 import b64decode, b64encode
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection, HTTPException, HTTPSConnection

import pytest
import yaml

from tests.kubernetes.control_plane import ROOT, run, wait_for
from tests.kubernetes.kubelet import Kubelet

CHART = ROOT / "deploy/helm/kvd"
ELECTION_MS = int(os.environ.get("ELECTION_TIMEOUT") or 2000)
ELECTION_SECONDS = ELECTION_MS / 1000
BASE = f"image.repository=kvd,electionTimeout={ELECTION_MS}"
BUILT_IN = (
    "tls.existingSecret=tls,auth.rootPasswordSecret=root,networkPolicy.enabled=true,"
    "networkPolicy.clients[0].podSelector.matchLabels.app=web,"
    "backup.url=s3://bucket/kvd,backup.credentialsSecret=aws,"
    "autopilot.existingSecret=own,podAntiAffinity=preferred,nodeSelector.disk=ssd,"
    "readReplicaCount=2,"
    "persistence.storageClass=fast,config.quota-backend-bytes=8589934592"
)
CUSTOM = (
    "tls.certManager.issuerRef.name=ca,metrics.serviceMonitor.enabled=true,"
    "metrics.prometheusRule.enabled=true,metrics.prometheusRule.labels.team=a"
)
PASSWORD = "a b:$c'\"\\n"


def render(values):
    text = run("helm", "template", "kvd", CHART, "--set", BASE, "--set", values)
    return {(it["kind"], it["metadata"]["name"]): it for it in yaml.safe_load_all(text)}


def create_namespace(name):
    run("kubectl", "create", "namespace", name)
    labels = [
        f"pod-security.kubernetes.io/{it}=restricted" for it in ("enforce", "warn")
    ]
    run("kubectl", "label", "namespace", name, *labels)


@pytest.mark.parametrize("values", ["replicaCount=1", BUILT_IN, CUSTOM], ids=range(3))
def test_chart_passes_helm_lint(values):
    run("helm", "lint", "--strict", CHART, "--set", BASE, "--set", values)


@pytest.mark.parametrize(
    ("values", "message"),
    [
        ("replicaCount=2", "replicaCount"),
        ("replicas=3", "replicas"),
        ("readReplicaCount=-1", "readReplicaCount"),
        ("backup.url=file:///backups", "backup/url"),
        ("config.force-new-cluster=true", "its own cluster"),
        ("image.repository=", "set image.repository"),
        ("tls.existingSecret=a,tls.certManager.issuerRef.name=b", "not both"),
    ],
)
def test_chart_rejects_invalid_values(values, message):
    output = run("helm", "template", CHART, "--set", BASE, "--set", values, check=False)
    assert message in output.partition("Error:")[2]


def test_chart_installs_prometheus_alert_rules_and_a_monitor_for_every_member():
    objects = render(CUSTOM)
    alerts = yaml.safe_load((ROOT / "deploy/alerts.yml").read_text())
    assert objects["PrometheusRule", "kvd"]["spec"] == alerts
    monitor = objects["ServiceMonitor", "kvd"]["spec"]
    (service,) = (
        it
        for (kind, _), it in objects.items()
        if kind == "Service"
        and monitor["selector"]["matchLabels"].items()
        <= it["metadata"]["labels"].items()
    )
    assert service["spec"]["publishNotReadyAddresses"]
    assert service["metadata"]["labels"][monitor["jobLabel"]] == "kvd"


def test_api_server_accepts_the_chart_in_a_restricted_namespace(control_plane):
    create_namespace("validation")
    objects = list(render(BUILT_IN).values())
    for it in objects:
        it["metadata"]["namespace"] = "validation"
    command = ["kubectl", "create", "--dry-run=server", "--warnings-as-errors"]
    run(*command, "--validate=strict", "-f", "-", stdin=yaml.safe_dump_all(objects))


def call(connection, method, **fields):
    """Call the v3 API through the JSON gateway, as the user of the certificate."""
    body = json.dumps(fields, default=lambda data: b64encode(data).decode())
    headers = {"Connection": "kvd-client-certificate"}
    connection.request("POST", f"/v3/{method}", body, headers)
    response = connection.getresponse()
    text = response.read()
    if response.status != 200:
        raise HTTPException(text)
    return json.loads(text)


class Release:
    """A release named kvd, in a namespace that enforces the restricted profile."""

    def __init__(self, control_plane, namespace):
        self.api, self.namespace = control_plane, namespace
        self.kubelet = Kubelet(control_plane, namespace)
        self.tls = None

    @property
    def pods(self):
        """The current pods of the voters' StatefulSet, by name."""
        return {
            name: pod
            for name, pod in self.kubelet.pods.items()
            if pod.labels.get("kvd-role") == "voter"
        }

    def kubectl(self, *words):
        return run("kubectl", "-n", self.namespace, *words)

    def helm(self, values, *, check=True):
        command = ["helm", "upgrade", "--install", "kvd", CHART, "-n", self.namespace]
        return run(*command, "--reuse-values", "--set", values, check=check)

    def kvctl(self, *words):
        """Run kvctl inside the first pod, as ``kubectl exec`` would."""
        pod = self.pods["kvd-0"]
        variables = [f"{name}={value}" for name, value in pod.environment().items()]
        command = pod.command(["kvctl", "--total-timeout=30s", "--timeout=30s", *words])
        return run("env", *variables, *command, check=False)

    def connect(self, address, seconds):
        if self.tls is None:
            return closing(HTTPConnection(address, 2379, seconds))
        return closing(
            HTTPSConnection(address, 2379, timeout=seconds, context=self.tls)
        )

    def query(self, pod, method, **fields):
        with self.connect(pod.address, 30) as connection:
            return call(connection, method, **fields)

    def members(self):
        with suppress(OSError, HTTPException):
            return self.query(self.pods["kvd-0"], "cluster/member/list")["members"]
        return []

    def member_id(self, pod):
        return self.query(pod, "maintenance/status")["header"]["member_id"]

    def leader(self):
        pods = [it for it in self.pods.values() if it.is_ready]
        leader = self.query(pods[0], "maintenance/status")["leader"]
        return next(pod for pod in pods if self.member_id(pod) == leader)

    def settle(self, size):
        """Wait until ``size`` pods are current and ready, and are the only voters."""
        path = f"/apis/apps/v1/namespaces/{self.namespace}/statefulsets/kvd"
        counts = ("replicas", "updatedReplicas", "availableReplicas")

        def is_rolled_out(count):
            it = self.api.get(path)
            return it["status"].get("observedGeneration") == it["metadata"][
                "generation"
            ] and all(it["status"].get(name, 0) >= count for name in counts)

        def has_voters():
            voters = [
                it.get("name") for it in self.members() if not it.get("isLearner")
            ]
            return sorted(map(str, voters)) == [f"kvd-{n}" for n in range(size)]

        for count in range(1, size + 1):  # Each pod gets its own timeout.
            wait_for(lambda: is_rolled_out(count), f"{count} updated pods")
        wait_for(lambda: len(self.pods) == size, "surplus pods to stop")
        wait_for(has_voters, self.members)


@pytest.fixture
def release(control_plane):
    namespace = f"release-{os.urandom(3).hex()}"
    create_namespace(namespace)
    release = Release(control_plane, namespace)
    release.kubelet.start()
    yield release
    release.kubelet.stop()
    assert [
        it.killed_by for it in release.kubelet.history.values() if it.killed_by
    ] == []


class Writer(threading.Thread):
    """Writes unique keys through the client Service, and reconnects after any error."""

    def __init__(self, release):
        super().__init__(daemon=True)
        self._release = release
        self.stopping = threading.Event()
        self.pauses = {}  # the longest pause of each step, in election timeouts
        self.acknowledged = []  # tuples of the key, its revision and the time

    def run(self):
        keys = (b"load/%d" % number for number in itertools.count())
        service = f"kvd.{self._release.namespace}.svc.cluster.local"
        while not self.stopping.wait(0.02):
            try:
                address = random.choice(socket.gethostbyname_ex(service)[2])
                with self._release.connect(address, ELECTION_SECONDS / 4) as connection:
                    while not self.stopping.wait(0.05):
                        key = next(keys)
                        header = call(connection, "kv/put", key=key)["header"]
                        revision = int(header["revision"])
                        self.acknowledged.append((key, revision, time.monotonic()))
            except (OSError, HTTPException):
                continue

    @contextmanager
    def step(self, name):
        """Record the longest pause of a step, and check that no write was lost."""
        first = len(wait_for(lambda: self.acknowledged, "the first write")) - 1
        yield
        count = len(self.acknowledged)
        wait_for(lambda: len(self.acknowledged) > count, "another write")
        writes = self.acknowledged[:]
        pause = max(b[2] - a[2] for a, b in itertools.pairwise(writes[first:]))
        timeouts = pause / ELECTION_SECONDS
        print(
            f"{name}: {len(writes) - first} writes, "
            f"longest pause {pause:.2f} s ({timeouts:.2f} election timeouts)"
        )
        assert all(a[1] < b[1] for a, b in itertools.pairwise(writes))
        for pod in self._release.pods.values():
            kvs = self._release.query(
                pod, "kv/range", key=b"load/", range_end=b"load0"
            )["kvs"]
            stored = {(b64decode(it["key"]), int(it["mod_revision"])) for it in kvs}
            assert {write[:2] for write in writes} <= stored, pod.name
        self.pauses[name] = timeouts


def create_secrets(release, directory):
    """
    Issue the certificate that the chart would request from cert-manager.

    :return: the TLS context of a client whose certificate names the user root.
    """
    values = "tls.certManager.issuerRef.name=ca"
    text = run(
        "helm", "template", "kvd", CHART, "-n", release.namespace,
        "--set", f"{BASE},{values}", "--show-only", "templates/certificate.yaml",
    )  # fmt: skip
    spec = yaml.safe_load(text)["spec"]
    names = ",".join(f"DNS:{name}" for name in spec["dnsNames"])
    signed = ["-CA", directory / "ca.crt", "-CAkey", directory / "ca.key"]
    signed += ["-addext", "basicConstraints=CA:FALSE"]
    for file, name, options in (
        ("ca", "ca", ["-addext", "keyUsage=keyCertSign"]),
        ("tls", spec["commonName"], [*signed, "-addext", f"subjectAltName={names}"]),
        ("root", "root", signed),
    ):
        run(
            "openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes",
            "-subj", f"/CN={name}", *options,
            "-keyout", directory / f"{file}.key", "-out", directory / f"{file}.crt",
        )  # fmt: skip
    create = ["create", "secret", "generic"]
    files = [f"--from-file={directory / it}" for it in ("ca.crt", "tls.crt", "tls.key")]
    release.kubectl(*create, "tls", *files)
    release.kubectl(*create, "root", f"--from-literal=password={PASSWORD}")
    tls = ssl.create_default_context(cafile=directory / "ca.crt")
    tls.check_hostname = False  # kvctl checks the names.
    tls.load_cert_chain(directory / "root.crt", directory / "root.key")
    return tls


def lose_the_leaders_volume(release):
    pod = release.leader()
    old_id = release.member_id(pod)
    release.kubectl("delete", "pvc", f"data-{pod.name}", "--wait=false")
    pod.before_restart = pod.deleted.wait
    pod.process.kill()
    release.kubectl("delete", "pod", pod.name, "--wait=false")
    wait_for(lambda: release.pods.get(pod.name, pod) is not pod, "a new pod")
    wait_for(lambda: release.pods[pod.name].is_ready, "the new member")
    release.settle(3)
    assert release.member_id(release.pods[pod.name]) != old_id


def corrupt_a_followers_wal(release):
    leader = release.leader()
    pod = next(it for it in release.pods.values() if it.is_ready and it != leader)
    data = pod.volumes["data"] / "data"

    def corrupt():
        pod.before_restart = lambda: None
        with open(max(data.glob("member/wal/*.wal")), "r+b") as segment:
            segment.seek(512)
            segment.write(b"\xff" * 64)

    pod.before_restart = corrupt
    pod.process.kill()
    wait_for((data / "set-aside/1").exists, "the corrupt data to be set aside")
    wait_for(lambda: pod.is_ready, "the healed member")
    release.settle(3)


def test_default_helm_release_bootstraps_and_keeps_its_secret_across_an_upgrade(
    release,
):
    release.helm(BASE)
    release.settle(3)
    assert release.kvctl("put", "color", "red") == "OK\n"
    get_secret = ("get", "secret", "kvd-autopilot", "-o", "jsonpath={.data.secret}")
    secret = release.kubectl(*get_secret)
    release.helm("networkPolicy.enabled=true")
    assert release.kubectl(*get_secret) == secret
    budget = json.loads(release.kubectl("get", "pdb", "kvd", "-o", "json"))["status"]
    assert (budget["expectedPods"], budget["disruptionsAllowed"]) == (3, 1)
    assert "could cost the quorum" in release.helm("replicaCount=1", check=False)


def test_read_replicas_join_behind_their_own_service_and_never_vote(release, tmp_path):
    def addresses(service):
        with suppress(OSError):
            host = f"{service}.{release.namespace}.svc.cluster.local"
            return set(socket.gethostbyname_ex(host)[2])
        return set()

    release.tls = create_secrets(release, tmp_path)
    release.helm(f"{BASE},tls.existingSecret=tls,readReplicaCount=1")
    release.settle(3)
    voters = release.pods
    release.helm("readReplicaCount=2")
    wait_for(lambda: len(addresses("kvd-replica")) == 2, "two ready replicas")
    assert release.pods == voters
    assert addresses("kvd") == {pod.address for pod in voters.values()}
    budget = json.loads(release.kubectl("get", "pdb", "kvd", "-o", "json"))["status"]
    assert budget["expectedPods"] == 3
    endpoint = f"https://kvd-replica.{release.namespace}.svc.cluster.local:2379"
    assert release.kvctl("--endpoints", endpoint, "put", "color", "red") == "OK\n"
    lose_the_leaders_volume(release)  # No replica may take the lost voter's place.
    for name in ("kvd-replica-0", "kvd-replica-1"):
        found = release.query(release.kubelet.pods[name], "kv/range", key=b"color")
        assert b64decode(found["kvs"][0]["value"]) == b"red"
    assert len(release.members()) == 5


def test_helm_release_with_tls_and_auth_scales_recovers_and_upgrades_under_load(
    release, tmp_path
):
    release.tls = create_secrets(release, tmp_path)
    release.helm(f"{BASE},tls.existingSecret=tls,auth.rootPasswordSecret=root")
    release.settle(3)
    assert "permission denied" in release.kvctl("put", "color", "red")
    assert release.kvctl("--user", f"root:{PASSWORD}", "put", "color", "red") == "OK\n"
    writer = Writer(release)
    writer.start()
    try:
        for size in (5, 3):
            with writer.step(f"scale to {size}"):
                release.helm(f"replicaCount={size}")
                release.settle(size)
        with writer.step("lost volume"):
            lose_the_leaders_volume(release)
        with writer.step("corrupt WAL"):
            corrupt_a_followers_wal(release)
        with writer.step("rolling upgrade"):
            release.helm("image.tag=next")
            release.settle(3)
    finally:
        writer.stopping.set()
        writer.join()
    assert max(writer.pauses.values()) <= 2, writer.pauses
