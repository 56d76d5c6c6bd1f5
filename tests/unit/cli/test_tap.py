"""The command line: ``twistd kvd`` and ``kvd``."""

import gc
import os
import re
import signal
import sys
from importlib import metadata
from types import SimpleNamespace

import pytest
from twisted.application.service import IService, IServiceMaker
from twisted.plugin import getPlugins
from twisted.python.usage import UsageError
from twisted.scripts import twistd

from kvd.base.gocompat.flags import FlagError
from kvd.base.gocompat.urls import normalize_ip
from kvd.base.process.logs import stderr_log_observer, version_string
from kvd.cli import command
from kvd.cli.tap import Options, makeService, split_flags
from kvd.config.options import OPTIONS
from kvd.errors import ConfigError
from kvd.frontend.admin.versions import SERVER_VERSION
from kvd.server.data_directory.owner import check_data_dir_owner
from kvd.server.options import machine


@pytest.fixture(autouse=True)
def empty_working_directory(monkeypatch, tmp_path):
    """Isolate the test from the host's configuration files."""
    monkeypatch.chdir(tmp_path)


def parse_options(*arguments):
    options = Options()
    options.parseOptions(list(arguments))
    return options.loaded


def parse_and_exit(capsys, *arguments):
    """Exit status, standard output and standard error of a command line."""
    with pytest.raises(SystemExit) as caught:
        parse_options(*arguments)
    out, err = capsys.readouterr()
    return caught.value.code, out, err


@pytest.mark.parametrize(
    ("arguments", "flags"),
    [
        ([], []),
        (["--name", "a"], [("name", "a")]),
        (["--name=a"], [("name", "a")]),
        (["-name=a"], [("name", "a")]),
        (["-name", "a", "--wal-dir="], [("name", "a"), ("wal-dir", "")]),
        (["--name", "--pre-vote"], [("name", "--pre-vote")]),
        (["--pre-vote", "--name=a=b"], [("pre-vote", "true"), ("name", "a=b")]),
        (["--pre-vote=false"], [("pre-vote", "false")]),
        (["--force-new-cluster"], [("force-new-cluster", "true")]),
        (["-c", "f", "--config-file=g"], [("config", "f"), ("config-file", "g")]),
        (["-h", "--version"], [("help", ""), ("version", "")]),
        (
            ["--experimental-memory-mlock", "--memory-mlock", "--name", "a"],
            [
                ("experimental-memory-mlock", "true"),
                ("memory-mlock", "true"),
                ("name", "a"),
            ],
        ),
        (["--log-output", "stdout"], [("log-output", "stdout")]),
    ],
)
def test_flags_are_parsed_like_etcd_flags(arguments, flags):
    assert split_flags(arguments) == flags


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["file"], "'file' is not a valid flag"),
        (["--pre-vote", "false"], "'false' is not a valid flag"),
        (["-"], "'-' is not a valid flag"),
        (["--"], "'--' is not a valid flag"),
        (["---name", "a"], "bad flag syntax: ---name"),
        (["--=a"], "bad flag syntax: --=a"),
        (["--nme", "a"], "flag provided but not defined: -nme, did you mean --name?"),
        (["--qqqqqqqq"], r"flag provided but not defined: -qqqqqqqq \(kvd --help"),
        (["--name"], "flag needs an argument: -name"),
    ],
)
def test_a_command_line_that_cannot_be_understood_is_a_usage_error(arguments, message):
    with pytest.raises(FlagError, match=message):
        split_flags(arguments)


@pytest.mark.parametrize("rest", ["sesame", "-sesame", "---sesame"])
def test_error_does_not_repeat_the_rest_of_an_unquoted_password(rest):
    with pytest.raises(FlagError, match=r"after --discovery-password.*quote") as caught:
        split_flags(["--discovery-password", "open", rest])
    assert "sesame" not in str(caught.value)


def test_no_options_give_default_member_config(monkeypatch):
    monkeypatch.setattr(sys, "argv", ["kvd"])
    options = Options()
    options.parseOptions()
    assert options.loaded.config.name == "default"


def test_force_new_cluster_option_is_valid_with_etcd_files_but_not_without_any_data(
    capsys, tmp_path
):
    _, _, message = parse_and_exit(capsys, "--force-new-cluster", "--data-dir", "old")
    assert "contains no member data" in message
    assert "omit force-new-cluster for a first start" in message
    (tmp_path / "old/member/snap").mkdir(parents=True)
    (tmp_path / "old/member/snap/db").touch()
    assert parse_options(
        "--force-new-cluster", "--data-dir", "old"
    ).config.force_new_cluster


