"""Tests for shell completion in bash, and in zsh and fish if they are installed."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
from http.server import BaseHTTPRequestHandler, HTTPServer
from threading import Thread

import pytest

from kvd.cli.kvctl.completion import SHELLS
from kvd.cli.kvctl.table import PROGRAM
from tests.cli.kvctl.conftest import typed
from tests.integration.conftest import require
from tests.servers import missing_tools

KEYS = ["/a/b c", "/a/$(touch owned)", "/x:y"]
NODES = [{"key": "/a/bee", "dir": True}, *({"key": key, "value": ""} for key in KEYS)]


@pytest.fixture
def server():
    """
    An HTTP server that returns a fixed key listing and records the requested paths.
    """

    class Listing(BaseHTTPRequestHandler):
        def do_GET(self):
            server.asked.append(self.path.partition("?")[0])
            is_keys = self.path.startswith("/v2/keys/")
            self.send_response(200 if is_keys else 404)
            self.end_headers()
            node = {"dir": True, "nodes": NODES}
            self.wfile.write(json.dumps({"action": "get", "node": node}).encode())

        def log_message(self, *_):
            pass

    server = HTTPServer(("127.0.0.1", 0), Listing)
    server.asked = []
    server.url = f"http://127.0.0.1:{server.server_port}"
    thread = Thread(target=server.serve_forever)
    thread.start()
    yield server
    server.shutdown()
    thread.join()
    server.server_close()


@pytest.fixture
def place(tmp_path):
    program = tmp_path / "kvctl"
    program.write_text(f'#!/bin/sh\nexec {sys.executable} -m kvd.cli.kvctl "$@"\n')
    program.chmod(0o755)
    for shell in SHELLS:
        (tmp_path / f"complete.{shell}").write_text(typed("completion", shell).out)
    return tmp_path


def shell(place, *command, **environ):
    path = f"{place}:{os.environ['PATH']}"
    done = subprocess.run(
        command,
        cwd=place,
        env={
            "PATH": path,
            "HOME": str(place),
            "TERM": "dumb",
            "PYTHONPATH": os.pathsep.join(sys.path),
            **environ,
        },
        capture_output=True,
        text=True,
        timeout=30,
        check=False,
    )
    assert done.stderr == ""
    return done.stdout.splitlines()


# Calls the completion function as bash would, and prints the candidates.
IN_BASH = r"""
source ./complete.bash
COMP_LINE=$LINE COMP_POINT=${#LINE}
compopt() { echo "option: $*"; }
_kvctl
printf '%s\n' "${COMPREPLY[@]}"
"""


@pytest.fixture
def bash(place):
    return lambda line, **environ: [
        each
        for each in shell(place, "bash", "-c", IN_BASH, LINE=line, **environ)
        if each
    ]


def names(command):
    return [each.name for each in command.subcommands]


def test_every_command_and_flag_of_the_table_is_a_candidate():
    waiting = [(PROGRAM, ())]
    while waiting:
        command, words = waiting.pop()
        found = typed("completion", "candidates", "--", *words, "-").out
        for flag in command.flags:
            for name in flag.dashed_names:
                assert f"{name}\t{flag.help}\n" in found
        found = typed("completion", "candidates", "--", *words, "").out
        for each in command.subcommands:
            assert f"{each.name}\t{each.help}\n" in found
            waiting.append((each, (*words, each.name)))


def test_unknown_shell_is_rejected():
    for words in ([], ["tcsh"], ["bash", "zsh"]):
        ended = typed("completion", *words)
        assert (ended.status, ended.out) == (1, "")
        assert ended.err == "completion: expected one of bash, zsh, fish\n"


def test_bash_completes_commands(bash):
    assert bash("kvctl set") == ["set", "setdir"]
    assert names(PROGRAM) == bash("kvctl ")


def test_bash_completes_global_and_command_flags(bash):
    assert bash("kvctl --cert-") == ["--cert-file"]
    assert bash("kvctl ls --rec") == ["--recursive"]
    assert bash("kvctl --debug ls /a --tr") == ["--tree"]


def test_bash_completes_argument_choices(bash):
    assert bash("kvctl bench q") == ["quorum-get"]
    assert bash("kvctl completion ") == ["bash", "zsh", "fish"]
    assert bash("kvctl help exp") == ["export"]


def test_bash_uses_default_completion_for_file_arguments(bash):
    assert bash("kvctl export ") == ["option: -o default"]
    assert bash("kvctl --ca-file ") == ["option: -o default"]
    assert bash("kvctl check --data-dir ") == ["option: -o default"]


def test_bash_offers_no_candidates_for_free_form_values(bash):
    assert bash("kvctl --timeout ") == []
    assert bash("kvctl nothing such") == []
    assert bash("kvctl set /a ") == []


def test_bash_key_completion_uses_the_typed_endpoint_flags(bash, server):
    found = bash(f"kvctl --endpoints {server.url},http://i:2 --no-sync get /a/b")
    assert found == ["/a/bee/", "/a/b\\ c"]
    assert server.asked == ["/v2/keys/a"]


def test_bash_adds_no_space_after_a_directory_key(bash, server):
    environ = {"KVCTL_ENDPOINTS": server.url}
    assert bash("kvctl get /a/bee", **environ) == ["option: -o nospace", "/a/bee/"]
    assert bash("kvctl ls /", **environ) != []
    assert server.asked[-1] == "/v2/keys/"


def test_bash_completes_key_after_a_colon(bash, server):
    assert bash("kvctl get /x:", KVCTL_ENDPOINTS=server.url) == ["y"]


def test_completed_keys_are_not_executed_by_the_shell(bash, place, server):
    environ = {"KVCTL_ENDPOINTS": server.url}
    assert bash("kvctl get /a/$", **environ) == ["/a/\\$\\(touch\\ owned\\)"]
    assert bash("kvctl get /a/", **environ)
    assert not (place / "owned").exists()


@pytest.mark.parametrize("name", ["bash", "zsh", "fish"])
def test_completion_script_has_valid_syntax(place, name):
    if name != "bash" and shutil.which(name) is None:
        pytest.skip(f"{name} is not installed")
    assert shell(place, name, "-n", f"complete.{name}") == []


# Calls the completion function as zsh would, and prints the candidates.
IN_ZSH = r"""
compdef() { }
source ./complete.zsh
compadd() { shift $@[(i)--]; print -l -- "$@" }
_files() { print files }
words=("${(@z)LINE}") CURRENT=$#words
_kvctl
"""


def test_zsh_completes_commands_flags_files_and_keys(place, server):
    require(not missing_tools("zsh"), "zsh")

    def zsh(line):
        environ = {"LINE": line, "KVCTL_ENDPOINTS": server.url}
        return [each for each in shell(place, "zsh", "-fc", IN_ZSH, **environ) if each]

    assert zsh("kvctl setd") == ["setdir"]
    assert zsh("kvctl ls --rec") == ["--recursive"]
    assert zsh("kvctl --ca-file x") == ["files"]
    assert zsh("kvctl get /a/b") == ["/a/bee/", "/a/b c"]
    assert zsh("kvctl get /a/b\\ ") == ["/a/b c"]
    assert not (place / "owned").exists()


FISH = ["fish", "--no-config", "-c", 'source complete.fish; complete -C "$LINE"']


@pytest.mark.skipif(shutil.which("fish") is None, reason="fish is not installed")
def test_fish_completes_commands_flags_and_keys(place, server):
    def fish(line):
        found = shell(place, *FISH, LINE=line, KVCTL_ENDPOINTS=server.url)
        return [each.partition("\t")[0] for each in found]

    assert fish("kvctl setd") == ["setdir"]
    assert fish("kvctl ls --rec") == ["--recursive"]
    assert "/a/bee/" in fish("kvctl get /a/")
    assert not (place / "owned").exists()
