"""Drains and restarts of backends behind an nginx that ``render`` updates."""

import os
import subprocess
import sys
from collections import Counter
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from threading import Event, Thread

import pytest

from tests.conformance.programs import LONG_TIMEOUTS
from tests.integration.conftest import COMMAND_SECONDS, require
from tests.support.polling import until
from tests.support.servers import HOST, free_ports, kill_all, missing_tools, start_all
from tests.support.tls_members import CertificateDirectory, tls_cluster
from tests.unit.cli.kvctl.conftest import run_kvctl

pytestmark = pytest.mark.slow

PREFIX = "/services/web/"
KVCTL = (sys.executable, "-m", "kvd.cli.kvctl", *LONG_TIMEOUTS)
NGINX = "nginx -p . -e stderr"
# nginx does not retry, so a request for a stopped backend fails.
TEMPLATE = """
daemon off;
pid nginx.pid;
events {}
http {
    access_log off;
    upstream web {
    {%- for instance in instances("/services/web/") %}
        server {{ instance.address | word }};
    {%- endfor %}
    }
    server {
        listen 127.0.0.1:PORT;
        location / { proxy_pass http://web; proxy_next_upstream off; }
    }
}
"""
ACCOUNTS = (
    "user add root:pw",
    "role add root",
    "user grant-role root root",
    "user add anna:pw",
    "role add web",
    "user grant-role anna web",
    f"role grant-permission web readwrite {PREFIX} --prefix",
    f"put {PREFIX}note not-an-instance",
    "auth enable",
)
CONTEXTS = """
[prod]
endpoints = "{0}"
cacert = "../tls/ca.pem"
cert = "../tls/client-anna.pem"
key = "../tls/client-anna.key"

[anonymous]
endpoints = "{0}"
cacert = "../tls/ca.pem"
"""


class Site:
    """Three members with mutual TLS, and the processes that use them."""

    def __init__(self, directory, stack):
        self.directory, self._stack = directory, stack
        files = CertificateDirectory(directory / "tls")
        self.members = tls_cluster(directory, files, 3)
        stack.callback(kill_all, self.members)
        start_all(self.members)
        for line in ACCOUNTS:
            words = ("--endpoints", self.members[0].url, *LONG_TIMEOUTS, *line.split())
            assert run_kvctl(*words).status == 0
        urls = [str(member.options["advertise-client-urls"]) for member in self.members]
        (directory / "kvctl").mkdir()
        (directory / "kvctl/contexts.toml").write_text(CONTEXTS.format(",".join(urls)))
        self.environ = {"XDG_CONFIG_HOME": str(directory), "KVCTL_CONTEXT": "prod"}

    def log(self, name="*"):
        return "".join(it.read_text() for it in self.directory.glob(f"{name}.out"))

    def nginx_workers(self):
        pid = int((self.directory / "nginx.pid").read_text())
        return set(Path(f"/proc/{pid}/task/{pid}/children").read_text().split())

    def start(self, *command, name="site"):
        with (self.directory / f"{name}.out").open("a") as log:
            process = subprocess.Popen(
                command,
                env=os.environ | self.environ,
                cwd=self.directory,
                stdout=log,
                stderr=log,
            )
        self._stack.enter_context(process)
        # A killed nginx would leave its workers behind.
        self._stack.callback(process.terminate if "nginx" in command else process.kill)
        return process

    def start_backend(self, name, port, text):
        """Start a web server that responds with a text."""
        (self.directory / text).mkdir()
        (self.directory / text / "index.html").write_text(text)
        server = f"-m http.server --bind {HOST} --directory {text} {port}".split()
        register = f"register {PREFIX}{name} {HOST}:{port} --interval 200ms --drain 5s"
        return self.start(
            *KVCTL, *register.split(), "--", sys.executable, *server, name=text
        )

    def start_nginx(self, port):
        (self.directory / "template").write_text(TEMPLATE.replace("PORT", str(port)))
        self.start(
            *KVCTL,
            *f"render template nginx.conf --prefix {PREFIX} --watch".split(),
            *("--check", f'{NGINX} -c "$1" -t -q'),
            *("--reload", "kill -HUP $(cat nginx.pid)"),
        )
        until((self.directory / "nginx.conf").exists, self.log)
        self.start(*NGINX.split(), "-c", "nginx.conf")
        until(lambda: fetch(port).startswith("old"), self.log)


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    require(not missing_tools("nginx"), "nginx")
    with ExitStack() as stack:
        yield Site(tmp_path_factory.mktemp("site"), stack)


