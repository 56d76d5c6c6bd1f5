"""
A member's startup probe and preStop hook (docs/design/helm.rst).

Usage: pod.py started|stopping PATH, where PATH is the API path of the state ConfigMap.
"""

import json
import os
import ssl
import sys
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from pathlib import Path

ACCOUNT = Path("/var/run/secrets/kubernetes.io/serviceaccount")


def request_state(method: str, body: str | None = None) -> dict[str, str]:
    """Send a request for the ConfigMap, and return its data."""
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.load_verify_locations(ACCOUNT / "ca.crt")
    host, port = (os.environ[f"KUBERNETES_SERVICE_{it}"] for it in ("HOST", "PORT"))
    api = HTTPSConnection(host, int(port), timeout=4, context=tls)
    headers = {
        "Authorization": f"Bearer {(ACCOUNT / 'token').read_text()}",
        "Content-Type": "application/merge-patch+json",
    }
    try:
        api.request(method, sys.argv[2], body, headers)
        document = json.load(api.getresponse())
    except (OSError, HTTPException) as error:
        sys.exit(
            f"cannot reach the Kubernetes API ({error}); see the value rbac.create"
        )
    return document.get("data") or sys.exit(document["message"])


def started() -> None:
    """Keep a new cluster out of its Service until Kubernetes knows that it exists."""
    is_recorded = os.environ.get("KVD_INITIAL_CLUSTER_STATE") == "existing"
    member = HTTPConnection("127.0.0.1", 2381)
    member.request("GET", "/livez" if is_recorded else "/readyz")
    if (response := member.getresponse()).status != 200:
        sys.exit(response.read().decode())
    if not is_recorded:
        request_state("PATCH", '{"data": {"initial-cluster-state": "existing"}}')


def stopping() -> None:
    """Make the member hand over its vote if a shrink is deleting its pod."""
    ordinal = int(os.environ["POD_NAME"].rpartition("-")[2])
    if ordinal >= 3 and ordinal >= int(request_state("GET")["replicaCount"]):
        Path(os.environ["KVD_DATA_DIR"], "leave").touch()


try:
    {"started": started, "stopping": stopping}[sys.argv[1]]()
except (OSError, HTTPException) as error:
    sys.exit(str(error))
