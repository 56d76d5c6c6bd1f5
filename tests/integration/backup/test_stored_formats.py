"""
Everything that each commit in the design guide's table of formats has stored opens.

``record_commit.py`` records the fixtures, with what that commit itself served.
"""

import json
import re
import subprocess
import tarfile
from pathlib import Path

import pytest

from kvd.cli import restore
from kvd.cli.kvctl import program
from kvd.features.backup.restore.load import load_backup
from kvd.features.backup.restore.source import Source
from tests.integration.backup.record_commit import (
    DATA,
    EVERYTHING,
    V2_READS,
    read_v2,
    read_v3,
)
from tests.support.servers import Implementation, call_v3, single_member, start_all
from tests.unit.features.backup.commands_helpers import capture

PAGE = Path(__file__).parents[3] / "docs/design/disk-format.rst"
ROWS = re.findall(
    r"(?m)^(\w.*?) +(\d+) +``([0-9a-f]{9})`` +``(\S+)``$", PAGE.read_text()
)
COMMITS = sorted({commit for _, _, commit, _ in ROWS})

# The files of each format within a fixture, and the bytes that state their version.
SIGNATURES = {
    "WAL segment": ("member/wal/*.wal", b"\x89kvdlog\n%c\0\0\0"),
    "Snapshot file": ("member/snap/*.snap", b"\x89kvdsnp\n%c\0\0\0"),
    "Snapshot content": ("member/snap/*.snap", b"kvd-snap\0%c"),
    "Identity file": ("member/identity", b"kvd %d\nmember"),
    "Directory ID": ("member/folder", b"kvd %d\nfolder"),
    "Directory backup": ("member/identity", b"kvd %d\nmember"),
    "Saved backup": ("", b"kvd-backup %d "),
    "Archive": ("*/*.base", b"kvd-base %d "),
    "Export": ("", b'"format":"kvd-export","version":%d,'),
}


def parts_of(commit):
    with tarfile.open(DATA / f"{commit}.tar.gz") as fixture:
        return {name for name in fixture.getnames() if "/" not in name}


def each_fixture(*parts):
    cases = [(it, part) for it in COMMITS for part in parts if part in parts_of(it)]
    return pytest.mark.parametrize(("commit", "part"), cases)


@pytest.fixture
def files(tmp_path, commit):
    """The directory in which the fixture of ``commit`` is unpacked."""
    unpack = ["tar", "-xz", "--no-same-owner", "-C", tmp_path, "-f"]
    subprocess.run([*unpack, DATA / f"{commit}.tar.gz"], check=True)
    return tmp_path


@pytest.fixture
def member(tmp_path):
    """A member that keeps the revisions of its data, and has not started yet."""
    member = single_member(Implementation.KVD, tmp_path, **{"bump-revision": 0})
    yield member
    member.kill()


def assert_serves_as_recorded(member, files):
    served = json.loads((files / "served.json").read_text())
    for path, response in served["v2"].items():
        assert read_v2(member, path) == response
    for path, request, response in served["v3"]:
        assert read_v3(member, path, request) == response


def test_table_and_fixtures_name_the_same_commits():
    assert [path.name[:9] for path in sorted(DATA.iterdir())] == COMMITS


@pytest.mark.parametrize(("name", "version", "commit", "part"), ROWS)
def test_fixture_has_the_format_that_the_table_says(files, name, version, part):
    if name == "Feature level":
        state = load_backup(Source(str(files / part))).state
        assert state.cluster.feature_level == int(version)
        return
    pattern, signature = SIGNATURES[name]
    paths = list(files.glob(f"{part}/{pattern}".rstrip("/")))
    assert paths
    assert all(signature % int(version) in path.read_bytes() for path in paths)


@pytest.mark.parametrize("commit", COMMITS)
def test_member_starts_on_the_data_directory_and_keeps_new_writes(files, member):
    start_all([member])
    assert_serves_as_recorded(member, files)
    assert member.fetch("/v2/keys/_new", "PUT", "value=kept")[0] == 201
    member.kill()
    start_all([member])
    assert_serves_as_recorded(member, files)
    assert read_v2(member, "/v2/keys/_new")["node"]["value"] == "kept"


@each_fixture("backup", "saved", "archive")
def test_backup_is_restored(files, member, part):
    member.options["data-dir"] = str(files / "restored")
    flags = ["--data-dir", member.options["data-dir"], "--bump-revision=0"]
    assert restore.main([str(files / part), *flags]) == 0
    start_all([member])
    assert_serves_as_recorded(member, files)


def v2_values(node):
    """Return the value of each key below a node, and None for each directory."""
    found = {node.get("key"): node.get("value")}
    for child in node.get("nodes", ()):
        found |= v2_values(child)
    return found


def v3_values(response):
    return [(kv["key"], kv.get("value"), "lease" in kv) for kv in response["kvs"]]


@each_fixture("export-v2")
def test_exports_are_imported(files, member, part):
    def import_file(api, path):
        words = ["--no-sync", "-C", member.url, "--api", api, "import", str(path)]
        status, output = capture(lambda streams: program.run(words, {}, streams))
        assert status == 0, output

    member.options["data-dir"] = str(files / "empty")
    start_all([member])
    served, tree = json.loads((files / "served.json").read_text()), V2_READS[0]
    import_file("2", files / part)
    imported = read_v2(member, tree)["node"]
    assert v2_values(imported) == v2_values(served["v2"][tree]["node"])
    if (files / "export-v3").exists():
        import_file("3", files / "export-v3")
        (_, _, response), *_ = served["v3"]
        imported = call_v3(member, "kv/range", **EVERYTHING)
        assert v3_values(imported) == v3_values(response)
