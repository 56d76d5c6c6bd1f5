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

UNREACHABLE = ["--no-sync", "--endpoints", "unix:///nowhere"]


def commands(path=(PROGRAM,)):
    for command in path[-1].subcommands:
        yield (*path, command)
        yield from commands((*path, command))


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
def test_api_version_is_chosen_by_the_flag_or_else_by_the_environment(
    kvctl, flag, environ, api
):
    shown = f"kvctl version: {kvd.__version__}\nAPI version: {api}\n"
    assert kvctl(*flag, "--version", environ=environ) == (0, shown, "")
    known = "put" if api == "3" else "set"
    assert kvctl(*flag, known, "--help", environ=environ).status == 0


def test_unknown_api_version_is_rejected(kvctl):
    result = kvctl("--api", "4", "ls")
    assert result == (1, "", "unsupported API version 4; use --api 2 or --api 3\n")


@pytest.mark.parametrize(
    ("line", "message"),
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
            "--api 3 alarm",
            (
                "kvctl does not implement the v3 command alarm; use: ETCDCTL_API=3 "
                "etcdctl alarm"
            ),
        ),
    ],
)
def test_v3_command_in_v2_mode_or_the_reverse_suggests_the_right_api_flag(
    kvctl, line, message
):
    assert kvctl(*shlex.split(line)) == (3, "", f"{message}\n")


def test_etcdctl_3_flag_and_variable_names_are_accepted(kvctl):
    missing = (1, "", "open /none: no such file or directory\n")
    for name in ("cacert", "ca-file"):
        assert kvctl(f"--{name}", "/none", *UNREACHABLE, "ls") == missing
        variable = f"ETCDCTL_{name.upper().replace('-', '_')}"
        assert kvctl(*UNREACHABLE, "ls", environ={variable: "/none"}) == missing


def test_v3_endpoint_without_a_scheme_uses_https_only_if_tls_files_are_given(
    kvctl, tmp_path
):
    make_certificates([str(tmp_path)])
    ca = ("--cacert", str(tmp_path / "ca.pem"))
    for flags, url in (((), "http://127.0.0.1:1"), (ca, "https://127.0.0.1:1")):
        result = kvctl("--api", "3", "--endpoints", "127.0.0.1:1", *flags, "get", "a")
        assert result.status == 1
        assert f"{url}: connection refused" in result.err


def test_commands_that_do_not_touch_keys_are_the_same_for_v2_and_v3(kvctl):
    for words in (["completion", "bash"], ["help", "check"]):
        result = kvctl(*words, environ={"ETCDCTL_API": "3"})
        assert (result.status, result.err) == (0, "")
        assert result == kvctl(*words)


def test_kvctl_environment_variables_override_etcdctl_environment_variables(kvctl):
    environ = {"ETCDCTL_ENDPOINTS": "unix:///theirs", "KVCTL_ENDPOINTS": "unix:///ours"}
    assert "unix:///ours: no such file" in kvctl("ls", environ=environ).err
    del environ["KVCTL_ENDPOINTS"]
    assert "unix:///theirs: no such file" in kvctl("ls", environ=environ).err
    assert (
        "unix:///flag: no such file"
        in kvctl("--endpoints", "unix:///flag", "ls", environ=environ).err
    )


def test_missing_unix_socket_gives_the_same_exit_status_as_in_etcdctl(kvctl):
    result = kvctl("--endpoints", "unix:///nowhere", "get", "/a")
    assert (result.status, result.out) == (2, "")
    text = "unix:///nowhere: no such file or directory"
    assert result.err.splitlines()[-2] == f"error #0: {text}"
    assert kvctl(*UNREACHABLE, "get", "/a").status == 4


@pytest.mark.parametrize(
    "path",
    list(commands()),
    ids=lambda path: "-".join(command.name for command in path),
)
def test_every_command_has_help_with_all_its_flags(kvctl, path):
    words = [command.name for command in path[1:]]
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
    for command in PROGRAM.subcommands:
        assert f"\n  {command.name}" in shown
    for flag in GLOBAL_FLAGS:
        assert f"\n  --{flag.name}" in shown


def test_usage_error_is_printed_to_stderr_and_with_the_help_text_to_stdout(kvctl):
    result = kvctl("ls", "--x")
    problem = "flag provided but not defined: -x"
    assert result.status == 1
    assert result.err == f"{problem}\n"
    assert result.out.startswith(f"Incorrect Usage: {problem}\n\nkvctl ls: ")
    assert kvctl("--x").out.startswith(f"Incorrect Usage. {problem}\n\nkvctl ")


def test_output_encoding_preserves_invalid_utf8_bytes():
    out = io.TextIOWrapper(io.BytesIO(), "utf-8", ERROR_HANDLER)
    out.write("é \udcff\ud800\U0001d11e\n")
    out.flush()
    assert out.buffer.getvalue() == b"\xc3\xa9 \xff\xef\xbf\xbd\xf0\x9d\x84\x9e\n"


class BrokenPipeStream(io.StringIO):
    def write(self, text):
        raise BrokenPipeError


class InterruptedInput(io.BytesIO):
    def read(self, *_):
        raise KeyboardInterrupt


def test_broken_pipe_exits_141_and_ctrl_c_exits_130():
    streams = Streams(InterruptedInput(), io.StringIO(), io.StringIO())
    assert program.run([*UNREACHABLE, "set", "/a"], {}, streams) == 130
    assert streams.err.getvalue() == ""
    assert program.run(["help"], {}, streams._replace(out=BrokenPipeStream())) == 141
