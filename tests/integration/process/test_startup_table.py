"""Starts a real member for each row of the tables in ``docs/design/startup.rst``."""

import os
import re
import shutil
import sys
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from urllib.parse import quote

import pytest

from kvd.base.disk import RealDisk
from kvd.raft.codec import encode_config_change
from kvd.raft.dispatch import TERM_FIRST_MAX
from kvd.raft.messages import (
    ConfigChange,
    ConfigChangeKind,
    Configuration,
    Entry,
    EntryKind,
    SnapshotMeta,
)
from kvd.replica.apply.request import (
    NO_REQUEST,
    EntryRequest,
    add_request_id_to_change,
    encode_request,
)
from kvd.replica.storage.data_dir import DataDir, Identity, StorageSettings
from kvd.replica.storage.directory_identity import DirectoryIdentity
from kvd.replica.storage.records import (
    RaftStateRecord,
    SnapshotReference,
)
from kvd.replica.storage.recovery import recover
from kvd.replica.storage.wal import Wal
from kvd.store.membership.codec import (
    encode_feature_level_request,
    encode_publish_request,
)
from kvd.store.membership.directory_ids import InitialMembers
from kvd.store.membership.feature_level import NEWEST
from kvd.store.state_machine import run_to_completion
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
from tests.support.servers import (
    Implementation,
    Server,
    call_v3,
    cluster,
    kill_all,
    start_all,
)

PAGE = (ROOT / "docs/design/startup.rst").read_text()
ROWS = [
    (finding.replace("``", ""), outcome, re.findall("``(.*?)``", message))
    for finding, outcome, message in re.findall(r"\* - (.*)\n +- (.*)\n +- (.*)", PAGE)
    if outcome != "Outcome"
]
SETUPS = {}
ONLY_MEMBER = (*KVD, "--only-member")
RUN_KVD = "from kvd.cli.command import main; main()"
RUN_EMBEDDED = """
import sys
from twisted.internet import reactor
from twisted.logger import globalLogBeginner, textFileLogObserver
from kvd.api import Config, Embedded, KvdService

globalLogBeginner.beginLoggingTo(
    [textFileLogObserver(sys.stderr)], redirectStandardIO=False
)
config, process = Config(data_dir="data"), Embedded(on_exit=sys.exit)
KvdService(reactor=reactor, config=config, process=process).startService()
reactor.run()
"""


class ScriptedServer(Server):
    """A member that a Python script runs, for cases that no option can produce."""

    script = RUN_KVD

    def _command(self, file):
        return [sys.executable, "-c", self.script, "--config-file", str(file)]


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

    def run_both(self):
        """Start a cluster of both members, and leave only the peer running."""
        self.list_peer()
        start_all(self.both)
        self.member.kill()

    def start_peer_alone(self, implementation=Implementation.KVD):
        self.peer.implementation = implementation
        listed = self.peer.options["initial-cluster"]
        self.peer.options["initial-cluster"] = listed.split(",")[1]
        start_all([self.peer])

    def use_script(self, script):
        self.member = ScriptedServer(
            Implementation.KVD, self.member.location, self.options
        )
        self.member.script = script
        self.stack.callback(self.member.kill)

    @contextmanager
    def data_dir(self):
        settings = StorageSettings(data_dir=str(self.data))
        data = DataDir(RealDisk(), settings)
        try:
            yield data, settings
        finally:
            data.release_locks()

    @contextmanager
    def storage(self):
        """Open the stopped member's WAL and snapshots."""
        with self.data_dir() as (data, settings):
            result = run_to_completion(recover(RealDisk(), data, settings, os.urandom))
            with closing(result.wal):
                yield result

    def commit(self, kind, make_entries):
        """Append committed entries, whose data is derived from the member's ID."""
        with self.storage() as storage:
            state = storage.wal.state
            entries = tuple(
                Entry(index, state.last_term, kind, data)
                for index, data in enumerate(
                    make_entries(storage.recovered.identity.member_id),
                    state.last_index + 1,
                )
            )
            hard_state = state.hard_state._replace(commit=entries[-1].index)
            storage.wal.save(RaftStateRecord(hard_state, entries, None))

    def write_junk_snapshot(self, index):
        with self.storage() as storage:
            identity = storage.recovered.identity
            voters = Configuration(frozenset({identity.member_id}))
            meta = SnapshotMeta(index, 1, voters)
            draft = storage.snapshots.start_snapshot_file(meta, identity, own=True)
            draft.append(b"junk")
            draft.finish()
            storage.snapshots.rename_to_final_name(draft)

    def interrupt_first_start(self, initial_members):
        """Leave what a first start writes before it has any Raft entry."""
        identity = Identity(member_id=1, cluster_id=2)
        with self.data_dir() as (data, settings):
            data.open()
            listed = InitialMembers(initial_members)
            data.write_directory_identity(DirectoryIdentity(3, listed))
            wal = Wal(RealDisk(), data.wal_dir, identity, settings, os.urandom)
            wal.create_first_segment()
            wal.close()
            data.write_identity(identity)

    def use_discovery(self):
        """Let the peer be the discovery service, without any token."""
        self.start_peer_alone()
        del self.options["initial-cluster"]
        self.options["discovery"] = f"{self.peer.url}/v2/keys/token"

    def join_peer(self):
        self.list_peer()
        self.options["initial-cluster-state"] = "existing"


