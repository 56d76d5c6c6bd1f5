"""
Records what a commit stores, as a fixture for ``test_stored_formats.py``.

``python -m tests.integration.backup.record_commit COMMIT`` runs that commit's ``kvd``
and ``kvctl`` with the installed dependencies, and packs whatever they can write::

    data/          a data directory with a snapshot and a WAL, as after a crash
    backup/        from kvd backup
    saved          from kvctl backup save
    archive/       a continuous backup
    export-v2      from kvctl export; also export-v3
    served.json    what the member of that commit served from this data
"""

import json
import subprocess
import sys
import tempfile
import tomllib
from base64 import b64encode
from pathlib import Path

from kvd.testing.servers import Server
from tests.support.polling import until
from tests.support.servers import Implementation, call_v3, single_member

DATA = Path(__file__).parent / "data" / "commits"
SNAPSHOT_COUNT = 20

# The first commits in the table of formats that offer each feature.
V2_EXPORT = "7f885e258"
V3_KEYS = "3f1886190"
V3_USERS = "5acdced32"
V3_EXPORT = "5acdced32"
PREALLOCATION = "ecdf826ca"
ARCHIVE = "609a8abb3"
SAVED_BACKUP = "fc37e48a7"
STAMPS = "6c9dfd111"

V2_READS = (
    "/v2/keys/?recursive=true&sorted=true",
    "/v2/keys/_hidden",
    "/v2/auth/users",
    "/v2/auth/roles/writer",
)
EVERYTHING = {"key": "AA==", "range_end": "AA=="}
LEASE_ID = 7
V3_KEY_READS = (
    ("kv/range", EVERYTHING),
    ("kv/range", EVERYTHING | {"revision": 5}),
    ("lease/timetolive", {"ID": LEASE_ID, "keys": True}),
)
V3_USER_READS = (
    ("auth/user/get", {"name": "bob"}),
    ("auth/role/get", {"role": "reader"}),
)
STAMP_READS = (("kvd/changes", EVERYTHING | {"limit": 100, "prev_kv": True}),)


def read_v2(member, path):
    status, _, body = member.fetch(path)
    assert status == 200, body
    return json.loads(body)


def read_v3(member, path, request):
    """Return a response without the fields that differ between two starts."""
    response = call_v3(member, path, **request)
    return {name: it for name, it in response.items() if name not in {"header", "TTL"}}


def encode(text):
    return b64encode(text.encode()).decode()


