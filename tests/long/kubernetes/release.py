"""A Helm release on the test node, and the clients that use it."""

import itertools
import json
import os
import re
import shutil
import socket
import ssl
import threading
import time
from base64 import b64decode, b64encode
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection, HTTPException, HTTPSConnection

import attrs
import yaml

from tests.long.kubernetes.control_plane import ROOT, run, wait_for
from tests.long.kubernetes.node import IMAGE, ctr
from tests.long.s3.seaweedfs import KEY_ID, SECRET

CHART = ROOT / "deploy/helm/kvd"
ELECTION_MS = int(os.environ.get("ELECTION_TIMEOUT") or 2000)
ELECTION_SECONDS = ELECTION_MS / 1000
BASE = f"image.repository={IMAGE},image.tag=test,electionTimeout={ELECTION_MS}"
PASSWORD = "a b:$c'\"\\n"


def create_namespace(name):
    run("kubectl", "create", "namespace", name)
    labels = [
        f"pod-security.kubernetes.io/{it}=restricted" for it in ("enforce", "warn")
    ]
    run("kubectl", "label", "namespace", name, *labels)


def call(connection, method, token=None, **fields):
    """Call the v3 JSON gateway, as the user of the token or else the certificate."""
    body = json.dumps(fields, default=lambda data: b64encode(data).decode())
    headers = {"Authorization": token} if token else {}
    connection.request("POST", f"/v3/{method}", body, headers)
    response = connection.getresponse()
    text = response.read()
    if response.status != 200:
        raise HTTPException(text)
    return json.loads(text)


@attrs.frozen
class Pod:
    """The state of a pod. Two states are equal if they are of the same pod."""

    name: str
    uid: str
    address: str | None = attrs.field(eq=False)
    container: dict = attrs.field(eq=False, repr=False)

    @property
    def is_ready(self):
        return self.container.get("ready", False)

    def signal(self, name):
        task = self.container["containerID"].removeprefix("containerd://")
        ctr("tasks", "kill", "--signal", name, task)


