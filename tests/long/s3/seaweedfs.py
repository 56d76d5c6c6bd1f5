"""Runs SeaweedFS as an S3 server."""

import json
import shutil
import subprocess
import time
from contextlib import contextmanager

from kvd.testing.servers import HOST, free_ports
from tests.support.polling import until

KEY_ID, SECRET = "AKIAKVDTEST", "kvd-test-secret"
BUCKET = "backups"
_SERVICES = ("master", "volume", "filer", "s3")


def signed_curl(url, method):
    """Return the command that sends a request to S3 as the test's user."""
    signature = ["--aws-sigv4", "aws:amz:us-east-1:s3", "-u", f"{KEY_ID}:{SECRET}"]
    return ["curl", "-sf", "-X", method, *signature, url]


@contextmanager
def run_seaweedfs(directory, host=HOST):
    """Yield the endpoint of a SeaweedFS server that has one user and one bucket."""
    assert shutil.which("weed"), "install SeaweedFS, and put weed in PATH"
    user = {
        "name": "kvd",
        "credentials": [{"accessKey": KEY_ID, "secretKey": SECRET}],
        "actions": ["Admin", "Read", "List", "Write"],
    }
    (directory / "s3.json").write_text(json.dumps({"identities": [user]}))
    names = [f"{part}.port{kind}" for part in _SERVICES for kind in ("", ".grpc")]
    ports = dict(zip(names, free_ports(len(names)), strict=True))
    command = ["weed", "server", "-s3", "-s3.config=s3.json", "-dir=.", f"-ip={host}"]
    command += ["-master.volumeSizeLimitMB=64", "-volume.max=100"]
    command += [f"-{name}={port}" for name, port in ports.items()]
    endpoint = f"http://{host}:{ports['s3.port']}"
    create = signed_curl(f"{endpoint}/{BUCKET}", "PUT")
    with open(directory / "log", "wb") as log:
        server = subprocess.Popen(command, cwd=directory, stdout=log, stderr=log)
    try:
        until(lambda: time.sleep(0.5) or not subprocess.call(create), "SeaweedFS")
        yield endpoint
    finally:
        server.kill()
        server.wait()
