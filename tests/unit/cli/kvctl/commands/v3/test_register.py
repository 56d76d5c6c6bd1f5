"""What ``kvctl register`` rejects before it starts a program."""

import io
import shlex

import pytest

from kvd.cli.kvctl import program
from kvd.cli.kvctl.errors import CommandError
from kvd.cli.kvctl.streams import Streams
from tests.unit.cli.kvctl.conftest import run_kvctl

KEY = "/services/web/w1"
MISSING = ("--", "/no/such/program")


def register(*words):
    return run_kvctl("--endpoints", "127.0.0.1:2379", "register", *words)


@pytest.mark.parametrize(
    ("line", "advice"),
    [
        ("w1 a:80", "KEY must be PATH/SERVICE/ID"),
        ("/web/w1 a:80", "KEY must be PATH/SERVICE/ID"),
        ("/services/web/ a:80", "KEY must be PATH/SERVICE/ID"),
        ("/services/_web/w1 a:80", "must not be empty, contain a slash, start with"),
        (f"{KEY} web-1", "10.0.0.1:8080, or pass --check"),
        (f"{KEY} unix:///run/web.sock", "or pass --check"),
        (f"{KEY} :8080 --check true", "expected HOST:PORT or a URL"),
        (f"{KEY} web-1: --check true", "expected HOST:PORT or a URL"),
        (f"{KEY} web-1:65536", "expected HOST:PORT or a URL"),
        (f"{KEY} web-1:0", "expected HOST:PORT or a URL"),
        (f"{KEY} web..example:80", "expected HOST:PORT or a URL"),
        (f"{KEY} fd00::1:80", "[fd00::1]:8080"),
        (f"{KEY} 0.0.0.0:80", "give this machine's own address"),
        (f"{KEY} http://[::]:80", "give this machine's own address"),
        (f"{KEY} 'a b:80'", "without spaces"),
        (f"{KEY} a:80 --check http://a/health", "such as 'curl -fsS URL'"),
        (f"{KEY} a:80 --check ' '", "must be a shell command"),
        (f'{KEY} a:80 --check "curl \'a"', "fix its quoting"),
        (f"{KEY} a:80 --interval 0s", "longer than 0s"),
        (f"{KEY} a:80 --ttl 99999999999", "at most 9000000000"),
        (f"{KEY} a:80 --drain=-1s", "must not be negative"),
        (f"{KEY} a:80 --metadata zone", "must be NAME=VALUE"),
        (f"{KEY} a:80 --metadata a=1 --metadata a=2", "give only one"),
        (f"{KEY} a:80 --metadata a=\udcff", "UTF-8"),
    ],
)
def test_bad_argument_is_rejected_with_the_fix(member, line, advice):
    status, _, err = register(*shlex.split(line), *MISSING)
    assert (status, advice in err) == (128, True), err


@pytest.mark.parametrize(
    "line",
    [
        "10.0.0.1:80",
        "[fd00::1]:80",
        "https://bücher.example/shop",
        "web-1 --check true",
        "unix:///run/web.sock --check true",
        "a:80 --metadata a=1 --metadata a=1 --metadata b= --drain 0s",
    ],
)
def test_usable_arguments_get_as_far_as_starting_the_program(member, line):
    status, _, err = register(KEY, *shlex.split(line), *MISSING)
    assert (status, err.startswith("Error: cannot run /no/such/")) == (127, True), err


def test_program_that_is_not_executable_gives_126(member, tmp_path):
    assert register(KEY, "a:80", "--", str(tmp_path)).status == 126


def test_failure_of_dns_does_not_prevent_the_start(monkeypatch, tmp_path):
    def fail(*_):
        raise CommandError("cannot find the endpoints in DNS")

    monkeypatch.setattr("kvd.cli.kvctl.connection.srv.client_urls", fail)
    words = ("--discovery-srv", "example.com", "register", KEY, "a:80", *MISSING)
    with (tmp_path / "log").open("w") as log:
        status = program.run(words, {}, Streams(io.BytesIO(), log, log))
    err = (tmp_path / "log").read_text()
    assert (status, "not registered: cannot find" in err) == (127, True), err
