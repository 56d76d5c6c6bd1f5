"""Starts a real member for each row of the table in ``docs/design/startup.rst``."""

import re
import shutil
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from kvd.base.disk import RealDisk
from tests.integration.conftest import run
from tests.support.lost_data import start_expecting_exit
from tests.support.pages import ROOT
from tests.support.restores import (
    ETCDCTL,
    KVD,
    MEMBER_OPTIONS,
    file_digests,
    restore,
    write_snapshot,
)
from tests.support.servers import Implementation, call_v3, cluster, kill_all, start_all

PAGE = (ROOT / "docs/design/startup.rst").read_text()
ROWS = re.findall(r"\* - (.*)\n +- (.*)\n +- (.*)", PAGE)[1:]
SETUPS = {}


class Site:
    """A member that is configured alone, and a peer that a row may add."""

    def __init__(self, directory, stack):
        self.stack = stack
        self.both = cluster(Implementation.KVD, directory, 2)
        stack.callback(kill_all, self.both)
        self.member, self.peer = self.both
        self.options = self.member.options
        self.options["initial-cluster"] = self.options["initial-cluster"].split(",")[0]
        self.data = Path(self.options["data-dir"])
        self.wal = self.data / "member/wal"
        self.other = directory / "other"
        self.snapshot = write_snapshot(directory)

    def list_peer(self):
        self.options["initial-cluster"] = self.peer.options["initial-cluster"]

    def restore(self, tool, omit=()):
        restore(tool, self.snapshot, self.member, omit=omit)

    def run_once(self, implementation=Implementation.KVD):
        self.member.implementation = implementation
        self.member.start()
        self.member.wait_ready()
        self.member.stop()
        self.member.implementation = Implementation.KVD


def row(finding):
    return lambda setup: SETUPS.setdefault(finding, setup)


@row("Data in a directory that the options hide")
def hidden_data(site):
    del site.options["data-dir"]
    site.run_once(Implementation.ETCD)


@row("Files on which etcd has run")
def used_by_etcd(site):
    site.restore(ETCDCTL)
    site.run_once(Implementation.ETCD)


@row("A restore by etcd's tools, without its WAL")
def etcd_restore_without_wal(site):
    site.restore(ETCDCTL)
    site.wal.rename(site.other)


@row("A restore by etcd's tools, and an earlier WAL")
def etcd_restore_with_earlier_wal(site):
    site.options["wal-dir"] = str(site.other)
    site.run_once()
    shutil.rmtree(site.data)
    site.restore(ETCDCTL, omit=["wal-dir"])


@row("A restore by etcd's tools that omits the configured peers")
def etcd_restore_without_peers(site):
    site.list_peer()
    site.restore(ETCDCTL, omit=MEMBER_OPTIONS)


@row("Any other restore by etcd's tools")
def etcd_restore(site):
    site.restore(ETCDCTL, omit=MEMBER_OPTIONS)


@row("Another process's lock")
def locked(site):
    site.data.mkdir(parents=True)
    site.stack.callback(RealDisk().lock(f"{site.data}/lock").release)


@row("A quarantine file")
def quarantined(site):
    site.run_once()
    (site.data / "member/quarantine").write_text("a test")


@row("A corrupt identity file")
def corrupt_identity(site):
    site.run_once()
    (site.data / "member/identity").write_text("kvd 1\n")


@row("Data without an identity file")
def no_identity(site):
    site.run_once()
    (site.data / "member/identity").unlink()


@row("Two WALs")
def two_wals(site):
    site.run_once()
    site.options["wal-dir"] = str(shutil.copytree(site.wal, site.other))


@row("An identity file without a WAL")
def no_wal(site):
    site.run_once()
    shutil.rmtree(site.wal)


@row("A corrupt WAL")
def corrupt_wal(site):
    site.run_once()
    (segment,) = site.wal.glob("*.wal")
    segment.write_bytes(segment.read_bytes().replace(b"http", b"junk"))


@row("A stale copy of the WAL")
def stale_wal(site):
    site.run_once()
    shutil.copytree(site.wal, site.other)
    site.run_once()
    shutil.rmtree(site.wal)
    site.other.rename(site.wal)


