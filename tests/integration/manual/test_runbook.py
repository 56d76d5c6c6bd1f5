"""
Follows the installation guide's TLS setup and the recovery runbook on loopback.

Each host is a shell with its own directory and ports, and a stand-in for systemctl.
The commands are those of disaster-recovery.rst, restore.rst, repair.rst and
disk-snapshots.rst.
This takes under a minute, and needs neither root nor the network.
"""

import os
import re
import signal
import sys
from contextlib import ExitStack, suppress

import pytest

from tests.long.fresh.runbook import (
    RUNBOOK,
    follow_restore,
    follow_runbook,
    rebuild,
    restore_from,
    wait_until_healthy,
)
from tests.support.docs_runner import DocsRunner
from tests.support.pages import ROOT, Line, named_block, steps
from tests.support.servers import HOST

_FUNCTIONS = r"""
chown() { :; }
systemctl() {
    case "$*" in
    "start --no-block kvd")
        : > "$here/log"
        kvd --config /etc/kvd/kvd.yml >> "$here/log" 2>&1 &
        pid=$!
        disown ;;
    "start kvd")
        [ "$pid" ] || systemctl start --no-block kvd
        until grep -q 'ready to serve' "$here/log"; do
            kill -0 $pid || { cat "$here/log"; return 1; }
            sleep 0.1
        done ;;
    "stop kvd")
        while kill $signal $pid 2> /dev/null; do signal=-0; sleep 0.1; done
        pid= signal= ;;
    "restart kvd") systemctl stop kvd; systemctl start kvd ;;
    "kill -s KILL kvd") kill -KILL $pid ;;
    "start kvd-backup") BACKUP > "$here/backup-log" 2>&1 ;;
    set-environment*) export "$2" ;;
    unset-environment*) unset "$2" ;;
    "enable -q kvd") ;;
    *) return 1 ;;
    esac
}
"""


class LoopbackHost(DocsRunner):
    """A host whose system directories and addresses are mapped to temporary ones."""

    def __init__(self, directory, number, ports=None):
        self._number = number
        directory.mkdir()
        super().__init__(directory)
        self.ports = ports or self.ports

    def remap_ports(self, text):
        text = text.replace("/opt/kvd/bin/python", sys.executable)
        text = text.replace("0.0.0.0:", f"kvd{self._number}:")
        text = re.sub(r"\bkvd([123]):(23\d\d)", rf"{HOST}:\1\2", text)
        text = re.sub(r"/(?:etc|var/lib|var/log)/kvd", rf"{self.directory}\g<0>", text)
        return super().remap_ports(text.replace("10.10.0.1", HOST))

    def install(self, certificates):
        """Do what the Debian package and the guide's ``install`` commands do."""
        for name in ("etc/kvd", "var/lib/kvd", "var/log/kvd"):
            (self.directory / name).mkdir(parents=True)
        (self.directory / "etc/kvd/certificates").symlink_to(certificates)
        text = (ROOT / f"conf/machines-tls/kvd{self._number}.yml").read_text()
        text += "enable-v2: false\naudit-log: /var/log/kvd/audit.log\n"
        text += f"backup-url: file://{self.directory.parent}/archive\n"
        (self.directory / "etc/kvd/kvd.yml").write_text(self.remap_ports(text))
        unit = (ROOT / "deploy/kvd-backup.service").read_text()
        (backup,) = re.findall("ExecStart=/opt/kvd/bin/(.*)", unit)
        functions = _FUNCTIONS.replace("BACKUP", backup)
        self.type([Line(f"unset ETCDCTL_ENDPOINTS; here=$PWD; {functions}")])
        (self.directory / "kvd.yml").symlink_to("etc/kvd/kvd.yml")

    def kill(self):
        """Also kill a member that twistd has detached from the shell."""
        with suppress(FileNotFoundError, ProcessLookupError):
            os.kill(int((self.directory / "twistd.pid").read_text()), signal.SIGKILL)
        super().kill()


@pytest.fixture
def installed(tmp_path):
    """Three hosts on which kvd has not run yet."""
    with ExitStack() as stack:
        hosts = []
        for number in (1, 2, 3):
            ports = hosts[0].ports if hosts else None
            hosts.append(LoopbackHost(tmp_path / f"host{number}", number, ports))
            stack.callback(hosts[-1].kill)
        guide = "docs/operations/installation.rst"
        hosts[0].do(named_block(guide, "create-certificates"))
        for host in hosts:
            host.install(hosts[0].directory / "certificates")
            host.do(named_block(RUNBOOK, "locate"))
        hosts[0].do(named_block(RUNBOOK, "client"))
        yield hosts


