"""A Kubernetes control plane that kubeadm configures, running as plain processes."""

import json
import os
import re
import ssl
import subprocess
import sys
import time
from base64 import b64decode
from contextlib import closing
from http.client import HTTPException, HTTPSConnection
from pathlib import Path

import yaml

from tests.support.polling import until

ROOT = Path(__file__).parents[3]
ADDRESS = "10.9.0.1"
PKI = Path("/etc/kubernetes/pki")
KUBECONFIG = "/etc/kubernetes/super-admin.conf"
PATH = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
IMAGE_ENVIRONMENT = {
    "PATH": PATH,
    **dict(re.findall(r"(KVD_\w+)=(\S+)", (ROOT / "deploy/Dockerfile").read_text())),
}


def run(*command, stdin=None, check=True):
    """Run a command. Return its output, which includes errors unless ``check``."""
    done = subprocess.run(
        [str(word) for word in command],
        env={"PATH": PATH, "KUBECONFIG": KUBECONFIG, "HOME": "/run/home"},
        input=stdin,
        capture_output=True,
        text=True,
        check=False,
    )
    assert not (check and done.returncode), (command, done.stdout, done.stderr)
    return done.stdout if check else done.stdout + done.stderr


def wait_for(condition, what):
    """Like ``until``, but poll slowly, because each attempt is a request."""
    return until(lambda: condition() or time.sleep(0.5), what)


def kubeadm_config(path, etcd):
    """Write a kubeadm configuration with this ``etcd`` section, and return its path."""
    version = {"apiVersion": "kubeadm.k8s.io/v1beta4"}
    init = {
        "kind": "InitConfiguration",
        "localAPIEndpoint": {"advertiseAddress": ADDRESS},
        "nodeRegistration": {"name": "node", "criSocket": "unix:///run/none.sock"},
        "patches": {"directory": str(ROOT / "deploy/kubeadm")},
    }
    cluster = {
        "kind": "ClusterConfiguration",
        "kubernetesVersion": run("kubeadm", "version", "-o", "short").strip(),
        "encryptionAlgorithm": "ECDSA-P256",
        "etcd": etcd,
    }
    path.write_text(yaml.safe_dump_all([version | init, version | cluster]))
    return path


def static_container(name):
    """Return the container of a static pod that kubeadm has written."""
    manifest = Path(f"/etc/kubernetes/manifests/{name}.yaml")
    return yaml.safe_load(manifest.read_text())["spec"]["containers"][0]


class ControlPlane:
    """The API server, the controller manager and the scheduler, with kvd as store."""

    def __init__(self, directory):
        self.directory = directory
        self._processes = {}
        self._tls = None

    def start(self):
        config = kubeadm_config(self.directory / "kubeadm.yaml", {"local": {}})
        for phase in (
            "certs all",
            "kubeconfig super-admin",
            "etcd local",
            "control-plane apiserver",
        ):
            run("kubeadm", "init", "phase", *phase.split(), "--config", config)
        user = yaml.safe_load(Path(KUBECONFIG).read_text())["users"][0]["user"]
        pem = self.directory / "admin.pem"
        pem.write_bytes(b"".join(map(b64decode, user.values())))
        self._tls = ssl.create_default_context(cafile=PKI / "ca.crt")
        self._tls.load_cert_chain(pem)
        self.spawn("store", static_container("etcd")["command"], IMAGE_ENVIRONMENT)
        self.start_api_server()
        flags = [
            f"--kubeconfig={KUBECONFIG}",
            "--leader-elect=false",
            "--secure-port=0",
        ]
        self.spawn("scheduler", ["kube-scheduler", *flags])
        flags.append("--flex-volume-plugin-dir=/run/volume-plugins")
        flags.append(f"--root-ca-file={PKI}/ca.crt")
        self.spawn("controllers", ["kube-controller-manager", *flags])

    def start_api_server(self, etcd_url=None):
        """Start the API server, on another store if its plain ``etcd_url`` is given."""
        command = static_container("kube-apiserver")["command"]
        if etcd_url:
            command = [word for word in command if not word.startswith("--etcd-")]
            command.append(f"--etcd-servers={etcd_url}")
        self.spawn("apiserver", command)
        wait_for(lambda: self.request("GET", "/readyz"), f"see {self.directory}")

    def spawn(self, name, command, environment=None):
        with open(self.directory / f"{name}.log", "ab") as log:
            self._processes[name] = subprocess.Popen(
                command, env=environment or {"PATH": PATH}, stdout=log, stderr=log
            )

    def kill(self, *names):
        """Kill the named processes, or all of them."""
        for name in names or list(self._processes):
            process = self._processes.pop(name)
            process.kill()
            process.wait()

    def request(self, method, path, document=None):
        """Send an API request. Return the response's body, or None if it failed."""
        kind = "merge-patch+json" if method == "PATCH" else "json"
        body = document and json.dumps(document)
        with closing(HTTPSConnection(ADDRESS, 6443, context=self._tls)) as api:
            try:
                api.request(method, path, body, {"Content-Type": f"application/{kind}"})
                response = api.getresponse()
                return response.read() if response.status < 300 else None
            except OSError, HTTPException:
                return None

    def get(self, path):
        """Return the object at ``path``, waiting until it exists."""
        return json.loads(wait_for(lambda: self.request("GET", path), path))
