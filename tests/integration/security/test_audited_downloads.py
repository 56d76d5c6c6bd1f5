"""Every way to download all data leaves a record in the audit log."""

import json
from base64 import b64encode
from urllib.request import Request

from kvd.testing import MemberProcess
from tests.support.urls import open_url


def test_downloads_of_backups_and_snapshots_are_audited_with_their_user(tmp_path):
    def fetch(path, message=None, **headers):
        body = None if message is None else json.dumps(message).encode()
        with open_url(Request(member.url + path, body, headers)) as response:
            return response.read()

    log, root = tmp_path / "audit.log", {"name": "root", "password": "p"}
    with MemberProcess(options={"audit-log": str(log), "bcrypt-cost": 4}) as member:
        fetch("/backup/snapshot")
        fetch("/backup/%73napshot")
        fetch("/backup/checksum")
        fetch("/v3/maintenance/snapshot", {})
        fetch("/v3/auth/user/add", root)
        fetch("/v3/auth/user/grant", {"user": "root", "role": "root"})
        fetch("/v3/auth/enable", {})
        token = json.loads(fetch("/v3/auth/authenticate", root))["token"]
        fetch("/backup/snapshot", Authorization=b"Basic " + b64encode(b"root:p"))
        fetch("/v3/maintenance/snapshot", {}, Authorization=token)
        member.stop()
    assert [
        (record["what"], record["user"], record["result"])
        for record in map(json.loads, log.read_text().splitlines())
        if not record["what"].startswith("Auth/")
    ] == [
        ("GET /backup/snapshot", "", "ok"),
        ("GET /backup/snapshot", "", "ok"),
        ("Maintenance/Snapshot", "", "ok"),
        ("GET /backup/snapshot", "root", "ok"),
        ("Maintenance/Snapshot", "root", "ok"),
    ]