class Recorder(Server):
    """A member that runs the source of ``commit``, unpacked in ``source``."""

    commit: str
    source: Path

    def has(self, feature):
        command = ["git", "merge-base", "--is-ancestor", feature, self.commit]
        return subprocess.run(command, check=False).returncode == 0

    def program(self, name):
        project = tomllib.loads((self.source / "pyproject.toml").read_text())
        # A commit without scripts in that file predates the package kvd.cli.
        scripts = project.get("project", {}).get("scripts") or {
            "kvd": "kvd.command:main",
            "kvctl": "kvd.kvctl.__main__:main",
        }
        module = scripts[name].partition(":")[0]
        code = f"import sys; sys.path.insert(0, '{self.source}'); "
        return [sys.executable, "-c", f"{code}from {module} import main; main()"]

    def _command(self, file):
        return [*self.program("kvd"), "--config-file", file]

    def run(self, name, *arguments):
        command = [*self.program(name), *arguments]
        subprocess.run(command, cwd=self.location.directory, check=True)

    def kvctl(self, line):
        self.run("kvctl", "--no-sync", f"--endpoints={self.url}", *line.split())

    def put_v2(self, path, form):
        status, _, body = self.fetch(f"/v2/{path}", "PUT", form)
        assert status in {200, 201}, body

    def put_v3(self, key, value, **fields):
        call_v3(self, "kv/put", key=encode(key), value=encode(value), **fields)

    def write_before_snapshot(self):
        self.put_v2("keys/motto", "value=before")
        self.put_v2("keys/_hidden", "value=quiet")
        self.put_v2("keys/app/empty", "dir=true")
        self.put_v2("keys/app/greeting", "value=gr%C3%BC%C3%9Fe")
        grant = {"role": "writer", "permissions": {"kv": {"write": ["/app/*"]}}}
        self.put_v2("auth/roles/writer", json.dumps(grant))
        user = {"user": "ann", "password": "secret", "roles": ["writer"]}
        self.put_v2("auth/users/ann", json.dumps(user))
        if self.has(V3_KEYS):
            call_v3(self, "lease/grant", ID=LEASE_ID, TTL=10**9)
            self.put_v3("color", "red")
            self.put_v3("color", "green")
            self.put_v3("session", "", lease=LEASE_ID)
            self.put_v3("deleted", "soon")
        if self.has(V3_USERS):
            call_v3(self, "auth/user/add", name="bob", password="secret")
            call_v3(self, "auth/role/add", name="reader")
            permission = {"permType": "READ", "key": encode("color")}
            call_v3(self, "auth/role/grant", name="reader", perm=permission)

    def write_after_snapshot(self):
        self.put_v2("keys/motto", "value=after")
        if self.has(V3_KEYS):
            call_v3(self, "kv/deleterange", key=encode("deleted"))
            self.put_v3("color", "blue")
        if self.has(V3_USERS):
            call_v3(self, "auth/user/grant", user="bob", role="reader")

    def has_snapshot(self):
        """Write one more entry, and return whether a snapshot exists."""
        self.put_v2("keys/filler", "value=text")
        return any(self.location.directory.glob("data/member/snap/*.snap"))

    def served(self):
        reads = [
            *(V3_KEY_READS if self.has(V3_KEYS) else ()),
            *(V3_USER_READS if self.has(V3_USERS) else ()),
            *(STAMP_READS if self.has(STAMPS) else ()),
        ]
        return {
            "v2": {path: read_v2(self, path) for path in V2_READS},
            "v3": [[*read, read_v3(self, *read)] for read in reads],
        }

    def record(self):
        directory = self.location.directory
        self.options["snapshot-count"] = SNAPSHOT_COUNT
        if self.has(PREALLOCATION):
            self.options["segment-preallocate-bytes"] = 1024
        if self.has(ARCHIVE):
            self.options["backup-url"] = f"file://{directory}/archive"
        self.start()
        self.wait_ready()
        if self.has(ARCHIVE):
            until(lambda: any(directory.glob("archive/*/*.base")))
        self.write_before_snapshot()
        until(self.has_snapshot)
        self.write_after_snapshot()
        (directory / "served.json").write_text(json.dumps(self.served()))
        if self.has(V3_EXPORT):
            self.kvctl("--api 2 export export-v2")
            self.kvctl("--api 3 export export-v3")
        elif self.has(V2_EXPORT):
            self.kvctl("export export-v2")
        if self.has(SAVED_BACKUP):
            self.kvctl("backup save saved")
        if self.has(ARCHIVE):
            self.kvctl(f"backup verify file://{directory}/archive")  # waits for it
        self.kill()
        self.run("kvd", "backup", "--data-dir=data", "--backup-dir=backup")


def main(commit):
    with tempfile.TemporaryDirectory() as work:
        source, directory = Path(work, "source"), Path(work, "member")
        source.mkdir()
        archive = subprocess.check_output(["git", "archive", commit])
        subprocess.run(["tar", "-x", "-C", source], input=archive, check=True)
        member = single_member(Implementation.KVD, directory)
        recorder = Recorder(member.location, member.options)
        recorder.commit, recorder.source = commit, source
        try:
            recorder.record()
        finally:
            recorder.kill()
        names = sorted({it.name for it in directory.iterdir()} - {"log", "config.json"})
        command = ["tar", "-czf", DATA / f"{commit}.tar.gz", *names]
        subprocess.run(command, cwd=directory, check=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
