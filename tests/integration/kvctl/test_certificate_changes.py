"""kvctl against real members whose certificates are renewed or wrong."""

import subprocess
import sys

import pytest

from tests.conformance.programs import LONG_TIMEOUTS
from tests.support.polling import until
from tests.support.servers import call_v3, kill_all, start_all
from tests.support.tls_members import CertificateDirectory, tls_cluster
from tests.unit.cli.kvctl.conftest import run_kvctl


@pytest.fixture
def files(tmp_path):
    return CertificateDirectory(tmp_path / "certificates")


def as_anna(server, files):
    return [
        *LONG_TIMEOUTS,
        f"--endpoints={server.options['advertise-client-urls']}",
        f"--cacert={files.file('ca.pem')}",
        f"--cert={files.file('client-anna.pem')}",
        f"--key={files.file('client-anna.key')}",
    ]


def test_watch_explains_its_retries_and_loads_renewed_files(tmp_path, files, request):
    (server,) = servers = tls_cluster(tmp_path, files, 1)
    start_all(servers)
    request.addfinalizer(server.kill)
    call_v3(server, "kv/put", key="YQ==")
    command = [sys.executable, "-m", "kvd.cli.kvctl", *as_anna(server, files)]
    command += ["--api=3", "watch", "--rev=2", "a"]
    output = tmp_path / "output"

    def wait_for(text):
        until(lambda: text in output.read_text(), output.read_text)

    with (
        output.open("w") as file,
        subprocess.Popen(command, stdout=file, stderr=file) as watch,
    ):
        try:
            wait_for("PUT")
            server.stop()
            wait_for("connection refused")
            (files.path / "client-anna.pem").unlink()
            wait_for("still using the previous TLS files: cannot read")
            # From now on, only the new certificate works.
            files.make("--revoke=anna", "--client=anna")
            start_all(servers)
            call_v3(server, "kv/deleterange", key="YQ==")
            wait_for("DELETE")
        finally:
            watch.kill()
    assert output.read_text().count("connection refused") == 1


def test_health_commands_fail_if_most_members_fail_tls(tmp_path, files):
    servers = tls_cluster(tmp_path, files, 3)
    replaced = CertificateDirectory(tmp_path / "replaced").options()
    for server in servers[1:]:
        section = "client-transport-security"
        server.options[section] = replaced[section]
    start_all(servers)
    try:
        for command in ("cluster-health", "status"):
            result = run_kvctl(*as_anna(servers[0], files), command)
            assert result.status == 5
            assert result.out.count("cannot verify the server") == 2
        # Without TLS options, nothing shows whose fault the errors are.
        result = run_kvctl(*LONG_TIMEOUTS, "--endpoints", servers[0].url, "status")
        assert result.out.count("cannot verify the server") == 3
    finally:
        kill_all(servers)
