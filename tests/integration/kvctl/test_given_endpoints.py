"""Commands for a member that advertises the URL of an unrelated store."""

import os
import re
import subprocess
from pathlib import Path

import pytest

from tests.conformance.programs import LONG_TIMEOUTS
from tests.integration.conftest import require
from tests.support.servers import (
    HOST,
    Implementation,
    call_v3,
    kill_all,
    missing_tools,
    single_member,
)
from tests.unit.cli.kvctl.conftest import run_kvctl

DEAD = f"{HOST}:1"


@pytest.fixture(scope="module")
def stores(tmp_path_factory):
    """The member and the unrelated store, which have the same IDs."""
    stores = [
        single_member(Implementation.KVD, tmp_path_factory.mktemp("store"))
        for _ in range(2)
    ]
    stores[0].options["advertise-client-urls"] = stores[1].url
    try:
        for store in stores:
            store.start()
            store.wait_ready()
        yield stores
    finally:
        kill_all(stores)


def kvctl(endpoints, line):
    return run_kvctl(*LONG_TIMEOUTS, "--endpoints", endpoints, *line.split())


def test_v2_write_goes_to_the_given_endpoint(stores):
    assert kvctl(stores[0].url, "--api 2 set /a 1").status == 0
    assert [store.fetch("/v2/keys/a")[0] for store in stores] == [200, 404]


def test_member_list_comes_from_the_given_endpoint(stores):
    assert f"clientURLs={stores[1].url} " in kvctl(stores[0].url, "member list").out


@pytest.mark.parametrize("flags", ["", "-w json", "-w table", "--cluster"])
def test_endpoint_health_prints_the_same_as_etcdctl(stores, flags):
    require(not missing_tools("etcdctl"), "etcdctl")
    address, line = f"{HOST}:{stores[0].port}", f"endpoint health {flags}"
    expected = subprocess.check_output(
        ["etcdctl", "--command-timeout=1m", "--endpoints", address, *line.split()],
        env=os.environ | {"ETCDCTL_API": "3"},
        stderr=subprocess.STDOUT,
        text=True,
    )
    result = kvctl(address, line)
    # In JSON, kvctl escapes the µ of a duration below one millisecond.
    varying = re.compile(r"[\d.]+(m|µ|\\u00b5)?s\b|[ -]")
    assert result.status == 0
    assert varying.sub("", result.out) == varying.sub("", expected)


def test_endpoint_health_fails_if_any_endpoint_does(stores):
    result = kvctl(f"{DEAD},{stores[0].url}", "endpoint health")
    assert result.status == 1
    assert result.out.startswith(f"{stores[0].url} is healthy")
    assert result.err == (
        f"{DEAD} is unhealthy: failed to commit proposal: connection refused\n"
        "Error: unhealthy cluster\n"
    )


def test_endpoint_health_fails_during_an_alarm(stores):
    alarm = {"memberID": "1", "alarm": "CORRUPT"}
    call_v3(stores[0], "maintenance/alarm", action="ACTIVATE", **alarm)
    result = kvctl(stores[0].url, "endpoint health")
    call_v3(stores[0], "maintenance/alarm", action="DEACTIVATE", **alarm)
    assert result.status == 1
    assert "corrupt" in result.err.lower()


def test_health_check_of_the_image_ignores_proxies(stores):
    dockerfile = (Path(__file__).parents[3] / "deploy/Dockerfile").read_text()
    (command,) = re.findall(r"^ +CMD (.*)$", dockerfile, re.MULTILINE)
    environment = {"PATH": os.environ["PATH"], "http_proxy": f"http://{DEAD}"}
    for port, status in ((stores[0].port, 0), (1, 1)):
        line = command.replace("2381 2379", str(port))
        assert subprocess.call(["sh", "-c", line], env=environment) == status