def row(finding):
    """Register a way to produce a row's finding. A row may have several."""

    def register(setup):
        SETUPS.setdefault(finding, []).append(setup)
        return setup

    return register


@row("A misspelled option that would protect it")
def misspelled_protection(site):
    site.options["root-passwords-file"] = "password"


@row("A list of allowed names that has only commas")
def empty_list_of_names(site):
    site.options["client-cert-allowed-cn"] = ","


@row("Options that check certificates, on a port without TLS")
def certificates_without_tls(site):
    site.options["client-transport-security"] = {"trusted-ca-file": "ca.pem"}


@row("Data in a directory that the options hide")
def hidden_data(site):
    del site.options["data-dir"]
    site.run_once(Implementation.ETCD)


@row("An empty directory, and options with which it cannot bootstrap or join")
def unlisted_name(site):
    site.options["name"] = "stranger"


@row("Older data under a mount point whose disk is missing")
def older_data_under_mount_point(site):
    site.run_once()
    unmounted(site)


@row("Files on which etcd has run")
def used_by_etcd(site):
    site.restore(ETCDCTL)
    site.run_once(Implementation.ETCD)


@row("A restore by etcd's tools, without its WAL")
def etcd_restore_without_wal(site):
    site.restore(ETCDCTL)
    site.wal.rename(site.other)


@row("A restore by etcd's tools that is incomplete")
def truncated_etcd_restore(site):
    site.restore(ETCDCTL)
    os.truncate(site.data / "member/snap/db", 100)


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


@row("A file that it cannot read or write")
def unreadable_identity(site):
    (site.data / "member/identity").mkdir(parents=True)


@row("A file in a newer format")
def newer_identity(site):
    site.run_once()
    (site.data / "member/identity").write_text("kvd 99\n")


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


@row("An unknown file among the WAL's")
def unknown_file(site):
    site.run_once()
    (site.wal / "notes").touch()


@row("An identity file without a WAL")
def no_wal(site):
    site.run_once()
    shutil.rmtree(site.wal)


@row("The WAL of another member")
def foreign_wal(site):
    site.interrupt_first_start({})
    site.wal.rename(site.other)
    shutil.rmtree(site.data)
    site.run_once()
    shutil.rmtree(site.wal)
    site.other.rename(site.wal)


@row("A gap between the newest intact snapshot and the WAL")
def no_snapshot(site):
    site.restore(KVD)
    shutil.rmtree(site.data / "member/snap")


@row("A WAL with a corrupt record or a missing segment")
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


@row("A WAL without the leader's snapshot that replaced its entries")
def no_snapshot_from_leader(site):
    site.run_once()
    with site.storage() as storage:
        reference = SnapshotReference(1000, storage.wal.state.last_term, resets=True)
        storage.wal.save(RaftStateRecord(None, (), reference))


@row("A snapshot that contradicts the WAL")
def snapshot_beyond_wal(site):
    site.run_once()
    site.write_junk_snapshot(index=1000)


@row("A full disk")
def full_disk(site):
    no_free_blocks = "os.statvfs_result((4096, 4096, 1 << 20, 0, 0, 9, 9, 9, 0, 255))"
    site.use_script(f"import os; os.statvfs = lambda _: {no_free_blocks}; {RUN_KVD}")


@row("A corrupt directory ID")
def corrupt_directory_id(site):
    site.run_once()
    (site.data / "member/folder").write_text("junk")


@row("A backup, without force-new-cluster")
def backup(site):
    site.run_once()
    kvd = str(Path(sys.executable).with_name("kvd"))
    run(kvd, "backup", f"--data-dir={site.data}", f"--backup-dir={site.other}")
    site.options["data-dir"] = str(site.other)


