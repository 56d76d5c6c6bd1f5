"""
Runs ``make run`` and ``make test`` in a new clone.

The tests run while the member does, with settings that they must not depend on. This
needs the network and the default ports.
"""

import os
import subprocess

from tests.support.pages import ROOT, Line
from tests.support.pythons import PYTHON_VERSION, find_python
from tests.support.terminals import BackgroundProcess, kill
from tests.support.variables import download_environment

NOWHERE = "http://127.0.0.1:9"
USER_SETTINGS = {
    "ETCD_NAME": "mine",
    "ETCDCTL_API": "2",
    "ETCDCTL_ENDPOINTS": NOWHERE,
    "KVD_CONFIG_FILE": "/missing.yml",
    "KVCTL_USER": "me:secret",
    "TERM": "dumb",
    "http_proxy": NOWHERE,
    "HTTPS_PROXY": NOWHERE,
    "grpc_proxy": NOWHERE,
}


def test_make_test_passes_while_make_run_is_running(tmp_path, monkeypatch):
    monkeypatch.delenv("MAKEFLAGS", raising=False)
    monkeypatch.setenv("PYTHON", find_python(PYTHON_VERSION, tmp_path))
    subprocess.check_call(["git", "clone", "--quiet", ROOT, tmp_path / "kvd"])
    monkeypatch.chdir(tmp_path / "kvd")
    subprocess.check_call(["make", ".venv/test.stamp"], env=download_environment())
    member = BackgroundProcess.start(
        Line("make run COMPILE=no"), tmp_path / "kvd", os.environ, tmp_path / "log"
    )
    try:
        member.wait_for_output("ready to serve client requests")
        assert f"Python {PYTHON_VERSION}." in member.output()
        subprocess.check_call([".venv/bin/kvctl", "put", "greeting", "hello"])
        with_large_stack = ["bash", "-c", "ulimit -S -s 65536; make test"]
        subprocess.check_call(with_large_stack, env=os.environ | USER_SETTINGS)
        stored = subprocess.check_output([".venv/bin/kvctl", "get", "--prefix", ""])
        assert stored == b"greeting\nhello\n"
    finally:
        kill(member.process)