@pytest.fixture
def hosts(installed):
    """Three hosts with a running cluster."""
    run_on(installed, "systemctl start --no-block kvd", "systemctl start kvd")
    return installed


def test_disaster_recovery_guide_works_with_v3_auth_enabled_and_the_v2_api_disabled(
    hosts,
):
    follow_runbook(*hosts, has_archive=True)


def test_restore_guide_works_under_twistd(installed):
    one = installed[0]
    run_on(installed, "twistd kvd --config kvd.yml")
    wait_until_healthy(one)
    run_on([one], "kvctl put color blue > /dev/null", "kvctl backup save a > /dev/null")
    one.type([Line("kvctl put color red", "OK\n")])

    for host in installed:
        follow_restore(host, "stop", "move-aside", setup="twistd")
    restore_from(one, "a", setup="twistd")
    rebuild(*installed, has_archive=True, setup="twistd")

    get = "KVCTL_ENDPOINTS=https://kvd3:2379 kvctl get color --print-value-only"
    one.type([Line(get, "blue\n")])


def run_on(hosts, *commands):
    for command in commands:
        for host in hosts:
            host.type([Line(command)])


def put_on(host, name, key):
    """Write a key through one member, and add its revision to the file ``tokens``."""
    put = f"KVCTL_ENDPOINTS=https://{name}:2379 kvctl -o json put {key} x"
    host.type([Line(f"{put} | grep -oP 'revision\":\"?\\K\\d+' >> tokens")])


def go_back(operator, restored, survivor):
    """Start the hosts in ``restored``, by name, on old disks beside the survivor."""
    hosts, name = [*restored.values()], min(restored)
    start = "systemctl start --no-block kvd", "systemctl start kvd"
    # Without that file, the copy passes for the original, as a disk snapshot does.
    snapshot = 'cp -a "$data" night; rm night/member/born'
    run_on(hosts, "systemctl stop kvd", snapshot, *start)
    for key in ("/day/1", "/day/2", "/day/3"):
        put_on(operator, "kvd1", key)
    run_on([survivor], "systemctl restart kvd", "systemctl stop kvd")
    run_on(hosts, "systemctl stop kvd", 'rm -r "$data"; mv night "$data"', *start)
    put_on(operator, name, "/restored/1")
    run_on([survivor], start[0])
    run_on(hosts, "until grep -q 'history differs' log; do sleep 0.1; done")
    put_on(operator, name, "/restored/2")


@pytest.mark.exhaustive
@pytest.mark.parametrize("kept", ["the side that went back", "the other side"])
def test_either_side_of_a_cluster_that_went_back_can_be_kept(hosts, kept):
    one, two, three = hosts
    if kept == "the other side":  # The runbook calls the chosen host kvd1.
        go_back(one, {"kvd2": two, "kvd3": three}, one)
        sides, keys = "kvd2 and kvd3 differs from that of kvd1", "/day/1 /day/2 /day/3"
    else:
        go_back(one, {"kvd1": one, "kvd2": two}, three)
        sides, keys = (
            "kvd1 and kvd2 differs from that of kvd3",
            "/restored/1 /restored/2",
        )
    one.type([Line(f"kvctl check | grep -c 'history of {sides}'", "1\n")])
    for host in hosts:
        follow_restore(host, "stop", "move-aside")
    one.follow(steps("docs/operations/disk-snapshots.rst"))
    follow_restore(one, "restore", "start")
    rebuild(*hosts, has_archive=True)
    one.type([Line("highest=$(sort -n tokens | tail -n 1)")])
    put_on(one, "kvd3", "/after")
    watch = "kvctl watch /after --rev $((highest + 1)) 2>&1"
    one.type(
        [
            Line("kvctl get / --prefix --keys-only | xargs", f"/after {keys}\n"),
            Line("(( $(tail -n 1 tokens) > highest )) && echo higher", "higher\n"),
            Line(f"{watch} | grep -c 'was compacted'", "1\n"),
        ]
    )