@row("A restore without flags, and configured peers")
def restored_without_flags(site):
    site.list_peer()
    site.restore(KVD, omit=MEMBER_OPTIONS)


@row("A restore for one member, and a configured peer with another cluster")
def both_restored_alone(site):
    restored_alone(site)
    restore(ONLY_MEMBER, site.snapshot, site.peer, omit=MEMBER_OPTIONS)
    start_all([site.peer])


@row("A restore for one member, and a configured peer with another cluster")
def restored_alone_beside_etcd(site):
    restored_alone(site)
    site.start_peer_alone(Implementation.ETCD)


@row("A snapshot without a member list")
def junk_snapshot(site):
    forced(site)
    site.write_junk_snapshot(index=1)


@row("A feature level that it does not support")
def newer_feature_level(site):
    def raise_level(member_id):
        for body in (
            encode_publish_request(member_id, "m1", (), feature_level=NEWEST + 1),
            encode_feature_level_request(NEWEST + 1),
        ):
            yield encode_request(EntryRequest("cluster", NO_REQUEST, 0, body))

    site.run_once()
    site.commit(EntryKind.NORMAL, raise_level)


@row("Peers in its cluster, and no listen-peer-urls")
def embedded_without_peer_port(site):
    site.run_both()
    site.use_script(RUN_EMBEDDED)


@row("Peers in its cluster, and no listen-peer-urls")
def restored_without_peer_port(site):
    restored_before_peer(site)
    site.use_script(RUN_EMBEDDED)


@row("A member's data, and force-new-cluster as at its last start")
def forced_again(site):
    forced(site)
    site.run_once()


@row("An implausibly high term, and force-new-cluster")
def forced_with_high_term(site):
    forced(site)
    with site.storage() as storage:
        hard_state = storage.recovered.hard_state._replace(term=TERM_FIRST_MAX + 1)
        storage.wal.save(RaftStateRecord(hard_state, (), None))


@row("A removed member's data, and force-new-cluster")
def forced_after_removal(site):
    def remove(member_id):
        change = ConfigChange(ConfigChangeKind.REMOVE, member_id)
        yield encode_config_change(add_request_id_to_change(change, NO_REQUEST))

    forced_survivor(site)
    site.commit(EntryKind.CHANGE, remove)


@row("A restore for several members, whose cluster has started without it")
def restored_twice(site):
    restored_with_peer(site)
    site.run_once()
    shutil.rmtree(site.data)
    site.restore(KVD)


@row("A restore for several members, of which one is missing")
def restored_before_peer(site):
    site.list_peer()
    site.restore(KVD)


@row("A restore, a copy or force-new-cluster, and an implausible clock")
def restored_in_1970(site):
    site.restore(KVD)
    site.use_script(f"import time; time.time_ns = lambda: 0; {RUN_KVD}")


@row("Any data, and force-new-cluster")
def forced_survivor(site):
    site.run_both()
    site.peer.kill()
    site.options["force-new-cluster"] = True


@row("Any data, and force-new-cluster")
def forced_backup(site):
    backup(site)
    site.options["force-new-cluster"] = True


@row("A restore for several members")
def restored_with_peer(site):
    restored_before_peer(site)
    restore(KVD, site.snapshot, site.peer)
    site.peer.start()


@row("A restore for one member")
def restored_alone(site):
    site.list_peer()
    site.restore(ONLY_MEMBER, omit=MEMBER_OPTIONS)


@row("A copy of a member's data")
def copied(site):
    site.run_once()
    site.options["data-dir"] = str(shutil.copytree(site.data, site.other))


@row("A member's data")
def existing(site):
    site.run_once()


@row("No data, and force-new-cluster")
def forced_without_data(site):
    site.options["force-new-cluster"] = True


@row("No cluster to join, and a mount point whose disk is missing")
def unmounted(site):
    notes = site.member.location.directory / "kvd/mounts"
    notes.mkdir(parents=True)
    (notes / quote(str(site.data.resolve()), safe="")).touch()


@row("Discovery, and a cluster that is full")
def discovery_of_full_cluster(site):
    site.use_discovery()
    registration = f"value=m2%3D{site.peer.options['listen-peer-urls']}"
    site.peer.fetch("/v2/keys/token/_config/size", "PUT", "value=1")
    site.peer.fetch("/v2/keys/token/1234", "PUT", registration)


@row("Any other failure of discovery")
def discovery_without_token(site):
    site.use_discovery()


@row("A cluster to join, but no other member in initial-cluster")
def joining_nobody(site):
    site.options["initial-cluster-state"] = "existing"


@row("A cluster to join that does not respond")
def joining_stopped_peer(site):
    site.join_peer()


