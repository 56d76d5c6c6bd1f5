"""A Kubernetes node: kubelet, kube-proxy, containerd, runc, DNS and local volumes."""

import json
import threading
from pathlib import Path

from tests.long.kubernetes.control_plane import (
    ADDRESS,
    KUBECONFIG,
    PKI,
    ROOT,
    run,
    wait_for,
)

IMAGE = "localhost/kvd"
OTHER_DOMAIN = "example.org"
"""DNS serves this domain too, so that a release can move to it."""
_POD_NETWORK = "10.10.0.0/16"
_SOCKET = Path("/run/containerd/containerd.sock")
_HOSTS = Path("/run/hosts")
_CONTAINERD = """
version = 2
disabled_plugins = ["io.containerd.internal.v1.opt"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "localhost/pause:test"
restrict_oom_score_adj = true
disable_apparmor = true
cni = {bin_dir = "/usr/lib/cni", conf_dir = "/run/cni-config"}
"""
_CNI = {
    "cniVersion": "1.0.0",
    "name": "pods",
    "type": "ptp",
    "ipam": {
        "type": "host-local",
        "subnet": _POD_NETWORK,
        "routes": [{"dst": "0.0.0.0/0"}],
    },
}
_KUBELET = {
    "apiVersion": "kubelet.config.k8s.io/v1beta1",
    "kind": "KubeletConfiguration",
    "authentication": {"x509": {"clientCAFile": str(PKI / "ca.crt")}},
    "authorization": {"mode": "AlwaysAllow"},
    "clusterDNS": [ADDRESS],
    "clusterDomain": "cluster.local",
    "cgroupsPerQOS": False,
    "enforceNodeAllocatable": [],
    "evictionHard": {"memory.available": "0%"},
    "failSwapOn": False,
    "imageGCHighThresholdPercent": 100,
    "localStorageCapacityIsolation": False,
    "makeIPTablesUtilChains": False,
    "maxOpenFiles": 4096,
    "oomScoreAdj": 0,
    "volumePluginDir": "/run/volume-plugins",
}


def _write(path, text):
    Path(path).parent.mkdir(exist_ok=True)
    Path(path).write_text(text)
    return path


def ctr(*words):
    return run("ctr", "--namespace=k8s.io", *words)


class Node:
    """The only node. Its volumes are directories below ``volumes``."""

    def __init__(self, control_plane, volumes):
        self.api, self.volumes = control_plane, volumes
        self._stopping = threading.Event()
        self._dns = threading.Thread(target=self._publish_names, daemon=True)

    def start(self):
        spawn = self.api.spawn
        _write("/run/cni-config/pods.conf", json.dumps(_CNI))
        config = _write("/run/containerd.toml", _CONTAINERD)
        spawn("containerd", ["containerd", "--config", config])
        wait_for(_SOCKET.exists, "containerd")
        for image in (ROOT / "build/kubernetes").glob("*.tar"):
            ctr("images", "import", image)
        config = _write("/run/kubelet.json", json.dumps(_KUBELET))
        login = f"--kubeconfig={KUBECONFIG}"
        spawn(
            "kubelet", ["kubelet", login, f"--config={config}", f"--node-ip={ADDRESS}"]
        )
        self.api.get("/api/v1/nodes/node")
        # The size of the conntrack table is a setting of the host.
        proxy = ["kube-proxy", login, "--conntrack-max-per-core=0", "--oom-score-adj=0"]
        spawn("proxy", [*proxy, f"--cluster-cidr={_POD_NETWORK}"])
        _HOSTS.mkdir()
        dns = ["dnsmasq", "--no-daemon", "--conf-file=/dev/null", "--no-resolv"]
        spawn("dns", [*dns, "--local=/#/", f"--hostsdir={_HOSTS}"])
        self._dns.start()
        run("kubectl", "wait", "--for=condition=Ready", "--timeout=120s", "node/node")

    def stop(self):
        self._stopping.set()
        self._dns.join()
        self.api.kill("kubelet", "proxy", "dns", "containerd")

    def _publish_names(self):
        """Give dnsmasq the names of Services and pods that cluster DNS would serve."""
        published = None
        while not self._stopping.wait(1):
            hosts = "".join(self._host_lines())
            hosts += hosts.replace("cluster.local", OTHER_DOMAIN)
            if hosts != published:
                (_HOSTS / ".new").write_text(hosts)
                (_HOSTS / ".new").rename(_HOSTS / "cluster")
                published = hosts

    def _host_lines(self):
        for service in self.api.get("/api/v1/services")["items"]:
            if (address := service["spec"]["clusterIP"]) != "None":
                name = "{name}.{namespace}".format(**service["metadata"])
                yield f"{address} {name}.svc.cluster.local\n"
        for group in self.api.get("/apis/discovery.k8s.io/v1/endpointslices")["items"]:
            service = group["metadata"]["labels"]["kubernetes.io/service-name"]
            domain = f"{service}.{group['metadata']['namespace']}.svc.cluster.local"
            for pod in group["endpoints"] or ():
                if "hostname" in pod and pod["conditions"]["ready"]:
                    yield f"{pod['addresses'][0]} {pod['hostname']}.{domain}\n"

    def add_volume(self, name, storage_class):
        """Create an empty local PersistentVolume."""
        (self.volumes / name).mkdir()
        term = {"matchExpressions": [{"key": name, "operator": "DoesNotExist"}]}
        spec = {
            "accessModes": ["ReadWriteOnce"],
            "capacity": {"storage": "8Gi"},
            "storageClassName": storage_class,
            "local": {"path": str(self.volumes / name)},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}},
        }
        volume = {"metadata": {"name": name}, "spec": spec}
        assert self.api.request("POST", "/api/v1/persistentvolumes", volume)

    def set_volume_available(self, name, *, is_available):
        """Control whether a new pod with this volume is scheduled or stays Pending."""
        patch = {"metadata": {"labels": {name: None if is_available else "away"}}}
        assert self.api.request("PATCH", "/api/v1/nodes/node", patch)
