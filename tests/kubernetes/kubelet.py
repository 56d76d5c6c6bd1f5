"""
A substitute for the scheduler, the kubelet, the container runtime and cluster DNS.

Each pod gets a network namespace with a new address. Its container's command runs with
the pod's environment, volumes, user and probes, on this machine's file system and with
this checkout's kvd. Images, resource limits, seccomp and affinity are ignored.
"""

import itertools
import os
import re
import subprocess
import threading
import time
from base64 import b64decode
from contextlib import closing
from http.client import HTTPConnection, HTTPException
from pathlib import Path

from tests.kubernetes.control_plane import IMAGE_ENVIRONMENT, run

_POLL_SECONDS = 0.3
_ADDRESSES = (f"10.9.1.{number}" for number in itertools.count(1))


def probe_passes(container, kind, address):
    """Run one HTTP probe of a container."""
    probe = container[kind]
    ports = {port["name"]: port["containerPort"] for port in container["ports"]}
    port = ports.get(probe["httpGet"]["port"], probe["httpGet"]["port"])
    with closing(HTTPConnection(address, port, probe["timeoutSeconds"])) as connection:
        try:
            connection.request("GET", probe["httpGet"]["path"])
            return connection.getresponse().status == 200
        except (OSError, HTTPException):
            return False


class Pod(threading.Thread):
    """
    Runs one pod until it is deleted.

    :ivar exits: the exit status of each run of the container.
    :ivar killed_by: why the kubelet had to kill the container, once for each time.
    :ivar before_restart: called between two runs of the container.
    """

    def __init__(self, api, prefix, document):
        metadata = document["metadata"]
        super().__init__(name=metadata["name"], daemon=True)
        self._api, self._prefix = api, prefix
        self.uid, self.labels = metadata["uid"], metadata["labels"]
        self.spec = document["spec"]
        (self.container,) = self.spec["containers"]
        self.address = next(_ADDRESSES)
        self.log = api.directory / f"{self.name}-{self.address}.log"
        self.deleted = threading.Event()
        self.is_ready = False
        self.process = None
        self.volumes, self.exits, self.killed_by = {}, [], []
        self.before_restart = lambda: None

    def run(self):
        path = f"{self._prefix}/pods/{self.name}"
        binding = {"metadata": {"name": self.name}, "target": {"name": "node"}}
        self.volumes = {it["name"]: self._volume(it) for it in self.spec["volumes"]}
        self._api.request("POST", f"{path}/binding", binding)
        link = f"v{self.address}"
        script = f"""
            ip netns add {self.uid}
            ip link add {link} type veth peer name eth0 netns {self.uid}
            ip link set {link} master br0 up
            ip -n {self.uid} addr add {self.address}/16 dev eth0
            ip -n {self.uid} link set eth0 up; ip -n {self.uid} link set lo up"""
        run("sh", "-ec", script)
        while not self.deleted.is_set():
            with open(self.log, "ab") as log:
                self.process = subprocess.Popen(
                    self.command(self.container["command"]),
                    env=self.environment(),
                    stdout=log,
                    stderr=log,
                )
            self._supervise()
            self.exits.append(self.process.wait())
            if self.spec["restartPolicy"] == "OnFailure" and not self.exits[-1]:
                self._report(phase="Succeeded")
                break
            self._report()
            self.before_restart()
            self.deleted.wait(1)
        run("sh", "-ec", f"ip link del {link}; ip netns del {self.uid}")
        self.deleted.wait()
        options = {"gracePeriodSeconds": 0, "preconditions": {"uid": self.uid}}
        self._api.request("DELETE", path, options)

    def _secret(self, name):
        data = self._api.get(f"{self._prefix}/secrets/{name}")["data"]
        return {key: b64decode(value).decode() for key, value in data.items()}

    def _volume(self, volume):
        """Return the directory of a volume. A new claim gets an empty one."""
        if "secret" in volume:
            directory = Path("/run/volumes", self.uid, volume["name"])
            directory.mkdir(parents=True)
            for key, text in self._secret(volume["secret"]["secretName"]).items():
                (directory / key).write_text(text)
            return directory
        name = volume["persistentVolumeClaim"]["claimName"]
        path = f"{self._prefix}/persistentvolumeclaims/{name}"
        # Like the scheduler, wait for the replacement of a claim that is being deleted.
        while "deletionTimestamp" in (claim := self._api.get(path))["metadata"]:
            time.sleep(_POLL_SECONDS)
        directory = Path("/run/volumes", claim["metadata"]["uid"])
        directory.mkdir(parents=True, exist_ok=True)
        os.chown(directory, 0, self.spec["securityContext"]["fsGroup"])
        directory.chmod(0o2770)
        return directory

    def environment(self):
        """Return the container's variables, with references expanded in order."""
        variables = {}
        for source in self.container.get("envFrom", ()):
            variables |= self._secret(source["secretRef"]["name"])
        for variable in self.container["env"]:
            match variable.get("valueFrom"):
                case {"fieldRef": {"fieldPath": "metadata.name"}}:
                    value = self.name
                case {"secretKeyRef": {"name": name, "key": key}}:
                    value = self._secret(name)[key]
                case _:
                    value = re.sub(
                        r"\$\((\w+)\)", lambda it: variables[it[1]], variable["value"]
                    )
            variables[variable["name"]] = value
        return IMAGE_ENVIRONMENT | variables

    def command(self, words):
        """Return a command line that runs ``words`` inside the container."""
        steps = []
        for mount in self.container.get("volumeMounts", ()):
            source, target = self.volumes[mount["name"]], mount["mountPath"]
            mode = "ro" if mount.get("readOnly") else "rw"
            steps.append(f"mkdir -p {target}; mount --bind -o {mode} {source} {target}")
        if self.container["securityContext"]["readOnlyRootFilesystem"]:
            steps.append("mount -o remount,bind,ro /")
        # The one capability lets the user read a checkout in a private directory.
        steps.append(
            "exec setpriv --reuid {runAsUser} --regid {runAsGroup} --groups {fsGroup} "
            "--inh-caps +dac_read_search --ambient-caps +dac_read_search "
            '--no-new-privs "$@"'.format(**self.spec["securityContext"])
        )
        script = "\n".join(steps)
        return ["ip", "netns", "exec", self.uid, "sh", "-ec", script, "-", *words]

    def _supervise(self):
        """Probe the container until it exits, or stop it if the pod is deleted."""
        self._report()
        due = {"startupProbe": 0} if "startupProbe" in self.container else {}
        failures = {}
        while self.process.poll() is None:
            if self.deleted.wait(_POLL_SECONDS):
                self.process.terminate()
                try:
                    self.process.wait(self.spec["terminationGracePeriodSeconds"])
                except subprocess.TimeoutExpired:
                    self._kill("the end of the grace period")
                return
            for kind in [kind for kind in due if due[kind] <= time.monotonic()]:
                probe = self.container[kind]
                due[kind] = time.monotonic() + probe["periodSeconds"]
                passed = probe_passes(self.container, kind, self.address)
                failures[kind] = 0 if passed else failures.get(kind, 0) + 1
                has_failed = failures[kind] >= probe["failureThreshold"]
                if kind == "readinessProbe":
                    if has_failed if self.is_ready else passed:
                        self._report(is_ready=passed)
                elif has_failed:
                    self._kill(kind)
                elif passed and kind == "startupProbe":
                    due = {"livenessProbe": 0, "readinessProbe": 0}

    def _kill(self, reason):
        self.killed_by.append(reason)
        self.process.kill()

    def _report(self, *, phase="Running", is_ready=False):
        self.is_ready = is_ready
        ready = {
            "type": "Ready",
            "status": str(is_ready),
            "lastTransitionTime": time.strftime("%FT%TZ", time.gmtime()),
        }
        status = {"phase": phase, "conditions": [ready]}
        path = f"{self._prefix}/pods/{self.name}/status"
        self._api.request("PATCH", path, {"status": status})