@row("A cluster to join that has a newer version or feature level")
def joining_newer_cluster(site):
    joining(site)
    downgrade = "from kvd.bootstrap import join; join.CLUSTER_VERSION = '3.0.0'"
    site.use_script(f"{downgrade}; {RUN_KVD}")


@row("An interrupted join of another cluster")
def joining_another_cluster(site):
    joining_unannounced(site)
    site.interrupt_first_start({})


@row("A cluster to join whose members differ from initial-cluster")
def joining_unannounced(site):
    site.join_peer()
    site.start_peer_alone()


@row("A cluster to join in which it has run before")
def joining_after_data_loss(site):
    lost_data(site)
    site.join_peer()


@row("A cluster to join that would give this read replica a vote")
def read_replica_added_as_voter(site):
    site.peer.options["join-as-voter"] = True
    joining(site)
    site.options["read-replica"] = True


@row("Any other cluster to join")
def joining(site):
    joining_unannounced(site)
    call_v3(
        site.peer, "cluster/member/add", peerURLs=[site.options["listen-peer-urls"]]
    )


@row("The file member/dialed-by-etcd")
def after_etcd(site):
    beside_etcd(site)
    start_expecting_exit(site.member)
    site.peer.kill()


@row(
    "Advertised peer URLs that resolve to other addresses than its initial-cluster "
    "entry"
)
def differing_peer_urls(site):
    # Only the resolver reads this host as an address, so loading the options passes.
    site.options["initial-advertise-peer-urls"] = "http://127.1:1"


@row("An interrupted bootstrap with another initial-cluster")
def changed_initial_cluster(site):
    site.interrupt_first_start({1: 3})


@row("No other initial member, and a kvd member that dials it")
def alone_beside_former_peer(site):
    lost_data(site)
    # Nothing dials this address. It only keeps the member from skipping its wait.
    site.options["initial-advertise-peer-urls"] = "http://192.0.2.1:2380"
    site.options["initial-cluster"] = "m1=http://192.0.2.1:2380"


@row("An etcd member that dials it")
def beside_etcd(site):
    site.list_peer()
    site.peer.implementation = Implementation.ETCD
    site.peer.start()


@row("Initial members that know that it has run")
def lost_data(site):
    site.run_both()
    shutil.rmtree(site.data)


@row("Other initial members, of which one is missing")
def new_with_peers(site):
    site.list_peer()


@row("Nothing of the above")
def new_alone(site):
    """Leave the directory empty."""


def forced(site):
    site.run_once()
    site.options["force-new-cluster"] = True


def rows_in(log):
    """
    Return the findings of the rows whose messages are in a log, in table order.

    A member that serves may have waited for a slow peer first, which does not count.
    """
    has_served = "ready to serve" in log
    return [
        finding
        for finding, outcome, texts in ROWS
        if all(text in log for text in texts)
        and not (has_served and outcome.startswith("Waits"))
    ]


def test_every_setup_has_its_row_in_the_table():
    assert [finding for finding, _, _ in ROWS] == list(SETUPS)


@pytest.mark.usefixtures("etcdctl_installed")
@pytest.mark.parametrize(
    ("setup", "finding", "outcome", "texts"),
    [
        pytest.param(setup, *cells, id=setup.__name__)
        for cells in ROWS
        for setup in SETUPS.get(cells[0], ())
    ],
)
def test_member_starts_as_the_table_says(tmp_path, setup, finding, outcome, texts):
    with ExitStack() as stack:
        site = Site(tmp_path, stack)
        setup(site)
        member = site.member
        (member.location.directory / "log").unlink(missing_ok=True)
        if outcome.startswith("Exits"):
            before = file_digests(site.data)
            status, log = start_expecting_exit(member)
            assert status != 0
            if "changes nothing" in outcome:
                assert file_digests(site.data) == before
        else:
            member.start()
            for text in texts:
                member.wait_for_log(text)
            if outcome.startswith("Serves"):
                member.wait_ready()
            assert member.stop() == 0
            log = member.log()
            assert ("ready to serve" in log) == outcome.startswith("Serves")
        assert rows_in(log)[:1] == [finding], log
        assert "Traceback" not in log


@pytest.mark.usefixtures("etcdctl_installed")
def test_force_new_cluster_overrides_a_restore_by_etcd_that_omits_the_peers(tmp_path):
    with ExitStack() as stack:
        site = Site(tmp_path, stack)
        etcd_restore_without_peers(site)
        site.options["force-new-cluster"] = True
        site.run_once()
        assert "the only member is now" in site.member.log()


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