def test_options_come_from_file_environment_and_flags(monkeypatch, tmp_path):
    file = tmp_path / "kvd.yml"
    file.write_text("name: file\nmax-wals: 1\nmax-snapshots: 1\n")
    monkeypatch.setenv("KVD_MAX_WALS", "2")
    monkeypatch.setenv("KVD_MAX_SNAPSHOTS", "2")
    loaded = parse_options("--config", str(file), "--max-snapshots", "3")
    assert loaded.config.name == "file"
    assert loaded.config.max_wals == 2
    assert loaded.config.max_snapshots == 3
    assert loaded.file == str(file)


def test_malformed_flags_print_one_error_line_each_and_exit_with_status_2(
    capsys, tmp_path
):
    status, out, err = parse_and_exit(
        capsys, "--snapshot-count", "x", "--pre-vote=maybe", "--config", "none.yml"
    )
    assert status == 2
    assert out == ""
    assert err.splitlines() == [
        "kvd: config-file: none.yml: No such file or directory",
        'kvd: pre-vote: expected true or false (got "maybe", flag --pre-vote)',
        (
            "kvd: snapshot-count: expected a whole number from 0 to 1000000000 "
            '(got "x", flag --snapshot-count)'
        ),
    ]


def test_warnings_are_printed_along_with_errors(capsys, monkeypatch):
    monkeypatch.setenv("KVD_NAMEE", "a")
    status, _, err = parse_and_exit(capsys, "--max-wals", "x")
    assert status == 2
    assert err.splitlines() == [
        (
            "kvd: max-wals: expected a whole number from 0 to 10000 "
            '(got "x", flag --max-wals)'
        ),
        (
            'kvd: warning: unknown option "namee" is ignored, did you mean name? '
            "(environment variable KVD_NAMEE)"
        ),
    ]


@pytest.mark.parametrize(
    "arguments",
    [
        ("word",),
        ("--config", "none.yml"),
        ("--election-timeout", "400"),
        ("--listen-peer-urls", "http://example.com:1"),
        ("--logger", "log4j"),
        ("--auto-compaction-mode", "never"),
    ],
)
def test_well_formed_but_invalid_option_exits_with_status_1_like_etcd(
    capsys, arguments
):
    status, _, err = parse_and_exit(capsys, *arguments)
    assert status == 1
    assert len(err.splitlines()) == 1


def test_invalid_value_exits_2_if_given_as_a_flag_and_1_if_from_a_file_or_variable(
    capsys, monkeypatch, tmp_path
):
    assert parse_and_exit(capsys, "--quota-backend-bytes", "x")[0] == 2
    assert (
        parse_and_exit(capsys, "--initial-cluster-state", "x", "--logger", "y")[0] == 2
    )
    file = tmp_path / "kvd.yml"
    file.write_text("initial-cluster-state: x\n")
    assert parse_and_exit(capsys, "--config", str(file))[0] == 1
    monkeypatch.setenv("ETCD_MAX_WALS", "x")
    assert parse_and_exit(capsys)[0] == 1
    # systemd would retry forever on status 1
    monkeypatch.setenv("NOTIFY_SOCKET", "@systemd")
    assert parse_and_exit(capsys)[0] == 78


def test_errors_that_a_missing_mount_could_cause_exit_1_so_that_systemd_retries(
    capsys, monkeypatch
):
    """
    Some options are invalid only while the data directory is missing or unmounted.
    """
    monkeypatch.setenv("NOTIFY_SOCKET", "@systemd")
    assert (
        parse_and_exit(capsys, "--initial-cluster", "other=http://127.0.0.1:1")[0] == 1
    )
    assert parse_and_exit(capsys, "--force-new-cluster")[0] == 1
    assert parse_and_exit(capsys, "--config", "none.yml")[0] == 1
    assert parse_and_exit(capsys, "--election-timeout", "400")[0] == 78


def test_a_wrong_command_line_is_exit_status_2(capsys):
    status, out, err = parse_and_exit(capsys, "--nme=x")
    assert status == 2
    assert out == ""
    assert err == (
        "kvd: flag provided but not defined: -nme, did you mean --name? (kvd "
        "--help-all lists all options)\n"
    )


def test_error_list_is_truncated_after_100_lines(capsys, tmp_path):
    file = tmp_path / "kvd.yml"
    file.write_text("".join(f"a: {number}\n" for number in range(1000)))
    status, _, err = parse_and_exit(capsys, "--config", str(file))
    assert status == 1
    assert len(err.splitlines()) == 101
    # including the warning that "a" is unknown
    assert err.endswith("kvd: and 900 more\n")


