"""Buckets with versioning, on real S3 servers. Run by ``make s3``."""

import hashlib
import subprocess
from xml.etree import ElementTree as ET

import pytest

from kvd.features.backup.archive.claims import DIRECTORY, NO_CLAIM, ArchiveClaim
from kvd.features.backup.archive.retention import delete_expired
from kvd.features.backup.archive.stores import open_store
from kvd.features.backup.archive.timelines import (
    BaseSnapshotWriter,
    Position,
    archive_exists,
    read_timelines,
    timeline_names,
    verify_objects,
)
from tests.long.s3.minio import run_minio
from tests.long.s3.seaweedfs import BUCKET, KEY_ID, SECRET, run_seaweedfs, signed_curl

CLAIM = ArchiveClaim("0001.00000001.a", NO_CLAIM, 1, 0)
VERSIONING = (
    "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
)
VERSIONING_SHA256 = hashlib.sha256(VERSIONING.encode()).hexdigest()


def call_s3(url, method, *options):
    return subprocess.check_output([*signed_curl(url, method), *options])


@pytest.fixture(scope="module", params=["minio", "seaweedfs"])
def endpoint(request, tmp_path_factory):
    run = {"minio": run_minio, "seaweedfs": run_seaweedfs}[request.param]
    with run(tmp_path_factory.mktemp(request.param)) as endpoint:
        yield endpoint


@pytest.fixture
def bucket(endpoint):
    body = ["--data", VERSIONING, "-H", f"x-amz-content-sha256: {VERSIONING_SHA256}"]
    call_s3(f"{endpoint}/{BUCKET}?versioning=", "PUT", *body)
    return f"{endpoint}/{BUCKET}"


@pytest.fixture
def store(endpoint, bucket, monkeypatch, tmp_path):
    monkeypatch.setenv("AWS_ENDPOINT_URL", endpoint)
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", KEY_ID)
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", SECRET)
    store = open_store(f"s3://{BUCKET}/{tmp_path.name}")
    store.put(DIRECTORY, CLAIM.name, b"")
    for elapsed_ms in (10, 20, 30):
        position = Position(elapsed_ms, elapsed_ms, time_ns=1, claim=CLAIM.id)
        base = BaseSnapshotWriter(store, position, cluster_id=1, nonce=0)
        base.write([b"snapshot"])
        base.finish()
    return store


def test_expired_timeline_is_deleted_once(store):
    oldest = timeline_names(store)[0]
    assert list(delete_expired(store, CLAIM.id, 100, {})) == [oldest]
    assert list(delete_expired(store, CLAIM.id, 100, {})) == []


def test_emptied_archive_is_absent_until_its_delete_markers_are_removed(
    store, bucket, tmp_path
):
    for directory in store.list_directories():
        store.delete(directory, store.list_objects(directory))
    assert not archive_exists(store)

    versions = call_s3(f"{bucket}?prefix={tmp_path.name}&versions=", "GET")
    for marker in ET.fromstring(versions).iterfind("{*}DeleteMarker"):
        key, version = marker.findtext("{*}Key"), marker.findtext("{*}VersionId")
        call_s3(f"{bucket}/{key}?versionId={version}", "DELETE")
    assert [verify_objects(store, it) for it in read_timelines(store)] == [""] * 3