class Release:
    """
    A release named kvd, in a namespace that enforces the restricted profile.

    :ivar tls: the clients' TLS context, if any.
    :ivar password: root's password, if clients log in.
    """

    def __init__(self, node, namespace):
        self.node, self.api, self.namespace = node, node.api, namespace
        self.path = f"/api/v1/namespaces/{namespace}"
        self.tls = self.password = self._token = None

    def pods(self, role="voter"):
        """Return the current pods of one StatefulSet, by name."""
        found = self.api.get(f"{self.path}/pods?labelSelector=kvd-role%3D{role}")
        return {
            it["metadata"]["name"]: Pod(
                it["metadata"]["name"],
                it["metadata"]["uid"],
                it["status"].get("podIP"),
                it["status"].get("containerStatuses", [{}])[0],
            )
            for it in found["items"]
        }

    def kubectl(self, *words, check=True):
        return run("kubectl", "-n", self.namespace, *words, check=check)

    def helm(self, *words, check=True):
        return run("helm", "-n", self.namespace, *words, check=check)

    def values(self, more):
        """Return the argument of ``--set`` for a new release on the test node."""
        local = f"podAntiAffinity=preferred,persistence.storageClass={self.namespace}"
        return f"{BASE},{local},{more}"

    def install(self, values="replicaCount=3", chart=CHART):
        self.helm("install", "kvd", chart, "--set", self.values(values))

    def apply(self, manifests):
        run("kubectl", "-n", self.namespace, "apply", "--filename=-", stdin=manifests)

    def upgrade(self, values, *, check=True):
        command = ["upgrade", "kvd", CHART, "--reuse-values", "--set", values]
        return self.helm(*command, check=check)

    def uninstall(self):
        self.helm("uninstall", "kvd")
        wait_for(lambda: not self.pods(), "all pods to stop")

    def endpoints(self, service="kvd"):
        """Return the addresses to which a Service sends clients."""
        subsets = self.api.get(f"{self.path}/endpoints/{service}").get("subsets")
        return {
            it["ip"] for group in subsets or () for it in group.get("addresses", ())
        }

    def kvctl(self, *words):
        command = ["kvctl", "--total-timeout=30s", "--timeout=30s", *words]
        output = self.kubectl("exec", "kvd-0", "--", *command, check=False)
        # kubectl adds its own log lines, which name a Go source file.
        return re.sub(r"(?m)^[IWE]\d{4} .* \w+\.go:\d+\] .*\n", "", output)

    def log(self, name):
        return (self.api.request("GET", f"{self.path}/pods/{name}/log") or b"").decode()

    def wait_for_log(self, name, text):
        wait_for(lambda: text in self.log(name), lambda: self.log(name))

    def volume(self, name):
        """Return the directory of a pod's volume."""
        claim = self.api.get(f"{self.path}/persistentvolumeclaims/data-{name}")
        return self.node.volumes / claim["spec"]["volumeName"]

    @contextmanager
    def pending(self, *names):
        """Evict pods one by one, and keep their replacements from being scheduled."""
        for name in names:
            self.node.set_volume_available(self.volume(name).name, is_available=False)
            self.kubectl("delete", "pod", name)
        yield
        for name in names:
            self.node.set_volume_available(self.volume(name).name, is_available=True)

    def lose_volumes(self, *names):
        """Kill pods without a graceful shutdown, and give them empty volumes."""
        pods = [self.pods()[name] for name in names]
        self.kubectl("delete", "--wait=false", *(f"pvc/data-{name}" for name in names))
        for pod in pods:
            pod.signal("SIGSTOP")
        for pod in pods:
            assert self.api.request("DELETE", f"{self.path}/pods/{pod.name}")
            pod.signal("SIGKILL")
        for pod in pods:
            wait_for(lambda: self.pods().get(pod.name, pod) != pod, "a new pod")

    def connect(self, address, seconds):
        if self.tls is None:
            return closing(HTTPConnection(address, 2379, seconds))
        return closing(
            HTTPSConnection(address, 2379, timeout=seconds, context=self.tls)
        )

    def call_as_root(self, connection, method, **fields):
        try:
            return call(connection, method, self._token, **fields)
        except HTTPException as error:
            needs_login = "auth token" in str(error) or "user name" in str(error)
            if not (self.password and needs_login):
                raise
        with self.connect(connection.host, 30) as slow_connection:
            login = {"name": "root", "password": self.password}
            self._token = call(slow_connection, "auth/authenticate", **login)["token"]
        return call(connection, method, self._token, **fields)

    def query(self, pod, method, **fields):
        with self.connect(pod.address, 30) as connection:
            return self.call_as_root(connection, method, **fields)

    def members(self):
        for pod in self.pods().values():
            with suppress(OSError, HTTPException):
                if pod.is_ready:
                    return self.query(pod, "cluster/member/list")["members"]
        return []

    def member_id(self, pod):
        return self.query(pod, "maintenance/status")["header"]["member_id"]

    def leader(self):
        pods = [it for it in self.pods().values() if it.is_ready]
        leader = self.query(pods[0], "maintenance/status")["leader"]
        return next(pod for pod in pods if self.member_id(pod) == leader)

    def wait_for_rollout(self, size):
        """Wait until there are ``size`` pods, which are current and ready."""
        path = f"/apis/apps/v1/namespaces/{self.namespace}/statefulsets/kvd"
        counts = ("replicas", "updatedReplicas", "availableReplicas")

        def is_rolled_out(count):
            it = self.api.get(path)
            return it["status"].get("observedGeneration") == it["metadata"][
                "generation"
            ] and all(it["status"].get(name, 0) >= count for name in counts)

        for count in range(1, size + 1):  # Each pod gets its own timeout.
            wait_for(lambda: is_rolled_out(count), f"{count} updated pods")
        wait_for(lambda: len(self.pods()) == size, "surplus pods to stop")
        wait_for(lambda: all(it.is_ready for it in self.pods().values()), "ready pods")

    def settle(self, size):
        """Wait until ``size`` pods are current and ready, and are the only voters."""

        def has_voters():
            voters = [
                it.get("name") for it in self.members() if not it.get("isLearner")
            ]
            return sorted(map(str, voters)) == [f"kvd-{n}" for n in range(size)]

        self.wait_for_rollout(size)
        wait_for(has_voters, self.members)


@contextmanager
def new_release(node, purpose):
    """Yield a release to install. The kubelet must never have to kill its pods."""
    namespace = f"release-{os.urandom(3).hex()}"
    print(f"\n{purpose} in {namespace}")
    create_namespace(namespace)
    for number in range(12):
        node.add_volume(f"{namespace}-{number}", namespace)
    release = Release(node, namespace)
    password = f"--from-literal=password={PASSWORD}"
    release.kubectl("create", "secret", "generic", "root", password)
    try:
        yield release
    finally:
        events = release.kubectl("get", "pods,events")
        selector = "--selector=app.kubernetes.io/name=kvd"
        command = ["logs", selector, "--prefix", "--tail=-1", "--ignore-errors"]
        logs = release.kubectl(*command, check=False)
        (node.api.directory / f"{namespace}.log").write_text(events + logs)
        kinds = "statefulsets,jobs,pods"
        release.kubectl("delete", kinds, "--all", "--now", check=False)
    assert not re.findall(r".*failed (?:liveness|startup) probe.*", events)


@contextmanager
def nothing_changes(release):
    def state():
        generation = "--output=jsonpath={.metadata.generation}"
        running = [pod for pod in release.pods().values() if pod.address]
        return release.kubectl("get", "statefulset/kvd", generation), running

    before = state()
    yield
    assert state() == before


class _Client(threading.Thread):
    """A thread that runs for the duration of a ``with`` block."""

    def __init__(self, release):
        super().__init__(daemon=True)
        self._release = release
        self.stopping = threading.Event()

    def __enter__(self):
        self.start()
        return self

    def __exit__(self, *_):
        self.stopping.set()
        self.join()