def test_oversized_config_file_is_rejected(capsys, tmp_path):
    file = tmp_path / "kvd.yml"
    file.write_text("#" * 1_000_000)
    status, _, err = parse_and_exit(capsys, "--config", str(file))
    assert status == 1
    assert err == f"kvd: {file}: the configuration file is larger than 65536 bytes\n"


def test_version_flag_prints_etcd_kvd_twisted_and_python_versions(capsys):
    status, out, err = parse_and_exit(capsys, "--version")
    assert (status, err) == (0, "")
    lines = out.splitlines()
    assert lines[:2] == [
        f"etcd Version: {SERVER_VERSION}",
        f"kvd Version: {version_string()}",
    ]
    assert lines[2].startswith("Twisted Version: ")
    assert lines[3].startswith("Python Version: 3.")
    assert len(lines) == 4


@pytest.mark.parametrize(
    ("text", "expected", "message"),
    [
        ("name: a", 0, "the options are valid"),
        ("enable-pprof: true", 0, "warning: option enable-pprof"),
        ("snapshot-count: many", 1, "snapshot-count: expected"),
        ("snapshot-cuont: 1", 1, "did you mean snapshot-count?"),
    ],
)
def test_check_config_validates_without_starting(
    capsys, tmp_path, text, expected, message
):
    (tmp_path / "kvd.yml").write_text(text)
    status, out, err = parse_and_exit(capsys, "--check-config", "--config", "kvd.yml")
    assert status == expected
    assert message in out + err
    assert os.listdir(tmp_path) == ["kvd.yml"]


@pytest.mark.parametrize("value", ["missing.yml", ""])
def test_check_config_does_not_pass_by_ignoring_a_file_name(capsys, value):
    status, _, err = parse_and_exit(capsys, f"--check-config={value}")
    assert status == 2
    assert "--check-config --config FILE" in err


def test_check_config_fails_on_a_variable_with_the_wrong_prefix(capsys, monkeypatch):
    monkeypatch.setenv("ETCD_AUDIT_LOG", "/log")
    status, _, err = parse_and_exit(capsys, "--check-config")
    assert status == 1
    assert "KVD_AUDIT_LOG" in err


def test_member_does_not_start_open_if_its_password_has_the_wrong_prefix(
    capsys, monkeypatch
):
    monkeypatch.setenv("ETCD_ROOT_PASSWORD_FILE", "/password")
    status, _, err = parse_and_exit(capsys)
    assert status == 1
    assert "KVD_ROOT_PASSWORD_FILE" in err
    monkeypatch.setenv("KVD_ROOT_PASSWORD_FILE", "/password")
    assert parse_options().config.root_password_file == "/password"


def test_inaccessible_working_directory_is_reported_without_a_traceback(capsys):
    options = Options()
    options.parent = {"rundir": "/missing"}
    with pytest.raises(SystemExit):
        options.parseOptions([])
    assert "cannot enter the working directory /missing" in capsys.readouterr().err


def test_help_fits_one_screen_and_says_how_to_see_all_options(capsys):
    status, out, err = parse_and_exit(capsys, "--name", "x", "--help")
    assert (status, err) == (0, "")
    lines = out.splitlines()
    assert len(lines) < 24 and max(map(len, lines)) <= 80
    assert "kvd --help-all" in out
    known = {"config", "version", "help", "help-all", *(it.name for it in OPTIONS)}
    assert {*re.findall("--([a-z-]+)", out)} <= known


def test_help_all_names_every_option_with_its_default(capsys):
    status, out, err = parse_and_exit(capsys, "--name", "x", "--help-all")
    assert (status, err) == (0, "")
    text = " ".join(out.split())
    for option in OPTIONS:
        assert f"--{option.name}" in text
        assert f"{option.meaning} [{option.default_text}]" in text
    assert max(map(len, out.splitlines())) <= 110
    assert out.startswith("Usage: kvd [options]")


def test_initial_cluster_options_are_not_checked_for_existing_member(tmp_path, capsys):
    arguments = ("--initial-cluster=a=http://127.0.0.1:1", "--data-dir=d")
    assert parse_and_exit(capsys, *arguments)[0] == 1
    (tmp_path / "d" / "member").mkdir(parents=True)
    (tmp_path / "d" / "member" / "identity").touch()
    assert parse_options(*arguments).config.data_dir == "d"


