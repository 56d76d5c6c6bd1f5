"""Tests for kvctl's version output, help, API selection and exit statuses."""

import codecs
import io
import shlex
from unittest.mock import Mock

import pytest

import kvd
from kvd.cli.kvctl import program
from kvd.cli.kvctl.command import VALUE_BYTES_MAX
from kvd.cli.kvctl.connection.transport import BlockingTransport
from kvd.cli.kvctl.streams import ERROR_HANDLER, Streams
from kvd.config.options import WRITE_BYTES_MAX
from tests.support.certificates import make_certificates
from tests.unit.cli.kvctl.conftest import all_commands

UNREACHABLE = ["--api", "2", "--no-sync", "--endpoints", "unix:///nowhere"]


def test_version_flag_prints_kvd_version_and_default_api(kvctl):
    for flag in ("--version", "-v"):
        shown = f"kvctl version: {kvd.__version__}\nAPI version: 3\n"
        assert kvctl(flag, "zz") == (0, shown, "")


@pytest.mark.parametrize(
    ("flag", "environ", "api"),
    [
        ([], {}, "3"),
        ([], {"ETCDCTL_API": ""}, "3"),
        ([], {"ETCDCTL_API": "2"}, "2"),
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
    assert result.status != 0
    assert "'4' is not one of '2', '3'" in result.err


def test_etcdctl_3_flag_and_variable_names_are_accepted(kvctl):
    missing = (1, "", "Error: cannot read /none: no such file or directory\n")
    for name in ("cacert", "ca-file"):
        assert kvctl(f"--{name}", "/none", *UNREACHABLE, "ls") == missing
        variable = f"ETCDCTL_{name.upper().replace('-', '_')}"
        assert kvctl(*UNREACHABLE, "ls", environ={variable: "/none"}) == missing


@pytest.mark.parametrize(("api", "status"), [("2", 2), ("3", 1)])
def test_endpoint_without_a_scheme_uses_https_only_if_tls_files_are_given(
    kvctl, tmp_path, api, status
):
    make_certificates([str(tmp_path)])
    ca = ("--cacert", str(tmp_path / "ca.pem"))
    for flags, url in (((), "http://127.0.0.1:1"), (ca, "https://127.0.0.1:1")):
        result = kvctl("--api", api, "--endpoints", "127.0.0.1:1", *flags, "get", "a")
        assert result.status == status
        assert f"{url}: connection refused" in result.err


def test_commands_that_do_not_touch_keys_are_the_same_for_v2_and_v3(kvctl):
    for words in (["completion", "bash"], ["help", "check"]):
        result = kvctl(*words, environ={"ETCDCTL_API": "2"})
        assert (result.status, result.err) == (0, "")
        assert result == kvctl(*words)


@pytest.mark.parametrize("flag", ["--endpoints", "--endpoint", "--peers"])
@pytest.mark.parametrize("variable", ["ENDPOINTS", "ENDPOINT", "PEERS"])
def test_every_endpoint_flag_overrides_every_endpoint_variable(kvctl, flag, variable):
    environ = {f"ETCDCTL_{variable}": "unix:///variable"}
    result = kvctl(flag, "unix:///flag", "ls", environ=environ)
    assert "unix:///flag: no such file" in result.err


def test_either_variable_names_the_endpoints_unless_a_flag_does(kvctl):
    environ = {"ETCDCTL_ENDPOINTS": "", "KVCTL_ENDPOINTS": "unix:///ours"}
    assert "unix:///ours: no such file" in kvctl("ls", environ=environ).err
    environ = {"ETCDCTL_ENDPOINTS": "unix:///theirs"}
    assert "unix:///theirs: no such file" in kvctl("ls", environ=environ).err
    assert (
        "unix:///flag: no such file"
        in kvctl("--endpoints", "unix:///flag", "ls", environ=environ).err
    )


def test_missing_unix_socket_gives_the_same_exit_status_as_in_etcdctl(kvctl):
    result = kvctl("--api", "2", "--endpoints", "unix:///nowhere", "get", "/a")
    assert (result.status, result.out) == (2, "")
    text = "unix:///nowhere: no such file or directory"
    assert result.err == f"Error: {text}\n"
    assert kvctl(*UNREACHABLE, "get", "/a").status == 4


def test_output_encoding_preserves_invalid_utf8_bytes():
    out = io.TextIOWrapper(io.BytesIO(), "utf-8", ERROR_HANDLER)
    out.write("é \udcff\ud800\U0001d11e\n")
    out.flush()
    assert out.buffer.getvalue() == b"\xc3\xa9 \xff\xef\xbf\xbd\xf0\x9d\x84\x9e\n"


def test_binary_output_needs_only_one_call_of_the_error_handler():
    error = UnicodeEncodeError("utf-8", "a\udcffb\udc80c", 1, 2, "surrogate")
    assert codecs.lookup_error(ERROR_HANDLER)(error) == (b"\xffb\x80c", 5)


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


@pytest.mark.parametrize("api", "23")
def test_every_command_has_a_handler_and_complete_help(kvctl, api):
    for words, command in all_commands(api):
        status, shown, err = kvctl(*words, "--help")
        assert (status, err) == (0, "")
        assert shown.startswith(" ".join(["Usage: kvctl", *words[2:]]))
        assert kvctl(*words[:2], "help", *words[2:]).out == shown
        for child in getattr(command, "commands", {}).values():
            assert child.hidden or child.help in " ".join(shown.split())
        if command.handler:
            assert callable(command.load_handler())
        else:
            assert kvctl(*words) == (0, shown, "")


@pytest.mark.parametrize("last", ["--", "--with-value"])
def test_help_never_runs_the_command(kvctl, last):
    assert kvctl("--api", "2", "help", "--", "rm", "a", last).out.startswith("Usage:")


@pytest.mark.parametrize(("api", "status"), [("2", 1), ("3", 128)])
def test_usage_error_goes_to_stderr_with_the_exit_status_of_etcdctl(kvctl, api, status):
    result = kvctl("--api", api, "ls", "--x")
    assert result[:2] == (status, "")
    assert "hint: see kvctl ls --help" in result.err


@pytest.mark.parametrize(("api", "other"), ["23", "32"])
def test_every_command_of_the_other_api_says_what_to_add(kvctl, api, other):
    known = {words[2:] for words, _ in all_commands(api)}
    missing = {words[2:] for words, _ in all_commands(other)} - known
    assert len(missing) > 10
    for words in missing:
        result = kvctl("--api", api, *words)
        assert result.status == 3
        assert f"add --api {other} before the command" in result.err


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("set /a 1", "the v3 equivalent is put"),
        ("ls --recursive", "--recursive needs the v2 API"),
        ("get -q /a", "-q needs the v2 API"),
        ("put /a 1 --prev-kv", "No such option"),
        ("get /a --prefix --sort-by KEY", "No such option"),
        ("-o extended get /a", "add --api 2"),
        ("txn", "use: etcdctl txn"),
        ("endpoint --cluster status", "use: kvctl status"),
        ("endpoint hashkv", "use: etcdctl endpoint"),
        ("snapshot save status", "use: kvctl backup save"),
        ("snapshot status a.db", "use: kvctl backup verify"),
        ("snapshot restore a.db", "use: kvd restore"),
        ("bench put", "use: etcdctl check perf"),
    ],
)
def test_unknown_command_or_option_names_an_alternative_if_any(kvctl, line, message):
    assert message in kvctl(*shlex.split(line)).err


def test_endless_value_is_rejected_before_anything_is_sent():
    err = io.StringIO()
    with open("/dev/zero", "rb") as endless:
        words = ["--endpoints", "unix:///none", "put", "a"]
        assert program.run(words, {}, Streams(endless, io.StringIO(), err)) == 1
    assert "standard input is larger than 60 MiB" in err.getvalue()


def test_largest_value_is_the_largest_write_of_a_member():
    assert VALUE_BYTES_MAX == WRITE_BYTES_MAX


def test_lack_of_memory_is_reported_without_a_traceback(kvctl, monkeypatch):
    monkeypatch.setattr(BlockingTransport, "send", Mock(side_effect=MemoryError))
    status, _, err = kvctl("--endpoints", "m1", "get", "a")
    assert (status, "Error: out of memory" in err) == (1, True)