class Kubelet(threading.Thread):
    """
    Runs the pods of one namespace, and publishes its Services in /etc/hosts.

    :ivar pods: the current pods, by name.
    :ivar history: all pods that ever ran.
    """

    def __init__(self, api, namespace):
        super().__init__(daemon=True)
        self._api, self._namespace = api, namespace
        self._prefix = f"/api/v1/namespaces/{namespace}"
        self._stopping = threading.Event()
        self.pods, self.history = {}, {}

    def run(self):
        while not self._stopping.wait(_POLL_SECONDS):
            pods = {}
            for document in self._api.get(f"{self._prefix}/pods")["items"]:
                metadata = document["metadata"]
                if metadata["uid"] not in self.history:
                    pod = Pod(self._api, self._prefix, document)
                    self.history[pod.uid] = pod
                    pod.start()
                pod = pods[metadata["name"]] = self.history[metadata["uid"]]
                if "deletionTimestamp" in metadata:
                    pod.deleted.set()
            self.pods = pods
            lines = [f"{address} {name}\n" for address, name in self._dns_records()]
            Path("/etc/hosts.new").write_text("".join(lines))
            Path("/etc/hosts.new").replace("/etc/hosts")

    def _dns_records(self):
        yield "127.0.0.1", "localhost"
        for service in self._api.get(f"{self._prefix}/services")["items"]:
            name, spec = service["metadata"]["name"], service["spec"]
            domain = f"{name}.{self._namespace}.svc.cluster.local"
            for pod in self.pods.values():
                is_serving = pod.is_ready and not pod.deleted.is_set()
                if spec["selector"].items() <= pod.labels.items() and (
                    is_serving or spec.get("publishNotReadyAddresses")
                ):
                    yield pod.address, domain
                    if spec["clusterIP"] == "None" and pod.spec["subdomain"] == name:
                        yield pod.address, f"{pod.name}.{domain}"

    def stop(self):
        self._stopping.set()
        self.join()
        for pod in self.history.values():
            pod.deleted.set()
            if pod.process is not None:
                pod.process.kill()
        for pod in self.history.values():
            pod.join()
