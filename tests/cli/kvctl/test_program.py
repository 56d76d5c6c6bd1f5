"""Tests for kvctl's version output, help, API selection and exit statuses."""

from __future__ import annotations

import io
import shlex

import pytest

import kvd
from kvd.cli.kvctl import program
from kvd.cli.kvctl.command import format_help
from kvd.cli.kvctl.flags import GLOBAL_FLAGS
from kvd.cli.kvctl.streams import ERROR_HANDLER, Streams
from kvd.cli.kvctl.table import PROGRAM
from tests.certificates import make_certificates

GONE = ["--no-sync", "--endpoints", "unix:///nowhere"]


def commands(path=(PROGRAM,)):
    for each in path[-1].subcommands:
        yield (*path, each)
        yield from commands((*path, each))


def test_version_flag_prints_kvd_version_and_default_api(kvctl):
    for flag in ("--version", "-v"):
        shown = f"kvctl version: {kvd.__version__}\nAPI version: 2\n"
        assert kvctl(flag, "zz") == (0, shown, "")


@pytest.mark.parametrize(
    ("flag", "environ", "api"),
    [
        ([], {}, "2"),
        ([], {"ETCDCTL_API": "3"}, "3"),
        ([], {"ETCDCTL_API": "3", "KVCTL_API": "2"}, "2"),
        (["--api", "2"], {"KVCTL_API": "3"}, "2"),
        (["--api=3"], {}, "3"),
    ],
)
def test_the_api_is_chosen_by_the_flag_or_else_by_the_environment(
    kvctl, flag, environ, api
):
    shown = f"kvctl version: {kvd.__version__}\nAPI version: {api}\n"
    assert kvctl(*flag, "--version", environ=environ) == (0, shown, "")
    known = "put" if api == "3" else "set"
    assert kvctl(*flag, known, "--help", environ=environ).status == 0


def test_unknown_api_version_is_rejected(kvctl):
    ended = kvctl("--api", "4", "ls")
    assert ended == (1, "", "unsupported API version 4; use --api 2 or --api 3\n")


@pytest.mark.parametrize(
    ("line", "said"),
    [
        ("put /a '1 2'", "put is a v3 command; use: kvctl --api 3 put /a '1 2'"),
        (
            "--api 3 set /a 1",
            (
                "set is a v2 command; its v3 equivalent is put; use: kvctl --api 3 put "
                "/a 1"
            ),
        ),
        (
            "--api 3 mkdir /a",
            "mkdir is a v2 command; use: kvctl --api 2 mkdir /a",
        ),
        (
            "--api 3 txn",
            (
                "kvctl does not implement the v3 command txn; use: ETCDCTL_API=3 "
                "etcdctl txn"
            ),
        ),
        (
            "lock a",
            (
                "kvctl does not implement the v3 command lock; use: ETCDCTL_API=3 "
                "etcdctl lock"
            ),
        ),
        (
            "--api 3 user",
            (
                "kvctl does not implement the v3 command user; use: ETCDCTL_API=3 "
                "etcdctl user"
            ),
        ),
    ],
)
def test_command_of_other_api_suggests_correct_command_line(kvctl, line, said):
    assert kvctl(*shlex.split(line)) == (3, "", f"{said}\n")


def test_etcdctl_3_flag_and_variable_names_are_accepted(kvctl):
    missing = (1, "", "open /none: no such file or directory\n")
    for name in ("cacert", "ca-file"):
        assert kvctl(f"--{name}", "/none", *GONE, "ls") == missing
        variable = f"ETCDCTL_{name.upper().replace('-', '_')}"
        assert kvctl(*GONE, "ls", environ={variable: "/none"}) == missing


def test_v3_endpoint_scheme_defaults_to_https_only_with_certificates(kvctl, tmp_path):
    make_certificates([str(tmp_path)])
    ca = ("--cacert", str(tmp_path / "ca.pem"))
    for flags, url in (((), "http://127.0.0.1:1"), (ca, "https://127.0.0.1:1")):
        ended = kvctl("--api", "3", "--endpoints", "127.0.0.1:1", *flags, "get", "a")
        assert ended.status == 1
        assert f"{url}: connection refused" in ended.err


