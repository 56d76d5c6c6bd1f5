"""Archive URLs, the directory store, and the handling of S3 credentials."""

import os
import stat

import pytest

from kvd.config.setting import quote_for_log
from kvd.errors import ArchiveError
from kvd.features.backup.archive.stores import open_store
from tests.support.fsyncs import not_durable, record_fsyncs
from tests.unit.features.backup.archive.stores_helpers import check_store_contract


def test_directory_store_makes_objects_readable_only_by_their_owner(tmp_path):
    check_store_contract(open_store(f"file://{tmp_path}/new/archive"))
    assert not any(path.stat().st_mode & 0o077 for path in tmp_path.rglob("*"))


@pytest.mark.parametrize(
    ("root", "directory", "file"),
    [(0o2770, 0o770, 0o640), (0o2775, 0o700, 0o600), (0o770, 0o700, 0o600)],
)
def test_objects_are_shared_only_if_the_archive_is_set_up_for_one_group(
    tmp_path, root, directory, file
):
    tmp_path.chmod(root)
    open_store(f"file://{tmp_path}").put("timeline", "object", b"data")
    paths = [tmp_path / "timeline", tmp_path / "timeline/object"]
    modes = [path.stat().st_mode & 0o777 for path in paths]
    assert modes == [directory, file]
    assert stat.S_IMODE(tmp_path.stat().st_mode) == root


@pytest.mark.parametrize("is_own", [False, True])
def test_denied_access_names_both_uids_if_they_differ(tmp_path, monkeypatch, is_own):
    def deny(path):
        raise PermissionError(13, "Permission denied", str(path))

    owner = tmp_path.stat().st_uid
    monkeypatch.setattr(os, "listdir", deny)
    monkeypatch.setattr(os, "geteuid", lambda: owner + (not is_own))
    with pytest.raises(ArchiveError, match="Permission denied") as caught:
        open_store(f"file://{tmp_path}").list_objects("hidden")
    uids = f"belongs to UID {owner}, and this process has UID {owner + 1}"
    assert (uids in str(caught.value)) != is_own


@pytest.mark.parametrize(
    "url", ["/path", "file://relative", "s3://", "gs://bucket", "s3://id:secret@bucket"]
)
def test_invalid_archive_url_is_rejected(url):
    with pytest.raises(ArchiveError, match="expected s3://BUCKET/PREFIX"):
        open_store(url)


def test_credentials_in_an_s3_url_are_not_logged():
    assert quote_for_log("s3://id:se/cret@bucket/a") == '"s3://...@bucket/a"'


def test_error_for_a_malformed_credentials_file_does_not_quote_its_contents(tmp_path):
    (tmp_path / "file").write_text("aws_secret_access_key = hunter2\n")
    environ = {"AWS_SHARED_CREDENTIALS_FILE": str(tmp_path / "file")}
    with pytest.raises(ArchiveError, match=r"not a valid AWS credentials file$"):
        open_store("s3://bucket", environ).list_directories()


@pytest.mark.parametrize(
    ("name", "value", "message"),
    [
        ("AWS_ENDPOINT_URL", "http://id:hunter2@127.0.0.1:9", r"//\.\.\.@127"),
        ("AWS_ENDPOINT_URL", "minio:9000", "AWS_ENDPOINT_URL is a complete URL"),
        ("AWS_SESSION_TOKEN", "hunter2\n", "contains a newline"),
    ],
)
def test_invalid_aws_environment_variable_gives_an_error_that_omits_credentials(
    monkeypatch, name, value, message
):
    monkeypatch.setenv("AWS_ENDPOINT_URL", "http://127.0.0.1:9")
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "id")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "hunter2")
    monkeypatch.setenv(name, value)
    with pytest.raises(ArchiveError, match=message) as caught:
        open_store("s3://bucket").put("directory", "name", b"")
    assert "hunter2" not in str(caught.value)


@pytest.mark.parametrize("has_key", [False, True])
def test_s3_error_names_the_credential_variables_only_if_none_were_found(
    monkeypatch, has_key
):
    monkeypatch.setenv("AWS_SHARED_CREDENTIALS_FILE", os.devnull)
    monkeypatch.setenv("AWS_ENDPOINT_URL", "http://127.0.0.1:9")
    monkeypatch.setenv("AWS_METADATA_ENDPOINT", "http://127.0.0.1:9")
    if has_key:
        monkeypatch.setenv("AWS_ACCESS_KEY_ID", "id")
        monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "hunter2")
    with pytest.raises(ArchiveError, match=r"127\.0\.0\.1:9") as caught:
        open_store("s3://bucket").list_directories()
    assert ("set AWS_ACCESS_KEY_ID" in str(caught.value)) != has_key


def test_directory_store_fsyncs_an_object_and_the_directories_that_lead_to_it(
    tmp_path, monkeypatch
):
    synced = record_fsyncs(monkeypatch)
    open_store(f"file://{tmp_path}/archive").put("timeline", "object", b"data")
    assert not_durable(tmp_path / "archive/timeline/object", tmp_path, synced) == []