@row("A WAL without the snapshot that it needs")
def no_snapshot(site):
    site.restore(KVD)
    shutil.rmtree(site.data / "member/snap")


@row("Data, with force-new-cluster")
def forced(site):
    etcd_restore_without_peers(site)
    site.options["force-new-cluster"] = True


@row("A restore for several members")
def restored_with_peers(site):
    site.list_peer()
    site.restore(KVD)


@row("A restore for one member, and a peer with another")
def both_restored_alone(site):
    restored_alone(site)
    restore(KVD, site.snapshot, site.peer, omit=MEMBER_OPTIONS)
    start_all([site.peer])


@row("A restore for one member, and a peer of the old cluster")
def restored_alone_beside_etcd(site):
    restored_alone(site)
    site.peer.implementation = Implementation.ETCD
    site.peer.options["initial-cluster"] = site.options["initial-cluster"].split(",")[1]
    start_all([site.peer])


@row("A restore for one member")
def restored_alone(site):
    site.list_peer()
    site.restore(KVD, omit=MEMBER_OPTIONS)


@row("A backup")
def backup(site):
    site.run_once()
    kvd = str(Path(sys.executable).with_name("kvd"))
    run(kvd, "backup", f"--data-dir={site.data}", f"--backup-dir={site.other}")
    site.options["data-dir"] = str(site.other)


@row("A member's data")
def existing(site):
    site.run_once()


@row("No data, with force-new-cluster")
def forced_without_data(site):
    site.options["force-new-cluster"] = True


@row("No data, and a cluster to join")
def joining(site):
    site.list_peer()
    site.options["initial-cluster-state"] = "existing"
    site.peer.options["initial-cluster"] = site.options["initial-cluster"].split(",")[1]
    start_all([site.peer])
    call_v3(
        site.peer, "cluster/member/add", peerURLs=[site.options["listen-peer-urls"]]
    )


@row("No data, and etcd has dialed an earlier start")
def after_etcd(site):
    beside_etcd(site)
    start_expecting_exit(site.member)
    site.peer.kill()


@row("No data, and etcd dials it")
def beside_etcd(site):
    site.list_peer()
    site.peer.implementation = Implementation.ETCD
    site.peer.start()


@row("No data, and peers that know it has run")
def lost_data(site):
    site.list_peer()
    start_all(site.both)
    site.member.kill()
    shutil.rmtree(site.data)


@row("No data, and other initial members")
def new_with_peers(site):
    site.list_peer()


@row("No data, and no other initial member")
def new_alone(site):
    """Leave the directory empty."""


def test_every_setup_has_its_row_in_the_table():
    assert [finding for finding, _, _ in ROWS] == list(SETUPS)


@pytest.mark.usefixtures("etcdctl_installed")
@pytest.mark.parametrize(
    ("finding", "outcome", "message"), ROWS, ids=[finding for finding, _, _ in ROWS]
)
def test_member_starts_as_the_table_says(tmp_path, finding, outcome, message):
    message = message.strip("`")
    with ExitStack() as stack:
        site = Site(tmp_path, stack)
        SETUPS[finding](site)
        member = site.member
        (member.location.directory / "log").unlink(missing_ok=True)
        if outcome.startswith("Exits"):
            before = file_digests(site.data)
            status, log = start_expecting_exit(member)
            assert status != 0
            assert message in log
            assert "Traceback" not in log
            if "changes nothing" in outcome:
                assert file_digests(site.data) == before
            return
        member.start()
        member.wait_for_log(message)
        if outcome.startswith("Serves"):
            member.wait_ready()
        else:
            assert member.stop() == 0
            assert "ready to serve" not in member.log()


@pytest.mark.usefixtures("etcdctl_installed")
def test_restore_without_flags_is_hidden_data_for_a_named_member(tmp_path):
    with ExitStack() as stack:
        site = Site(tmp_path, stack)
        del site.options["data-dir"]
        site.restore(ETCDCTL, omit=MEMBER_OPTIONS)
        _, log = start_expecting_exit(site.member)
        assert "set data-dir to default.etcd" in log
        site.options["data-dir"] = "default.etcd"
        site.run_once()
        assert "converted the restored etcd snapshot" in site.member.log()
