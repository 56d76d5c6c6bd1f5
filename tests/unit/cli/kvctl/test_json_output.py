"""
Runs every command with ``-w json``, which must give JSON or an error.

A command that is added later is included by itself. If it declares JSON, it needs a
line in ``EXAMPLES``, unless it works without arguments.
"""

import json
from pathlib import Path

import pytest

from tests.unit.cli.kvctl.commands.conftest import transfers  # noqa: F401 -- a fixture
from tests.unit.cli.kvctl.conftest import all_commands, run_kvctl
from tests.unit.cli.kvctl.transfer.files import export_file

COMMANDS = {
    " ".join(words[1:]): command
    for api in "23"
    for words, command in all_commands(api)
    if command.handler
}
WITH_JSON = [name for name, command in COMMANDS.items() if "json" in command.formats]
SETUP = (
    *("2 set /k 1", "2 mkdir /d", "3 put /k 1", "3 role add r", "3 role add unused"),
    *(
        "3 user add root:pw",
        "3 user grant-role root r",
        "3 role grant-permission r read k",
        "3 drain /services/web/1 --absent",
    ),
)
EXAMPLES = {
    "2 get": "/k",
    "2 set": "/k 2",
    "2 mk": "/new 1",
    "2 update": "/k 2",
    "2 rm": "/k",
    "2 mkdir": "/new",
    "2 setdir": "/new",
    "2 updatedir": "/d",
    "2 rmdir": "/d",
    "2 watch": "--recursive --after-index 1 /",
    "3 put": "/k 2",
    "3 get": "/k",
    "3 del": "/k",
    "3 history": "/k",
    "3 undo": "2",
    "3 watch": "/k --rev 1",
    "3 drain": "/services/web/2 --absent",
    "3 undrain": "/services/web/1",
    "3 auth apply": "accounts.yml",
    "3 auth who-can": "k",
    "3 apply": "tree /app/",
    "2 export": "new.jsonl",
    "3 export": "new.jsonl",
    "2 import": "2.jsonl",
    "3 import": "3.jsonl",
    "3 compaction": "1",
    "3 lease grant": "60",
    "3 lease revoke": "{lease}",
    "3 lease timetolive": "{lease}",
    "3 lease keep-alive": "{lease} --once",
    "3 user add": "ann:pw",
    "3 user delete": "root",
    "3 user get": "root",
    "3 user passwd": "root",
    "3 user grant-role": "root unused",
    "3 user revoke-role": "root r",
    "3 role add": "new",
    "3 role delete": "r",
    "3 role get": "r",
    "3 role grant-permission": "r write k",
    "3 role revoke-permission": "r k",
}


def kvctl(line, *options):
    api, *words = line.split()
    flags = ("--api", api, "--endpoints", "m1", "--no-sync", *options)
    return run_kvctl(*flags, *words, stdin=b"password\n")


@pytest.mark.parametrize("name", sorted(COMMANDS.keys() - WITH_JSON))
def test_command_without_json_fails_before_it_does_anything(name, monkeypatch):
    command = COMMANDS[name]
    monkeypatch.setattr(command, "handler", lambda _: pytest.fail("it has run"))
    arguments = " ".join("1" for param in command.params if param.required)
    status, out, err = kvctl(f"{name} {arguments}", "-w", "json")
    assert (status, out) == (4 if name[0] == "3" else 1, "")
    assert "--output must be simple" in err


@pytest.mark.parametrize("name", WITH_JSON)
@pytest.mark.usefixtures("member", "transfers")
def test_command_with_json_prints_nothing_else(name, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("tree").mkdir()
    Path("tree/file").write_text("1")
    Path("accounts.yml").write_text("{roles: {new: []}, users: {}}")
    for api in "23":
        Path(f"{api}.jsonl").write_bytes(export_file(api=api))
    for line in SETUP:
        assert kvctl(line).status == 0
    lease = kvctl("3 lease grant 60").out.split()[1]
    arguments = EXAMPLES.get(name, "").format(lease=lease)
    _, out, err = kvctl(f"{name} {arguments}", "-w", "json")
    assert [json.loads(line) for line in out.splitlines()], err


def test_tree_has_no_json_form(member):
    assert kvctl("2 ls --tree", "-w", "json")[:2] == (1, "")


def test_expired_lease_is_an_error_instead_of_text(member):
    assert kvctl("3 lease keep-alive 7", "-w", "json")[:2] == (2, "")
