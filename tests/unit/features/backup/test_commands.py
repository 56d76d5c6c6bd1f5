"""``kvctl backup`` and ``kvd restore``, with an in-memory cluster."""

import os

import pytest

from kvd.cli import restore
from kvd.errors import ArchiveError
from tests.unit.features.backup.commands_helpers import URL, capture, kvctl, live
from tests.unit.features.backup.conftest import checksum, read_timelines

__all__ = ["live"]  # a fixture


def test_verify_command_waits_for_the_archive_to_catch_up_with_the_cluster(live):
    live.write()
    status, output = kvctl("verify", URL)
    assert status == 0
    assert checksum(live.leader).hex() in output


def test_verify_command_fails_if_the_cluster_data_differs_from_the_archive(live):
    live.leader.v2._store.index += 1
    status, output = kvctl("verify", URL)
    assert (status, "differs from the cluster" in output) == (1, True)


def test_backup_verify_command_fails_if_the_archive_lacks_recent_writes(live, store):
    live.write()
    store.put = lambda *_: None
    status, output = kvctl("verify", URL)
    assert (status, "does not reach" in output) == (1, True)
    assert kvctl("verify", "--offline", URL)[0] == 0


def test_backup_list_and_verify_commands_report_a_missing_log_segment(live, store):
    live.write()
    live.advance(1.2)
    (timeline,) = read_timelines(store)
    store.delete(timeline.name, [timeline.chain[1].name])
    assert "a later segment is missing" in kvctl("list", URL)[1]
    assert kvctl("verify", "--offline", URL)[0] == 1


def test_backup_list_command_reports_a_missing_part_of_the_base_snapshot(live, store):
    store.delete(read_timelines(store)[0].name, ["00000000.part"])
    assert "a part of its base snapshot is missing" in kvctl("list", URL)[1]


def test_backup_is_not_saved_into_a_continuous_backup(live):
    status, output = kvctl("save", URL)
    assert (status, "only its owner writes" in output) == (1, True)


def test_backup_saved_to_an_archive_can_be_restored(live, store):
    store.objects.clear()
    assert kvctl("save", URL)[0] == 0
    assert checksum(store.recover()) == checksum(live.leader)


@pytest.mark.parametrize("dropped", [3, -2])
def test_incompletely_downloaded_snapshot_is_not_saved(live, store, tmp_path, dropped):
    store.objects.clear()
    live.edit = lambda lines: lines[:dropped] + lines[dropped + 1 :]
    assert kvctl("save", str(tmp_path / "file"))[0] == kvctl("save", URL)[0] == 1
    assert (list(tmp_path.iterdir()), read_timelines(store)) == ([], [])


@pytest.mark.parametrize(
    ("words", "message"),
    [
        (f"{URL} --to-time 2026-12-26T14:03:00", "with its zone"),
        (f"{URL} --to-time 14:03", "with its zone"),
        (f"{URL} --to-time 2100-01-01T00:00Z", "the last point before it is"),
        (f"{URL} --to-time 2001-01-01T00:00Z", "it starts later"),
        (f"{URL} --to-revision 0", "does not cover revision 0"),
        (f"{URL} --to-revision x", "expected a positive number"),
        (f"{URL} --to-revision 2 --to-time x", "cannot be combined"),
        (f"{URL} --timeline x", "has no timeline x; see kvctl backup list"),
        (f"{URL} --bump-revision x", "or auto"),
        (f"{URL} snapshot.db", "unexpected extra argument"),
        ("snapshot.db --to-revision 2", "need an archive"),
        (__file__, "not a kvd backup"),
    ],
)
def test_restore_with_invalid_arguments_explains_the_error_and_creates_no_files(
    live, tmp_path, words, message
):
    arguments = [*words.split(), "--data-dir", str(tmp_path / "data")]
    status, output = capture(lambda streams: restore.main(arguments, streams))
    assert (status, list(tmp_path.iterdir())) == (1, [])
    assert message in output


def test_restore_rejects_a_data_directory_in_use_before_it_reads_the_archive(tmp_path):
    (tmp_path / "member").mkdir()
    arguments = [URL, "--data-dir", str(tmp_path)]
    result = capture(lambda streams: restore.main(arguments, streams))
    remedy = "use a new one, or stop its member and move it out of the way"
    assert result == (1, f"kvd: {tmp_path}: the directory is not empty; {remedy}\n")


def test_commands_suggest_checking_a_url_that_holds_no_backup(tmp_path):
    url = f"file://{tmp_path}/mistyped"
    arguments = [url, "--data-dir", str(tmp_path / "data")]
    for status, output in (
        capture(lambda streams: restore.main(arguments, streams)),
        kvctl("list", url),
        kvctl("verify", "--offline", url),
    ):
        assert status == 1
        assert "holds no backup; check its URL" in output


def test_list_shows_the_other_timelines_beside_one_that_cannot_be_read(live, store):
    store.objects.clear()
    assert kvctl("save", URL)[0] == kvctl("save", URL)[0] == 0
    frozen, _ = (it.name for it in read_timelines(store))
    get = store.get

    def get_unless_frozen(directory, name):
        if directory == frozen:
            raise ArchiveError("403 Forbidden: InvalidObjectState")
        return get(directory, name)

    store.get = get_unless_frozen
    status, output = kvctl("list", URL)
    _, first, second = output.splitlines()
    assert status == 0
    assert first.endswith("cannot be read: 403 Forbidden: InvalidObjectState")
    assert second.endswith(" ok")


def test_saving_a_backup_into_a_missing_directory_reports_the_file_path(live):
    expected = "Error: cannot write /missing/file: no such file or directory\n"
    assert kvctl("save", "/missing/file") == (1, expected)


def test_save_replaces_only_a_regular_file(live, tmp_path):
    os.mkfifo(tmp_path / "pipe")
    (tmp_path / "file").touch()
    (tmp_path / "stdout").symlink_to("file")
    for name in ("pipe", "stdout"):
        status, output = kvctl("save", str(tmp_path / name))
        assert (status, "not a regular file" in output) == (1, True)
    assert kvctl("save", str(tmp_path / "file"))[0] == 0


def test_save_writes_a_descriptor_in_place(live, tmp_path):
    with open(tmp_path / "log", "ab", buffering=0) as log:
        os.set_inheritable(log.fileno(), True)
        log.write(b"before")
        assert kvctl("save", f"/dev/fd/{log.fileno()}")[0] == 0
    before, found, saved = (tmp_path / "log").read_bytes().partition(b"before")
    assert (before, found) == (b"", b"before")
    (tmp_path / "saved").write_bytes(saved)
    assert kvctl("verify", str(tmp_path / "saved"))[0] == 0


def test_interrupted_save_leaves_no_parts_in_an_archive(live, store):
    put = store.put

    def put_and_interrupt(*arguments):
        put(*arguments)
        raise KeyboardInterrupt

    store.objects.clear()
    store.put = put_and_interrupt
    assert kvctl("save", URL)[0] == 130
    assert not any(map(store.list_objects, store.list_directories()))


def test_empty_key_file_name_does_not_save_plaintext(live, tmp_path):
    status, output = kvctl("save", "--backup-key-file", "", str(tmp_path / "file"))
    assert (status, "is empty" in output) == (1, True)
    assert not (tmp_path / "file").exists()