class Intruder(_Client):
    """Sends anonymous writes to every pod, ready or not. None may succeed."""

    accepted = denied = 0

    def run(self):
        while not self.stopping.wait(0.2):
            for address in {it.address for it in self._release.pods().values()} - {
                None
            }:
                try:
                    with self._release.connect(address, 1) as connection:
                        call(connection, "kv/put", key=b"anonymous")
                    self.accepted += 1
                except (OSError, HTTPException) as error:
                    self.denied += "user name is empty" in str(error)

    def __exit__(self, error_type, *_):
        super().__exit__()
        assert not self.accepted
        assert self.denied or error_type


class Writer(_Client):
    """Writes unique keys through the client Service, and reconnects after any error."""

    def __init__(self, release):
        super().__init__(release)
        self.pauses = {}  # the longest pause of each step, in election timeouts
        self.acknowledged = []  # tuples of the key, its revision and the time

    def run(self):
        keys = (b"load/%d" % number for number in itertools.count())
        service = f"kvd.{self._release.namespace}.svc.cluster.local"
        while not self.stopping.wait(0.05):
            try:
                address = socket.gethostbyname(service)
                with self._release.connect(address, ELECTION_SECONDS / 4) as connection:
                    while not self.stopping.wait(0.1):
                        key = next(keys)
                        put = self._release.call_as_root(connection, "kv/put", key=key)
                        revision = int(put["header"]["revision"])
                        self.acknowledged.append((key, revision, time.monotonic()))
            except OSError, HTTPException:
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
        for pod in self._release.pods().values():
            kvs = self._release.query(
                pod, "kv/range", key=b"load/", range_end=b"load0"
            )["kvs"]
            stored = {(b64decode(it["key"]), int(it["mod_revision"])) for it in kvs}
            assert {write[:2] for write in writes} <= stored, pod.name
        self.pauses[name] = timeouts


def create_custom_resource_definitions():
    """Let the API server store the objects for cert-manager and Prometheus."""
    schema = {"type": "object", "x-kubernetes-preserve-unknown-fields": True}
    version = {"name": "v1", "served": True, "storage": True}
    for group, kind in (
        ("cert-manager.io", "Certificate"),
        ("monitoring.coreos.com", "ServiceMonitor"),
        ("monitoring.coreos.com", "PrometheusRule"),
    ):
        plural = f"{kind.lower()}s"
        definition = {
            "apiVersion": "apiextensions.k8s.io/v1",
            "kind": "CustomResourceDefinition",
            "metadata": {"name": f"{plural}.{group}"},
            "spec": {
                "group": group,
                "scope": "Namespaced",
                "names": {"kind": kind, "plural": plural},
                "versions": [version | {"schema": {"openAPIV3Schema": schema}}],
            },
        }
        run("kubectl", "apply", "--filename=-", stdin=json.dumps(definition))
    run("kubectl", "wait", "--for=condition=Established", "crd", "--all")


def create_aws_secret(release, endpoint):
    """Put the credentials for an S3 server into the Secret ``aws``."""
    release.kubectl(
        *("create", "secret", "generic", "aws"),
        f"--from-literal=AWS_ENDPOINT_URL={endpoint}",
        f"--from-literal=AWS_ACCESS_KEY_ID={KEY_ID}",
        f"--from-literal=AWS_SECRET_ACCESS_KEY={SECRET}",
    )


def create_certificates(release, directory, prefix=""):
    """
    Issue the certificate that the chart would request from cert-manager.

    It goes into the Secret ``tls``. That in ``one-way`` cannot authenticate a client,
    and that in ``expired`` is self-signed and has expired.
    Each call creates a new CA.

    :param prefix: precedes the names of the Secrets.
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
    member = [*signed, "-addext", f"subjectAltName={names}"]
    for file, name, options in (
        ("ca", "ca", ["-addext", "keyUsage=keyCertSign"]),
        ("tls", spec["commonName"], member),
        ("root", "root", signed),
        (
            "one-way",
            spec["commonName"],
            [*member, "-addext", "extendedKeyUsage=serverAuth"],
        ),
    ):
        run(
            "openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes",
            "-subj", f"/CN={name}", *options,
            "-keyout", directory / f"{file}.key", "-out", directory / f"{file}.crt",
        )  # fmt: skip
    run(
        "openssl", "x509", "-in", directory / "tls.crt", "-key", directory / "tls.key",
        "-days", "0", "-out", directory / "expired.crt",
    )  # fmt: skip
    shutil.copy(directory / "tls.key", directory / "expired.key")
    create = ["create", "secret", "generic"]
    for secret in ("tls", "one-way", "expired"):
        files = [
            f"--from-file=tls.{it}={directory / secret}.{it}" for it in ("crt", "key")
        ]
        files.append(f"--from-file={directory}/ca.crt")
        release.kubectl(*create, prefix + secret, *files)
    tls = ssl.create_default_context(cafile=directory / "ca.crt")
    tls.check_hostname = False  # kvctl checks the names.
    tls.load_cert_chain(directory / "root.crt", directory / "root.key")
    return tls