def fetch(port):
    """Return the body of a successful response, or else what went wrong."""
    with closing(HTTPConnection(HOST, port, timeout=COMMAND_SECONDS)) as connection:
        try:
            connection.request("GET", "/")
            response = connection.getresponse()
            body = response.read().decode()
        except (OSError, HTTPException) as error:
            return repr(error)
    return body if response.status == 200 else f"status {response.status}"


@pytest.mark.parametrize(
    ("line", "advice"),
    [
        ("register /services/db/1", "lacks a role that permits this"),
        (f"--user anna:wrong register {PREFIX}1", "--user must name a v3 user"),
        (f"--context anonymous register {PREFIX}1", "--cert"),
    ],
)
def test_rejected_user_fails_before_the_program_is_started(site, line, advice):
    words = (*line.split(), "a:80", "--", "/no/such/program")
    status, _, err = run_kvctl(*LONG_TIMEOUTS, *words, environ=site.environ)
    assert (status, advice in err) == (1, True), err


@contextmanager
def under_load(site, front):
    """Send requests to nginx until the block ends. Yield the counts of the outcomes."""
    outcomes, is_done = Counter(), Event()

    def send_requests():
        while not is_done.wait(0.02):
            outcomes[fetch(front)] += 1

    load = Thread(target=send_requests)
    load.start()
    try:
        for number in range(3):
            wait_for_response(site, outcomes, f"old{number}")
        yield outcomes
    finally:
        is_done.set()
        load.join()


def wait_for_response(site, outcomes, text):
    until(lambda: outcomes[text], lambda: f"{outcomes}\n{site.log()}")


def restart_with_a_drain(site, outcomes, backend, number, port):
    """Take a backend out, kill it without a warning, start it, and let it back in."""

    def kvctl(command):
        words = (*LONG_TIMEOUTS, command, f"{PREFIX}{number}")
        assert run_kvctl(*words, environ=site.environ).status == 0

    def is_out_of_use():
        """Return whether the old configuration's workers have all exited."""
        text = (site.directory / "nginx.conf").read_text()
        return f":{port};" not in text and not old_workers & site.nginx_workers()

    old_workers = site.nginx_workers()
    kvctl("drain")
    until(is_out_of_use, site.log)
    backend.kill()
    until(lambda: "Refused" in fetch(port))
    backend = site.start_backend(number, port, f"mid{number}")
    until(lambda: f"{number} is drained until" in site.log(f"mid{number}"), site.log)
    assert (fetch(port), outcomes[f"mid{number}"]) == (f"mid{number}", 0)
    kvctl("undrain")
    wait_for_response(site, outcomes, f"mid{number}")
    return backend


def test_drains_and_rolling_restarts_fail_no_request_even_if_the_leader_is_killed(site):
    front, *ports = free_ports(4)
    backends = [site.start_backend(n, it, f"old{n}") for n, it in enumerate(ports)]
    site.start_nginx(front)
    with under_load(site, front) as outcomes:
        backends = [
            restart_with_a_drain(site, outcomes, backend, number, ports[number])
            for number, backend in enumerate(backends)
        ]
        for number, backend in enumerate(backends):
            if number == 1:
                leader = site.members[0].leader_name()
                kill_all([it for it in site.members if it.options["name"] == leader])
            backend.terminate()
            assert backend.wait(COMMAND_SECONDS) == 143
            site.start_backend(number, ports[number], f"new{number}")
            wait_for_response(site, outcomes, f"new{number}")
    ages = ("old", "mid", "new")
    assert set(outcomes) == {f"{age}{n}" for age in ages for n in range(3)}
    assert f"skipping {PREFIX}note" in site.log()
    assert site.log().count("skipping") == site.log().count(f"skipping {PREFIX}note")
