"""
Makes each change in the manual's table on a release with data, and rolls it back.

A release mostly waits for its probes, so several run at a time, on one node.
"""

import json
import socket
import time
from base64 import b64decode
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPException

import pytest

from tests.long.kubernetes.changes import CHANGES, OTHER_PASSWORD, Row, read_table
from tests.long.kubernetes.control_plane import ADDRESS, wait_for
from tests.long.kubernetes.node import IMAGE, ctr
from tests.long.kubernetes.release import (
    ELECTION_SECONDS,
    PASSWORD,
    create_aws_secret,
    create_certificates,
    create_custom_resource_definitions,
    new_release,
    nothing_changes,
)
from tests.long.s3.seaweedfs import run_seaweedfs

RELEASES_AT_A_TIME = 4
TABLE = dict.fromkeys(CHANGES, Row("Yes", "Yes")) | read_table()
# The node would otherwise have no CPU left to promise to the pods of several releases.
SMALL = "resources.requests.cpu=10m"


class Walk:
    """One row of the table. Each result in it has a method that checks it."""

    def __init__(self, release, change):
        self._release, self._change = release, change
        self._acknowledged = set()
        self._before = None

    def run(self, row):
        release, change = self._release, self._change
        release.install(f"{SMALL},{change.installed}")
        self._assert_serves()
        self._before = change.observe(release)
        change.prepare(release)
        {
            "Yes": self._change_works,
            "No effect": self._change_has_no_effect,
            "Rejected": self._change_is_rejected,
            "Stops": self._change_stops_at_the_first_pod,
            "Outage": self._change_causes_an_outage,
        }[row.change]()
        {
            "Yes": self._rollback_works,
            "Not needed": self._rollback_works,
            "No": self._rollback_has_no_effect,
            "Rejected": self._rollback_is_rejected,
        }[row.rollback]()

    def _upgrade(self, *, check=True):
        values = ",".join(self._change.values)
        values = values.format(namespace=self._release.namespace)
        return self._release.upgrade(values, check=check)

    def _is_as_before(self):
        return self._change.observe(self._release) == self._before

    def _change_works(self):
        self._upgrade()
        self._assert_serves(revision=2)
        assert not self._is_as_before()

    def _change_has_no_effect(self):
        self._upgrade()
        self._assert_serves(revision=2)
        assert self._is_as_before()

    def _change_is_rejected(self):
        with nothing_changes(self._release):
            output = self._upgrade(check=False)
        assert "UPGRADE FAILED" in output
        assert self._change.reason in output
        self._assert_serves()
        assert self._is_as_before()

    def _change_stops_at_the_first_pod(self):
        release = self._release
        *others, first = release.pods().values()
        self._upgrade()
        wait_for(lambda: release.pods().get(first.name, first) != first, "a new pod")
        wait_for(lambda: release.log(first.name), "the new pod's log")
        time.sleep(8 * ELECTION_SECONDS)
        assert [pod for pod in release.pods().values() if pod.is_ready] == others
        wait_for(self._write, "a write")

    def _change_causes_an_outage(self):
        self._upgrade()
        self._release.wait_for_rollout(3)
        assert not self._write()

    def _rollback_works(self):
        self._release.helm("rollback", "kvd", "1")
        self._assert_serves()
        assert self._change.observe(self._release) == self._before

    def _rollback_has_no_effect(self):
        self._release.helm("rollback", "kvd", "1")
        self._assert_serves()
        assert not self._is_as_before()

    def _rollback_is_rejected(self):
        with nothing_changes(self._release):
            output = self._release.helm("rollback", "kvd", "1", check=False)
        assert self._change.reason in output
        assert "Error" in output
        self._assert_serves(revision=2)

    def _write(self):
        """Write a new key through the Service, and return whether that succeeded."""
        release, key = self._release, b"walk/%d" % len(self._acknowledged)
        try:
            address = socket.gethostbyname(f"kvd.{release.namespace}.svc.cluster.local")
            with release.connect(address, 10) as connection:
                release.call_as_root(connection, "kv/put", key=key)
        except OSError, HTTPException:
            return False
        self._acknowledged.add(key)
        return True

    def _assert_serves(self, revision=1):
        """Check the quorum, the access and the data of the pods of a Helm revision."""
        release = self._release
        command = ("get", "values", "kvd", "--all", f"--revision={revision}")
        values = json.loads(release.helm(*command, "--output=json"))
        release.settle(values["replicaCount"])
        wait_for(self._write, "a write")

        def replicas():
            return list(release.pods("read-replica").values())

        wait_for(
            lambda: (
                [it.is_ready for it in replicas()]
                == [True] * values["readReplicaCount"]
            ),
            replicas,
        )
        for pod in (*release.pods().values(), *replicas()):
            found = release.query(pod, "kv/range", key=b"walk/", range_end=b"walk0")
            assert self._acknowledged <= {b64decode(it["key"]) for it in found["kvs"]}


def create_secrets(release, change, directory, s3_endpoint):
    """Create the Secrets that the changes name, and give the client its credentials."""
    create = ("create", "secret", "generic")
    release.kubectl(*create, "own", "--from-literal=secret=0123456789abcdef")
    release.kubectl(*create, "other-root", f"--from-literal=password={OTHER_PASSWORD}")
    create_aws_secret(release, s3_endpoint)
    release.password = PASSWORD
    if any(name.startswith("tls.") for name in change.names):
        tls = create_certificates(release, directory)
        release.tls = tls if "tls." in change.installed else None
        # cert-manager would issue this one from the same CA.
        files = [
            f"--from-file={directory / it}" for it in ("ca.crt", "tls.crt", "tls.key")
        ]
        release.kubectl(*create, "kvd-tls", *files)
        create_certificates(release, directory, prefix="other-")


@pytest.fixture(scope="module")
def walks(node, request, tmp_path_factory):
    """Start the walks of all selected tests, and yield their futures by row."""

    def walk(name, directory):
        with new_release(node, name) as release:
            create_secrets(release, CHANGES[name], directory, s3_endpoint)
            Walk(release, CHANGES[name]).run(TABLE[name])

    create_custom_resource_definitions()
    ctr("images", "tag", f"{IMAGE}:test", "localhost/mirror:other")
    names = [test.callspec.params["name"] for test in request.session.items]
    with (
        run_seaweedfs(tmp_path_factory.mktemp("s3"), ADDRESS) as s3_endpoint,
        ThreadPoolExecutor(RELEASES_AT_A_TIME) as pool,
    ):
        yield {
            name: pool.submit(walk, name, tmp_path_factory.mktemp("certificates"))
            for name in names
        }
        pool.shutdown(cancel_futures=True)


@pytest.mark.parametrize("name", TABLE)
def test_change_and_its_rollback_have_the_results_in_the_manual(walks, name):
    walks[name].result()
