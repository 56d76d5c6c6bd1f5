import shutil

import pytest

from tests.kubernetes.control_plane import ControlPlane, isolate


@pytest.fixture(scope="session")
def control_plane(tmp_path_factory):
    for program in ("helm", "kubeadm", "kubectl", "kube-apiserver"):
        assert shutil.which(program), f"put {program} in PATH (see CONTRIBUTING.rst)"
    isolate()
    plane = ControlPlane(tmp_path_factory.mktemp("logs"))
    print(f"\nthe logs of all processes are in {plane.directory}")
    try:
        plane.start()
        yield plane
    finally:
        plane.kill()