def test_non_key_commands_are_the_same_for_both_apis(kvctl):
    for words in (["completion", "bash"], ["help", "check"]):
        ended = kvctl(*words, environ={"ETCDCTL_API": "3"})
        assert (ended.status, ended.err) == (0, "")
        assert ended == kvctl(*words)


def test_kvctl_variables_override_etcdctl_variables(kvctl):
    environ = {"ETCDCTL_ENDPOINTS": "unix:///theirs", "KVCTL_ENDPOINTS": "unix:///ours"}
    assert "unix:///ours: no such file" in kvctl("ls", environ=environ).err
    del environ["KVCTL_ENDPOINTS"]
    assert "unix:///theirs: no such file" in kvctl("ls", environ=environ).err
    assert (
        "unix:///flag: no such file"
        in kvctl("--endpoints", "unix:///flag", "ls", environ=environ).err
    )


def test_missing_unix_socket_fails_with_etcdctl_exit_statuses(kvctl):
    ended = kvctl("--endpoints", "unix:///nowhere", "get", "/a")
    assert (ended.status, ended.out) == (2, "")
    text = "unix:///nowhere: no such file or directory"
    assert ended.err.splitlines()[-2] == f"error #0: {text}"
    assert kvctl(*GONE, "get", "/a").status == 4


@pytest.mark.parametrize(
    "path", list(commands()), ids=lambda path: "-".join(each.name for each in path)
)
def test_every_command_has_help_with_all_its_flags(kvctl, path):
    words = [each.name for each in path[1:]]
    shown = format_help(path)
    if path[-1].name != "help":
        assert kvctl(*words, "--help") == (0, shown, "")
    assert kvctl(*words[:-1], "help", words[-1]) == (0, shown, "")
    assert kvctl(*words[:-1], "h", words[-1]) == (0, shown, "")
    for flag in path[-1].flags:
        assert f"--{flag.name}" in shown or f"-{flag.name}" in shown
    assert shown.startswith(f"kvctl {' '.join(words)}: ")


def test_help_lists_all_commands_and_global_flags(kvctl):
    shown = format_help([PROGRAM])
    assert kvctl() == kvctl("help") == kvctl("-h") == (0, shown, "")
    for each in PROGRAM.subcommands:
        assert f"\n  {each.name}" in shown
    for flag in GLOBAL_FLAGS:
        assert f"\n  --{flag.name}" in shown


def test_usage_error_prints_help_and_goes_to_both_streams(kvctl):
    ended = kvctl("ls", "--x")
    problem = "flag provided but not defined: -x"
    assert ended.status == 1
    assert ended.err == f"{problem}\n"
    assert ended.out.startswith(f"Incorrect Usage: {problem}\n\nkvctl ls: ")
    assert kvctl("--x").out.startswith(f"Incorrect Usage. {problem}\n\nkvctl ")


def test_output_encoding_preserves_invalid_utf8_bytes():
    out = io.TextIOWrapper(io.BytesIO(), "utf-8", ERROR_HANDLER)
    out.write("é \udcff\ud800\U0001d11e\n")
    out.flush()
    assert out.buffer.getvalue() == b"\xc3\xa9 \xff\xef\xbf\xbd\xf0\x9d\x84\x9e\n"


class Closed(io.StringIO):
    def write(self, text):
        raise BrokenPipeError


class Impatient(io.BytesIO):
    def read(self, *_):
        raise KeyboardInterrupt


def test_broken_pipe_exits_141_and_ctrl_c_exits_130():
    streams = Streams(Impatient(), io.StringIO(), io.StringIO())
    assert program.run([*GONE, "set", "/a"], {}, streams) == 130
    assert streams.err.getvalue() == ""
    assert program.run(["help"], {}, streams._replace(out=Closed())) == 141
