"""
Records the data directory, backups and archive that ``test_earlier_data.py`` reads.

``make fixtures`` runs it with the version, and the directory that contains the
release's ``kvd`` and ``kvctl``. It also adds the release to ``releases.txt``.
"""

import subprocess
import sys
import tempfile
from base64 import b64encode
from pathlib import Path

from kvd.store.membership.feature_level import NEWEST
from kvd.testing.servers import Server
from tests.support.polling import until
from tests.support.releases import RELEASES, Release, add_release
from tests.support.servers import Implementation, call_v3, single_member

DATA = Path(__file__).parent / "data"
BACKUP_KEY = "ab" * 32


class Recorder(Server):
    """A member that runs the programs in the directory ``programs``."""

    programs: Path

    def _command(self, file):
        return [self.programs / "kvd", "--config-file", file]

    def run(self, program, *arguments):
        command = [self.programs / program, *arguments]
        subprocess.run(command, cwd=self.location.directory, check=True)

    def kvctl(self, line):
        self.run("kvctl", "--no-sync", f"--endpoints={self.url}", *line.split())

    def put(self, key, value, **fields):
        key, value = (b64encode(text.encode()).decode() for text in (key, value))
        call_v3(self, "kv/put", key=key, value=value, **fields)

    def restart(self, log_line, **options):
        assert self.stop() == 0
        self.options |= options
        self.start()
        self.wait_ready()
        until(lambda: log_line in self.log_tail())

    def pack(self, name, *paths):
        # As after a move, the unpacked member must keep its history.
        command = ["tar", "--exclude=born", "-czf", DATA / f"{name}.tar.gz", *paths]
        subprocess.run(command, cwd=self.location.directory, check=True)

    def write_snapshot_and_wal(self):
        self.restart("started backup timeline")
        self.put("color", "red")
        self.put("color", "green")
        self.put("session", "", lease=call_v3(self, "lease/grant", TTL=10**9)["ID"])
        self.put("deleted", "soon")
        self.fetch("/v2/keys/motto", "PUT", "value=before")
        for line in (
            "del deleted",
            "compaction 2",
            "--api 2 user add ann:secret",
            "user add bob:secret",
            "role add reader",
            "role grant-permission reader read color",
            "user grant-role bob reader",
        ):
            self.kvctl(line)
        self.restart("saved the snapshot", **{"snapshot-count": 15})
        for count in range(1, 7):
            self.put("count", str(count))
        self.fetch("/v2/keys/motto", "PUT", "value=after")

    def record(self, version):
        self.write_snapshot_and_wal()
        self.kvctl("backup save saved")
        self.run("kvd", "backup", "--data-dir=data", "--backup-dir=backup")
        self.pack(f"{version}-saved", "saved")
        self.pack(f"{version}-backup", "backup")
        self.pack(version, "data")  # as after a crash
        self.put("color", "blue")
        assert self.stop() == 0
        self.pack(f"{version}-archive", "archive")


def main(version, programs):
    if version in RELEASES:
        sys.exit(
            f"{version} is already recorded; set the new version in kvd/__init__.py"
        )
    with tempfile.TemporaryDirectory() as directory:
        Path(directory, "key").write_text(BACKUP_KEY)
        options = {
            "backup-url": f"file://{directory}/archive",
            "backup-key-file": f"{directory}/key",
            "segment-preallocate-bytes": 1024,
        }
        member = single_member(Implementation.KVD, Path(directory), **options)
        recorder = Recorder(member.location, member.options)
        recorder.programs = Path(programs).absolute()
        try:
            recorder.record(version)
        finally:
            recorder.kill()
    commit = subprocess.check_output(["git", "rev-parse", "HEAD"], text=True).strip()
    add_release(Release(version, commit, NEWEST))


if __name__ == "__main__":
    main(*sys.argv[1:])
