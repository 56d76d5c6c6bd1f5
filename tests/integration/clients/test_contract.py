"""
Runs the contract and the census of the three flavors, each in a process of its own.

``tests/installation`` runs the contract on the oldest and the newest Python.
"""

import subprocess
import sys

import pytest

from tests.integration.clients.contract_checker import (
    CONTRACT,
    FLAVOR_NAMES,
    PROGRAMS,
    check_contract,
)
from tests.support.servers import HOST, kill_all, start_all
from tests.support.tls_members import CertificateDirectory, secure_port, tls_cluster


@pytest.fixture(scope="module")
def connections(tmp_path_factory):
    """The arguments with which a program connects to a member, for each transport."""
    files = CertificateDirectory(tmp_path_factory.mktemp("certificates"))
    (member,) = tls_cluster(tmp_path_factory.mktemp("member"), files, 1)
    pems = map(files.file, ["ca.pem", "client-anna.pem", "client-anna.key"])
    try:
        start_all([member])
        yield {
            "plain": [member.url],
            "mutual TLS": [f"https://{HOST}:{secure_port(member)}", *pems],
        }
    finally:
        kill_all([member])


def output_of(*arguments):
    command = [sys.executable, *arguments]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout + done.stderr


@pytest.mark.parametrize(
    "transport", [pytest.param("plain", marks=pytest.mark.exhaustive), "mutual TLS"]
)
@pytest.mark.parametrize("flavor", FLAVOR_NAMES)
def test_loss_reaches_the_application(connections, flavor, transport):
    check_contract(output_of(CONTRACT, flavor, *connections[transport]))


def test_loss_reaches_the_application_of_an_embedded_member():
    check_contract(output_of(CONTRACT, "embedded"))


@pytest.mark.exhaustive
@pytest.mark.parametrize("flavor", FLAVOR_NAMES)
def test_repeated_operations_accumulate_nothing(connections, flavor):
    assert output_of(PROGRAMS / "census.py", flavor, *connections["plain"]) == ""
