"""
kvd as the store of the Kubernetes API server, as
docs/operations/kubernetes-datastore.rst sets it up.
"""

import json
from contextlib import closing
from http.client import HTTPConnection

from tests.long.kubernetes.control_plane import (
    ADDRESS,
    PKI,
    kubeadm_config,
    run,
    static_container,
    wait_for,
)

CONFIG_MAPS = "/api/v1/namespaces/kube-system/configmaps"


def test_kvd_passes_the_probes_of_kubeadms_static_pod(control_plane):
    container = static_container("etcd")
    assert container["command"][0] == "kvd"
    ports = {port["name"]: port["containerPort"] for port in container["ports"]}
    for kind in ("startupProbe", "livenessProbe", "readinessProbe"):
        probe = container[kind]["httpGet"]
        port = ports.get(probe["port"], probe["port"])
        with closing(HTTPConnection("127.0.0.1", port)) as connection:
            connection.request("GET", probe["path"])
            assert connection.getresponse().status == 200, kind


def test_kubeadm_preflight_accepts_kvd_as_an_external_etcd(control_plane, tmp_path):
    def preflight(port):
        external = {
            "endpoints": [f"https://{ADDRESS}:{port}"],
            "caFile": str(PKI / "etcd/ca.crt"),
            "certFile": str(PKI / "apiserver-etcd-client.crt"),
            "keyFile": str(PKI / "apiserver-etcd-client.key"),
        }
        config = kubeadm_config(tmp_path / "kubeadm.yaml", {"external": external})
        return run(
            "kubeadm", "init", "phase", "preflight", "--config", config, check=False
        )

    # Other checks fail, because the control plane is already running.
    assert "ExternalEtcdVersion" not in preflight(2379)
    assert "ExternalEtcdVersion" in preflight(1)


def test_objects_keep_their_resource_versions_in_a_migration_from_etcd(
    control_plane, tmp_path
):
    """This test must run last, because it leaves the API server on another store."""
    urls = {"etcd": "http://127.0.0.1:12379", "kvd": "http://127.0.0.1:22379"}
    for number, (program, url) in enumerate(urls.items()):
        command = [program, f"--data-dir={tmp_path / program}"]
        command += [f"--listen-client-urls={url}", f"--advertise-client-urls={url}"]
        peer_url = f"http://127.0.0.1:{12380 + number}"
        command += [f"--listen-peer-urls={peer_url}"]
        command += [f"--initial-advertise-peer-urls={peer_url}"]
        control_plane.spawn(
            program, [*command, f"--initial-cluster=default={peer_url}"]
        )
    control_plane.kill("controllers", "scheduler", "apiserver")
    control_plane.start_api_server(urls["etcd"])
    document = {"metadata": {"name": "moved"}, "data": {"color": "red"}}
    before = json.loads(
        wait_for(lambda: control_plane.request("POST", CONFIG_MAPS, document), "create")
    )

    control_plane.kill("apiserver")
    move = ["kvctl", "move", "--from", urls["etcd"], "--to", urls["kvd"]]
    run(*move, "--only", "3", "--when-equal")
    control_plane.kill("etcd")
    control_plane.start_api_server(urls["kvd"])

    path = f"{CONFIG_MAPS}/moved"
    assert control_plane.get(path) == before
    update = before | {"data": {"color": "blue"}}
    after = json.loads(control_plane.request("PUT", path, update))
    versions = [int(it["metadata"]["resourceVersion"]) for it in (before, after)]
    assert versions[0] < versions[1]
    assert control_plane.request("PUT", path, before) is None, "expected a conflict"
