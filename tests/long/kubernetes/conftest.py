import os
import shutil

import pytest

from tests.long.kubernetes.control_plane import ControlPlane
from tests.long.kubernetes.node import Node

_PROGRAMS = (
    *("helm", "kubeadm", "kubectl", "kube-apiserver", "kubelet", "kube-proxy"),
    *("containerd", "runc", "/usr/lib/cni/ptp", "iptables", "dnsmasq", "weed"),
)


@pytest.fixture(scope="session")
def control_plane(tmp_path_factory):
    assert "TEST_ISOLATED" in os.environ, "run these tests with make kubernetes"
    for program in _PROGRAMS:
        assert shutil.which(program), f"install {program} (docs/design/test-suites.rst)"
    plane = ControlPlane(tmp_path_factory.mktemp("logs"))
    print(f"\nthe logs of all processes are in {plane.directory}")
    try:
        plane.start()
        yield plane
    finally:
        plane.kill()


@pytest.fixture(scope="module")
def node(control_plane, tmp_path_factory):
    node = Node(control_plane, tmp_path_factory.mktemp("volumes"))
    node.start()
    yield node
    node.stop()
