"""Runs MinIO as an S3 server."""

import shutil
import subprocess
import time
from contextlib import contextmanager

from kvd.testing.servers import HOST, free_ports
from tests.long.s3.seaweedfs import BUCKET, KEY_ID, SECRET, signed_curl
from tests.support.polling import until


@contextmanager
def run_minio(directory):
    """Yield the endpoint of a MinIO server whose bucket has Object Lock enabled."""
    program = shutil.which("minio")
    assert program, "install MinIO, and put minio in PATH"
    (port,) = free_ports(1)
    environment = {
        "HOME": str(directory),
        "MINIO_ROOT_USER": KEY_ID,
        "MINIO_ROOT_PASSWORD": SECRET,
        "MINIO_BROWSER": "off",
        "MINIO_UPDATE": "off",
    }
    command = [program, "server", f"--address={HOST}:{port}", directory / "data"]
    endpoint = f"http://{HOST}:{port}"
    create = signed_curl(f"{endpoint}/{BUCKET}", "PUT")
    create += ["-H", "x-amz-bucket-object-lock-enabled: true"]
    with open(directory / "log", "wb") as log:
        server = subprocess.Popen(command, env=environment, stdout=log, stderr=log)
    try:
        until(lambda: time.sleep(0.5) or not subprocess.call(create), "MinIO")
        yield endpoint
    finally:
        server.kill()
        server.wait()