def test_kvd_run_as_root_does_not_write_into_a_data_dir_owned_by_another_user(
    tmp_path, monkeypatch
):
    identity = tmp_path / "member" / "identity"

    def start(user_id):
        arguments = ["--config", "/etc/my kvd.yml"]
        check_data_dir_owner(str(tmp_path), arguments, user_id=user_id)

    tmp_path.chmod(0o755)
    start(0)
    if not os.geteuid():
        os.chown(tmp_path, 54321, -1)
    owner = tmp_path.stat().st_uid
    start(0)
    monkeypatch.setattr(
        "kvd.server.data_directory.owner.getpwuid",
        {owner: SimpleNamespace(pw_name="kvd")}.get,
    )
    tmp_path.chmod(0o700)
    start(owner)
    with pytest.raises(ConfigError, match="runuser -u kvd"):  # before the first start
        start(0)
    tmp_path.chmod(0o755)
    identity.parent.mkdir()
    identity.touch()
    if not os.geteuid():
        start(0)
        os.chown(identity, owner, -1)
    start(owner)
    with pytest.raises(ConfigError) as caught:
        start(0)
    assert str(caught.value).endswith(
        "as that user: runuser -u kvd -- kvd --config '/etc/my kvd.yml'"
    )
    monkeypatch.setattr("kvd.server.data_directory.owner.getpwuid", {}.__getitem__)
    with pytest.raises(
        ConfigError, match=f"setpriv --reuid={owner} --clear-groups kvd"
    ):
        start(0)


def test_initial_cluster_options_are_not_checked_for_existing_proxy(tmp_path, capsys):
    arguments = ("--initial-cluster=a=http://127.0.0.1:1", "--data-dir=d")
    assert parse_and_exit(capsys, *arguments)[0] == 1
    (tmp_path / "d" / "proxy").mkdir(parents=True)
    assert parse_options(*arguments).config.proxy == "off"


def test_member_listening_on_all_interfaces_advertises_its_default_route_address(
    monkeypatch,
):
    monkeypatch.setattr(machine.Machine, "default_host", lambda _: "192.0.2.7")
    loaded = parse_options("--listen-peer-urls", "http://0.0.0.0:3380")
    assert loaded.config.initial_cluster == (("default", ("http://192.0.2.7:3380",)),)


def test_default_route_address_is_an_ip_address_or_empty_if_there_is_no_route(
    monkeypatch,
):
    assert normalize_ip(machine.Machine().default_host() or "127.0.0.1")
    monkeypatch.setattr(machine, "_ROUTE_PROBE_ADDRESS", ("256.0.0.1", 9))
    assert machine.Machine().default_host() == ""


def test_creating_the_twisted_service_has_no_side_effects(tmp_path):
    options = Options()
    options.parseOptions(["--name", "a", "--connections-max", "7"])
    service = makeService(options)
    assert IService.providedBy(service)
    assert not service.running
    assert service.config.name == "a"
    assert service._process._connections_max == 7
    assert list(tmp_path.iterdir()) == []


def test_creating_the_twisted_service_requires_parsed_options():
    with pytest.raises(UsageError):
        makeService(Options())


def test_twistd_finds_the_plugin():
    (maker,) = [
        getplugin
        for getplugin in getPlugins(IServiceMaker)
        if getplugin.tapname == "kvd"
    ]
    assert maker.options is Options
    assert maker.makeService is makeService


@pytest.fixture
def restore_signal_handlers():
    """Restore the signal handlers and GC thresholds after the test."""
    numbers = (
        signal.SIGTERM,
        signal.SIGINT,
        signal.SIGHUP,
        signal.SIGUSR1,
        signal.SIGUSR2,
    )
    before = {number: signal.getsignal(number) for number in numbers}
    thresholds = gc.get_threshold()
    yield
    gc.set_threshold(*thresholds)
    for number, handler in before.items():
        signal.signal(number, handler)


@pytest.mark.usefixtures("restore_signal_handlers")
def test_kvd_command_runs_twistd_in_the_foreground_without_a_pid_file(monkeypatch):
    seen = []
    monkeypatch.setattr(sys, "argv", ["kvd", "--name", "a"])
    monkeypatch.setattr(twistd, "runApp", seen.append)
    command.main()
    (options,) = seen
    assert (options["nodaemon"], options["pidfile"]) == (True, "")
    assert options["logger"] is stderr_log_observer
    assert options.subCommand == "kvd"
    assert options.subOptions.loaded.config.name == "a"


@pytest.mark.usefixtures("restore_signal_handlers")
@pytest.mark.parametrize("subcommand", ["gateway", "grpc-proxy"])
def test_etcd_proxy_subcommands_are_rejected_with_an_alternative(
    monkeypatch, subcommand
):
    monkeypatch.setattr(sys, "argv", ["kvd", subcommand, "start"])
    with pytest.raises(SystemExit, match=f"{subcommand} .* not supported.* balancer"):
        command.main()


def test_kvd_console_script_is_installed():
    (script,) = [
        entry_point
        for entry_point in metadata.entry_points(group="console_scripts")
        if entry_point.name == "kvd"
    ]
    assert script.load() is command.main
