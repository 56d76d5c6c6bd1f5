"""A backup names its source directory and the time of the last write there."""

import io

import pytest

from kvd.cli import backup
from kvd.cli.kvctl.streams import Streams
from kvd.features.backup.restore.load import load_backup
from kvd.features.backup.restore.source import Source
from kvd.replica.apply.request import (
    NO_REQUEST,
    EntryRequest,
    RequestId,
    encode_request,
)
from tests.unit.replica.storage.disk_helpers import opened
from tests.unit.replica.storage.fakes import entry, state

DAY_NS = 86_400 * 10**9
LAST_WRITE = "last write at 1970-01-03T00:00:00.000Z"


def back_up(directory, request_id):
    """Back up a member with writes on two days, and return the report's lines."""
    requests = [EntryRequest("none", request_id, day * DAY_NS, b"") for day in (1, 2)]
    log = [entry(at, data=encode_request(it)) for at, it in enumerate(requests, 1)]
    persistence, _, worker = opened(directory)
    worker.finish(persistence.save(state(commit=2), log, None))
    worker.finish(persistence.close())
    out = io.StringIO()
    flags = [f"--data-dir={directory}/d", f"--backup-dir={directory}/b"]
    assert backup.main(flags, Streams(io.BytesIO(), out, io.StringIO())) == 0
    return out.getvalue().splitlines()


def test_backup_and_its_verification_name_the_source_and_the_last_write(tmp_path):
    expected = [f"copied from {tmp_path}/d", LAST_WRITE]
    assert back_up(tmp_path, RequestId(1, 1))[4:6] == expected
    assert load_backup(Source(f"{tmp_path}/b")).origin.split(", ")[1:] == expected


def test_estimate_that_a_restore_stores_is_not_reported_as_a_write(tmp_path):
    assert LAST_WRITE not in back_up(tmp_path, NO_REQUEST)


@pytest.mark.parametrize("content", [None, b"", b"[]", b"{}", b"\xff"])
def test_backup_with_an_unknown_origin_can_be_restored(tmp_path, content):
    back_up(tmp_path, RequestId(1, 1))
    file = tmp_path / "b/member/origin"
    file.unlink()
    if content is not None:
        file.write_bytes(content)
    assert load_backup(Source(f"{tmp_path}/b")).origin.split(", ")[1:] == [LAST_WRITE]
