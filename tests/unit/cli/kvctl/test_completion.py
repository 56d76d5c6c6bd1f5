"""Tests for shell completion in bash, and in zsh and fish if they are installed."""

import json
import os
import shutil
import subprocess
import sys
from http.server import BaseHTTPRequestHandler, HTTPServer
from threading import Thread

import pytest

from kvd.cli.kvctl.completion import SHELLS
from kvd.net.cluster_identity import PROBES
from tests.integration.conftest import require
from tests.support.polling import WAIT_TIMEOUT_SECONDS
from tests.support.servers import missing_tools
from tests.unit.cli.kvctl.conftest import all_commands, run_kvctl

KEYS = ["/a/b c", "/a/$(touch owned)", "/x:y"]
NODES = [{"key": "/a/bee", "dir": True}, *({"key": key, "value": ""} for key in KEYS)]


@pytest.fixture
def server():
    """
    An HTTP server that returns a fixed key listing and records the requested paths.
    """

    class ListingHandler(BaseHTTPRequestHandler):
        def do_GET(self):
            server.sent.append(self.path.partition("?")[0])
            is_keys = self.path.startswith("/v2/keys/")
            self.send_response(200 if is_keys else 404)
            self.end_headers()
            node = {"dir": True, "nodes": NODES}
            self.wfile.write(json.dumps({"action": "get", "node": node}).encode())

        def log_message(self, *_):
            pass

    server = HTTPServer(("127.0.0.1", 0), ListingHandler)
    server.sent = []
    server.url = f"http://127.0.0.1:{server.server_port}"
    thread = Thread(target=server.serve_forever)
    thread.start()
    yield server
    server.shutdown()
    thread.join()
    server.server_close()


@pytest.fixture
def script_dir(tmp_path):
    program = tmp_path / "kvctl"
    program.write_text(f'#!/bin/sh\nexec {sys.executable} -m kvd.cli.kvctl "$@"\n')
    program.chmod(0o755)
    for shell in SHELLS:
        (tmp_path / f"complete.{shell}").write_text(run_kvctl("completion", shell).out)
    return tmp_path


def shell(script_dir, *command, **environ):
    path = f"{script_dir}:{os.environ['PATH']}"
    done = subprocess.run(
        command,
        cwd=script_dir,
        env={
            "PATH": path,
            "HOME": str(script_dir),
            "TERM": "dumb",
            "KVCTL_API": "2",
            "PYTHONPATH": os.pathsep.join(sys.path),
            **environ,
        },
        capture_output=True,
        text=True,
        timeout=WAIT_TIMEOUT_SECONDS,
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
def bash(script_dir):
    return lambda line, **environ: [
        item
        for item in shell(script_dir, "bash", "-c", IN_BASH, LINE=line, **environ)
        if item
    ]


@pytest.mark.parametrize("api", "23")
def test_every_kvctl_command_and_flag_is_offered_for_completion(api):
    for words, command in all_commands(api):
        found = run_kvctl("completion", "candidates", "--", *words, "-").out
        for option in command.params:
            for name in option.opts:
                if name.startswith("-") and name not in words:
                    assert f"{name}\t{option.help}\n" in found
        for name, child in getattr(command, "commands", {}).items():
            found = run_kvctl("completion", "candidates", "--", *words, "").out
            assert (f"{name}\t" in found) != child.hidden


def test_invalid_command_line_has_no_completions():
    words = ("completion", "candidates", "--", "get", "--prefix=x", "a")
    assert run_kvctl(*words) == (0, "", "")


def test_unknown_shell_is_rejected():
    assert run_kvctl("completion", "tcsh")[:2] == (3, "")


def test_bash_completes_commands(bash):
    assert bash("kvctl set") == ["set", "setdir"]
    assert {"get", "member", "top"} < set(bash("kvctl "))


def test_bash_completes_global_and_command_flags(bash):
    assert bash("kvctl --cert-") == ["--cert-file"]
    assert bash("kvctl ls --rec") == ["--recursive"]
    assert bash("kvctl --debug ls /a --tr") == ["--tree"]


def test_bash_completes_argument_choices(bash):
    assert bash("kvctl completion ") == ["bash", "fish", "zsh"]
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
    probes = {probe.target.partition("?")[0] for probe in PROBES}
    assert [path for path in server.sent if path not in probes] == ["/v2/keys/a"]


def test_bash_adds_no_space_after_a_directory_key(bash, server):
    environ = {"KVCTL_ENDPOINTS": server.url}
    assert bash("kvctl get /a/bee", **environ) == ["option: -o nospace", "/a/bee/"]
    assert bash("kvctl ls /", **environ) != []
    assert server.sent[-1] == "/v2/keys/"


def test_bash_completes_key_after_a_colon(bash, server):
    assert bash("kvctl get /x:", KVCTL_ENDPOINTS=server.url) == ["y"]


def test_completed_keys_are_not_executed_by_the_shell(bash, script_dir, server):
    environ = {"KVCTL_ENDPOINTS": server.url}
    assert bash("kvctl get /a/$", **environ) == ["/a/\\$\\(touch\\ owned\\)"]
    assert bash("kvctl get /a/", **environ)
    assert not (script_dir / "owned").exists()


@pytest.mark.parametrize(
    "name",
    [
        "bash",
        *(pytest.param(name, marks=pytest.mark.system) for name in ("zsh", "fish")),
    ],
)
def test_completion_script_has_valid_syntax(script_dir, name):
    if name != "bash" and shutil.which(name) is None:
        pytest.skip(f"{name} is not installed")
    assert shell(script_dir, name, "-n", f"complete.{name}") == []


# Calls the completion function as zsh would, and prints the candidates.
IN_ZSH = r"""
compdef() { }
source ./complete.zsh
compadd() { shift $@[(i)--]; print -l -- "$@" }
_files() { print files }
words=("${(@z)LINE}") CURRENT=$#words
_kvctl
"""


@pytest.mark.system
def test_zsh_completes_commands_flags_files_and_keys(script_dir, server):
    require(not missing_tools("zsh"), "zsh")

    def zsh(line):
        environ = {"LINE": line, "KVCTL_ENDPOINTS": server.url}
        return [
            item for item in shell(script_dir, "zsh", "-fc", IN_ZSH, **environ) if item
        ]

    assert zsh("kvctl setd") == ["setdir"]
    assert zsh("kvctl ls --rec") == ["--recursive"]
    assert zsh("kvctl --ca-file x") == ["files"]
    assert zsh("kvctl get /a/b") == ["/a/bee/", "/a/b c"]
    assert zsh("kvctl get /a/b\\ ") == ["/a/b c"]
    assert not (script_dir / "owned").exists()


FISH = ["fish", "--no-config", "-c", 'source complete.fish; complete -C "$LINE"']


@pytest.mark.skipif(shutil.which("fish") is None, reason="fish is not installed")
@pytest.mark.system
def test_fish_completes_commands_flags_and_keys(script_dir, server):
    def fish(line):
        found = shell(script_dir, *FISH, LINE=line, KVCTL_ENDPOINTS=server.url)
        return [item.partition("\t")[0] for item in found]

    assert fish("kvctl setd") == ["setdir"]
    assert fish("kvctl ls --rec") == ["--recursive"]
    assert "/a/bee/" in fish("kvctl get /a/")
    assert not (script_dir / "owned").exists()
