"""
Runs every kvctl command as a real process.

Only there are its imports lazy. That can skip a module's side effect, or delay a
warning until the module no longer silences it.
"""

import os
import re
import shlex
import subprocess
import sys

import click
import pytest

from kvd.cli.kvctl.program import Program, parse
from tests.support.polling import WAIT_TIMEOUT_SECONDS
from tests.support.servers import HOST, kill_all, start_all
from tests.support.tls_members import CertificateDirectory, secure_port, tls_cluster

pytestmark = pytest.mark.slow

# One command per line, in an order that works. "tls" selects the https endpoint, and
# "-> N" is an exit status other than 0.
SCRIPT = """
    help get
    completion bash
    completion zsh
    completion fish
    completion candidates -- kvctl ge
    certificates made --browser anna
    tls put /app/a 1
    put /app/b 2 --ttl 1h
    tls get /app/ --prefix
    history /app/a --diff
    del /app/b
    undo 2 --dry-run
    du
    ls --tree /
    watch /app/a --rev 1 -- false -> 1
    tls lock /lock true
    register /services/web/a 127.0.0.1:1 -- true
    drain /services/web/a --absent
    tls undrain /services/web/a
    export keys.json --prefix /app/
    tls import keys.json --prefix /copy/
    apply settings.yml /settings/ --format yaml
    tls render template - --prefix /app/
    exec --prefix /app/ --env-prefix APP_ -- true
    lease grant 60
    lease list
    lease timetolive 1
    lease keep-alive 1 --once -> 2
    lease revoke 1 -> 1
    compaction 2
    alarm list
    alarm disarm
    tls endpoint health
    tls status
    cluster-health
    top --once --interval 100ms
    tls check
    member list
    move-leader m1
    member add m2 https://127.0.0.1:1 --read-replica
    member update nobody https://127.0.0.1:2 -> 1
    member remove nobody -> 1
    tls backup save {archive}
    backup list {archive}
    backup verify {archive} --offline
    backup take-over -> 1
    user add root:pw
    user passwd root
    role add root
    user grant-role root root
    user get root
    user list
    role grant-permission root read /a
    role get root
    role list
    auth export
    tls auth apply accounts.yml
    auth who-can /a
    auth enable
    tls --user root:pw auth status
    --user root:pw auth disable
    role revoke-permission root /a
    user revoke-role root root
    role delete root
    user delete root
    --api 2 mk /a 1
    tls --api 2 set /a 2
    --api 2 update /a 3
    --api 2 get /a
    --api 2 watch /a --after-index 1
    --api 2 exec-watch /a --after-index 1 -- /nonexistent -> 1
    --api 2 mkdir /d
    --api 2 setdir /e
    --api 2 updatedir /d --ttl 60
    --api 2 ls
    --api 2 du
    --api 2 export v2.json
    tls move --v2-to-v3 /d --when-equal --quiet 100ms
    --api 2 rmdir /e
    --api 2 rm /a
    --api 2 user add anna:pw
    --api 2 user passwd anna
    --api 2 role add reader
    --api 2 role grant reader --path /a --read
    --api 2 role get reader
    --api 2 role list
    --api 2 role revoke reader --path /a --read
    --api 2 user grant anna --roles reader
    --api 2 user get anna
    --api 2 user list
    --api 2 user revoke anna --roles reader
    --api 2 role remove reader
    --api 2 user remove anna
    --api 2 user add root:pw
    --api 2 auth enable
    --api 2 --username root:pw auth disable
"""
LINES = [line.strip() for line in SCRIPT.strip().splitlines()]
PYTHON_MESSAGE = re.compile(r"\wWarning: |Traceback|Exception ignored|Unhandled")


def split(line):
    """Return whether a line uses TLS, its arguments, and its exit status."""
    command, _, status = line.partition(" -> ")
    words = shlex.split(command.removeprefix("tls "))
    return command.startswith("tls "), words, int(status or 0)


def commands_in(group):
    for command in group.commands.values():
        if isinstance(command, click.Group):
            yield from commands_in(command)
        else:
            yield command


def find_command(api, path):
    command = program_for(api)
    for name in path[1:]:
        command = command.commands[name]
    return command


def program_for(api):
    program = Program({})
    program.make_context("kvctl", ["--api", api, "help"])
    return program


def test_script_has_every_command():
    parsed = [parse(split(line)[1], {}) for line in LINES]
    used = {find_command(it.values["api"], it.path) for it in parsed}
    declared = {*commands_in(program_for(api)) for api in "23"}
    assert sorted(command.help for command in declared - used) == []


def test_every_command_runs_without_a_warning(tmp_path):
    files = CertificateDirectory(tmp_path / "tls")
    (server,) = servers = tls_cluster(tmp_path, files, 1)
    plain = {"KVCTL_ENDPOINTS": server.url}
    secure = {"KVCTL_ENDPOINTS": f"https://{HOST}:{secure_port(server)}"}
    credentials = {
        "KVCTL_CACERT": files.file("ca.pem"),
        "KVCTL_CERT": files.file("client-root.pem"),
        "KVCTL_KEY": files.file("client-root.key"),
    }
    (tmp_path / "archive").mkdir()
    (tmp_path / "settings.yml").write_text("pool: {size: 1}")
    (tmp_path / "accounts.yml").write_text("{roles: {web: []}, users: {ann: [web]}}")
    (tmp_path / "template").write_text("{{ value('/app/a') | from_yaml }}")
    failures = []
    start_all(servers)
    try:
        for line in LINES:
            uses_tls, words, status = split(
                line.format(archive=f"file://{tmp_path}/archive")
            )
            done = subprocess.run(
                [sys.executable, "-W", "default", "-m", "kvd.cli.kvctl", *words],
                env=os.environ | credentials | (secure if uses_tls else plain),
                cwd=tmp_path,
                input="pw\npw\n",
                capture_output=True,
                text=True,
                timeout=WAIT_TIMEOUT_SECONDS,
                check=False,
            )
            if done.returncode != status or PYTHON_MESSAGE.search(done.stderr):
                failures.append(f"{line}: status {done.returncode}: {done.stderr}")
    finally:
        kill_all(servers)
    assert not failures, "\n".join(failures)
