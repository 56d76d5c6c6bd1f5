"""``force-new-cluster`` on a member's data and on a backup, and when it must fail."""

import os
import re
from random import Random
from types import SimpleNamespace

import attrs
import pytest
from twisted.internet.defer import succeed

from kvd.bootstrap.disaster_recovery.force import replace_default_peer_url
from kvd.bootstrap.disaster_recovery.forced_log import replay_membership
from kvd.bootstrap.identity import bootstrap_log
from kvd.config import Config
from kvd.errors import ConfigError, RejectionCode, StorageError, UpgradeRequired
from kvd.features.backup.directory.data_dir_copy import back_up
from kvd.raft.codec import encode_config_change
from kvd.raft.messages import (
    AppendEntries,
    ConfigChange,
    ConfigChangeKind,
    Configuration,
    Entry,
    EntryKind,
    HardState,
    SnapshotMeta,
)
from kvd.replica.apply.request import (
    NO_REQUEST,
    EntryRequest,
    RequestId,
    add_request_id_to_change,
    encode_request,
)
from kvd.replica.storage.data_dir import StorageSettings
from kvd.replica.transport.commands import ConnectionPurpose
from kvd.replica.transport.inbound_connection import HelloFields
from kvd.store.membership.cluster_info import decode_cluster_info
from kvd.store.membership.codec import (
    encode_feature_level_request,
    encode_publish_request,
    encode_record,
)
from kvd.store.membership.feature_level import NEWEST, REVISION_BUMP
from kvd.store.membership.machine import ClusterMachine
from kvd.store.membership.members import MemberRecord, derive_member_id
from tests.support.raft_log import entries_of
from tests.unit.bootstrap.disaster_recovery.force_helpers import (
    BACKUP,
    ME,
    RESTORED,
    back_up_member,
    bootstrapped_storage,
    forced,
    three_member_records,
)
from tests.unit.replica.apply.conftest import NOW, Machines
from tests.unit.replica.storage.fakes import (
    IDENTITY,
    PowerCut,
    StorageFixture,
    entry,
    seeded,
)
from tests.unit.server.harness import (
    CONFIG,
    GET,
    PUT,
    THREE,
    MemberHarness,
    Transport,
    recording_log,
    skip_bootstrap_agreement,
)

NEWER = NEWEST + 1  # the feature level of a future release
TERM = NOW // 10**9 + 1
BUMP_ENTRIES = 4  # the mark, two that raise the feature level, and the revision bump


@pytest.fixture
def harness():
    yield from recording_log(MemberHarness(), "kvd.")


def members(harness):
    return harness.fetch(b"GET /v2/members HTTP/1.1\r\nHost: x\r\n\r\n").split(
        b"\r\n\r\n"
    )[1]


# -- tests with a complete member service ----------------------------------------------


def test_force_new_cluster_turns_a_lone_survivor_into_a_single_member_cluster(
    harness, monkeypatch
):
    skip_bootstrap_agreement(monkeypatch)
    harness.start(THREE)
    harness.run(15.0)  # the peers are down, so there is no leader
    assert harness.fetch(GET) == b""
    harness.stop()
    # The initial-* options are ignored, except to replace the default peer URL.
    forced = attrs.evolve(
        CONFIG,
        force_new_cluster=True,
        initial_advertise_peer_urls=("http://10.9.9.9:2380",),
    )
    service = harness.start(forced)
    harness.run()
    for _, urls in THREE.initial_cluster[1:]:  # they never published their names
        gone = derive_member_id(urls, THREE.initial_cluster_token)
        harness.line(level="warn", text=f"force-new-cluster: removed member {gone:x};")
    harness.line(level="warn", text="the only member is now default (ID ")
    harness.line(level="warn", text="omit force-new-cluster from future starts")
    assert b"201 Created" in harness.fetch(PUT)
    assert members(harness).count(b'"id"') == 1
    assert b'"peerURLs":["http://10.9.9.9:2380"]' in members(harness)
    harness.stop()
    entries = entries_of(service._components.raft.log)
    # Restarting with or without the flag changes the membership no further.
    for config in (forced, CONFIG):
        harness.lines.clear()
        service = harness.start(config)
        harness.run()
        assert not any("removed member" in text for _, text in harness.lines)
        assert b'"value":"1"' in harness.fetch(GET)
        assert members(harness).count(b'"id"') == 1
        harness.stop()
        read = entries_of(service._components.raft.log)
        assert read[: len(entries)] == entries
        assert [e.kind for e in read].count(EntryKind.CHANGE) == 6


def test_restart_with_force_new_cluster_still_set_keeps_newly_added_members(harness):
    forced = attrs.evolve(CONFIG, force_new_cluster=True)
    harness.start()
    harness.run()
    harness.stop()
    harness.start(forced)
    harness.run()
    body = b'{"peerURLs":["http://10.0.0.2:2380"]}'
    head = b"POST /v2/members HTTP/1.1\r\nHost: x\r\nContent-Type: application/json\r\n"
    added = harness.fetch(head + b"Content-Length: %d\r\n\r\n" % len(body) + body)
    assert b"201 Created" in added
    harness.stop()
    for config, is_ignored, is_removed in (
        (forced, True, False),
        (forced, True, False),
        (CONFIG, False, False),
        (forced, False, True),
    ):
        harness.lines.clear()
        harness.start(config)
        harness.run()
        output = " ".join(text for _, text in harness.lines)
        assert ("force-new-cluster is ignored" in output) == is_ignored
        assert ("removed member" in output) == is_removed
        harness.stop()
    harness.disk.remove("/data/member/discovery")  # as the warning suggests
    harness.lines.clear()
    harness.start(forced)
    harness.run()
    assert not any("is ignored" in text for _, text in harness.lines)
    harness.stop()


def test_members_removed_by_force_new_cluster_are_never_dialed_during_log_replay(
    harness,
):
    machine = bootstrapped_storage(snapshot=True)  # the snapshot lists three members
    machine.close()
    harness.disk = machine.disk
    for config in (attrs.evolve(CONFIG, force_new_cluster=True), CONFIG):
        service = harness.start(config)
        applied = 0
        while applied < 9:
            harness.run_next_call()
            if service._components is not None:
                assert service._components.transport._peers == {}
                applied = service._components.node.applied_index
        harness.run()
        assert harness.reactor.tcpClients == []
        harness.stop()


def test_force_new_cluster_works_if_the_log_has_uncommitted_member_removals(harness):
    machine = with_pending_removals(bootstrapped_storage())
    machine.close()
    harness.disk = machine.disk
    harness.start(attrs.evolve(CONFIG, force_new_cluster=True))
    harness.run()
    assert b"201 Created" in harness.fetch(PUT)
    assert members(harness).count(b'"id"') == 1
    harness.stop()


def test_cluster_from_an_older_release_rejects_bootstrap_queries_from_peers(
    harness,
):
    # The cluster was bootstrapped by an older release, which stored no directory IDs.
    machine = bootstrapped_storage()
    machine.close()
    harness.disk = machine.disk
    service = harness.start(CONFIG)
    harness.run()
    check_hello = service._components.transport._listener.check_hello
    hello = HelloFields(IDENTITY.cluster_id, 2, ME, ConnectionPurpose.BOOTSTRAP, 0xF2)
    assert check_hello(hello).rejection_code is RejectionCode.BOOTSTRAPPED
    assert check_hello(attrs.evolve(hello, purpose=ConnectionPurpose.MESSAGES)) is None
    harness.stop()


def test_peers_get_an_empty_member_list_until_committed_entries_are_applied(harness):
    # An outdated list could readmit a member that has lost its data.
    machine = bootstrapped_storage(snapshot=True)
    machine.close()
    harness.disk = machine.disk
    service = harness.start(CONFIG)
    seen = set()
    while 5 not in seen:
        harness.run_next_call()
        if service._components is not None:
            applied = service._components.node.applied_index
            reported = decode_cluster_info(
                service._components.transport._listener.encoded_member_list()
            ).members
            assert len(reported) == (3 if applied == 5 else 0)
            seen.add(applied)
    assert seen == {3, 5}
    harness.stop()


def test_raft_messages_are_dropped_until_the_snapshot_is_restored(harness):
    # The leader may connect before the snapshot is loaded, while no members are known.
    machine = storage_with_committed_snapshot()
    machine.close()
    harness.disk = machine.disk
    service = harness.start(CONFIG)
    while service._components is None:
        harness.run_next_call()
    node = service._components.node
    hello = HelloFields(IDENTITY.cluster_id, 2, ME, ConnectionPurpose.MESSAGES)
    assert service._components.transport._listener.check_hello(hello) is None
    news = AppendEntries(ME, 2, 3, 7, 2, (entry(8, 3),), 8)
    node.peer_events.message_received(news)
    harness.run(0.5)
    assert harness.process.output == ["prepare"]
    assert (node.applied_index, node.status().leader) == (7, 0)
    node.peer_events.message_received(news)  # the leader retries
    harness.run(0.5)
    assert (node.applied_index, node.status().leader) == (8, 2)
    harness.stop()


def test_member_starts_from_a_backup_only_with_force_new_cluster(harness):
    harness.start()
    harness.run()
    harness.fetch(PUT)
    before = harness.fetch(GET)
    back_up_member(harness)  # while the member is running
    harness.stop()
    harness.start(attrs.evolve(RESTORED, force_new_cluster=False))
    harness.run()
    assert harness.process.output == ["prepare", 1]
    line = harness.line(level="critical", text="cannot start")
    assert (
        "data-dir /backup: this is a backup of member 8e9e05c52164694d of cluster"
        in line
    )
    assert "pass it to kvd restore (docs/operations/restore.rst" in line
    harness.stop()
    for config in (RESTORED, attrs.evolve(RESTORED, force_new_cluster=False)):
        harness.lines.clear()
        harness.start(attrs.evolve(config, name="restored"))
        harness.run()
        harness.line(
            level="info", text="starting member restored (ID 1234) of cluster 5678"
        )
        after = harness.fetch(GET)
        assert after.split(b"\r\n\r\n")[1] == before.split(b"\r\n\r\n")[1]
        assert b'"id":"1234","name":"restored"' in members(harness)
        harness.stop()


@pytest.mark.parametrize("snapshot", [False, True])
def test_restoring_from_a_backup_resets_a_raft_term_that_is_too_high_for_elections(
    harness, snapshot
):
    # A bogus message once stored the maximum term, after which no election is possible.
    machine = bootstrapped_storage(snapshot=snapshot)
    machine.save(HardState(term=(1 << 63) - 1, commit=5), [])
    machine.close()
    harness.disk = machine.disk
    harness.start(attrs.evolve(CONFIG, force_new_cluster=True))
    harness.run()
    line = harness.line(level="critical", text="cannot start: force-new-cluster: ")
    assert "back up its data directory with kvd backup" in line
    harness.stop()
    back_up_member(harness)
    service = harness.start(RESTORED)
    harness.run()
    assert b"201 Created" in harness.fetch(PUT)
    assert service._components.node.status().raft.term < 10
    harness.stop()


def test_backup_restored_without_a_revision_bump_keeps_its_indexes_unchanged(harness):
    config = attrs.evolve(CONFIG, snapshot_count=3, snapshot_catchup_entries=1)
    harness.start(config)
    harness.run()
    for _ in range(8):
        harness.fetch(PUT)
    post = PUT.replace(b"PUT /v2/keys/a", b"POST /v2/keys/queue")
    harness.fetch(post)
    every = GET.replace(b"/a", b"/?recursive=true&sorted=true")
    watch = GET.replace(b"/a", b"/?recursive=true&wait=true&waitIndex=5")
    before = [harness.fetch(item).split(b"\r\n\r\n")[1] for item in (every, watch)]
    back_up_member(harness)
    harness.stop()
    harness.start(attrs.evolve(RESTORED, bump_revision=0))
    harness.run()
    harness.line(level="warn", text="revisions are not raised")
    harness.line(level="info", text="recovered from disk in 0.0 s: snapshot at index")
    after = [harness.fetch(item).split(b"\r\n\r\n")[1] for item in (every, watch)]
    assert after == before
    harness.stop()


def test_force_new_cluster_fails_without_data(harness):
    for state in ("new", "existing"):
        harness.lines.clear()
        harness.start(
            attrs.evolve(CONFIG, force_new_cluster=True, initial_cluster_state=state)
        )
        harness.run()
        assert harness.process.output == ["prepare", 1]
        line = harness.line(level="critical", text="cannot start: force-new-cluster: ")
        assert "contains no member data" in line
        harness.stop()
    assert harness.disk.list("/data/member") == ["snap", "wal"]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(6))
def test_backup_contains_every_write_acknowledged_before_it_started(harness, seed):
    """Backups run at random moments while the member writes and takes snapshots."""
    random = Random(seed)
    config = attrs.evolve(
        CONFIG,
        snapshot_count=random.randint(3, 20),
        snapshot_catchup_entries=0,
        segment_bytes=600,
        max_wals=1,
        max_snapshots=1,
    )
    harness.start(config)
    harness.run()
    started = {}
    acknowledged = number = 0
    response = b""
    transport = None
    while len(started) < 8:
        if transport is None:
            number += 1
            body = b"value=%d" % number
            put = PUT.removesuffix(b"value=1").replace(b": 7", b": %d" % len(body))
            protocol = harness.reactor.ports["127.0.0.1", 2379].factory.buildProtocol(
                None
            )
            transport = Transport(protocol, harness.reactor)
            protocol.makeConnection(transport)
            protocol.dataReceived(put + body)
        for _ in range(random.randint(1, 4)):
            harness.run_next_call()
        response = transport.value()
        if b"\r\n\r\n" in response:
            assert b'"value":"%d"' % number in response
            acknowledged, transport = number, None
        if acknowledged and random.randrange(40) == 0:
            directory = f"/backup{len(started)}"
            back_up_member(harness, directory)
            started[directory] = (acknowledged, number)
    harness.run(0.5)
    harness.stop()
    for directory, (least, most) in started.items():
        harness.start(attrs.evolve(RESTORED, data_dir=directory))
        harness.run()
        value = int(re.search(rb'"value":"(\d+)"', harness.fetch(GET))[1])
        assert least <= value <= most
        harness.stop()


# -- tests on the storage alone --------------------------------------------------------


def storage_with_committed_snapshot():
    """Return the storage of one of three members, with a fully committed snapshot."""
    machine = bootstrapped_storage(snapshot=True)
    machines = Machines()
    for member in three_member_records():
        machines.change(
            ConfigChange(
                ConfigChangeKind.ADD_VOTER, member.member_id, encode_record(member)
            )
        )
    for index in range(4, 8):
        machines.applier.apply(entry(index, 2))
    machine.save(HardState(term=2, vote=2, commit=7))
    meta = SnapshotMeta(7, 2, Configuration(frozenset({ME, 2, 3})))
    machine.write_snapshot(meta, b"".join(machines.applier.snapshot()))
    return machine


def final_member_ids(machine):
    """Return the member IDs after replaying the whole Raft log."""
    cluster = ClusterMachine()
    if machine.recovered.snapshot:
        for member in three_member_records():
            kind, id_ = ConfigChangeKind.ADD_VOTER, member.member_id
            cluster.change(ConfigChange(kind, id_, encode_record(member)))
    replay_membership(cluster, machine.recovered.entries)
    return [record.member_id for record in cluster.members()]


def test_forced_term_exceeds_those_that_the_survivor_has_missed():
    """Clients such as Patroni reject a term below the highest that they have seen."""
    first = forced(bootstrapped_storage().reopen()).hard_state.term
    assert first > 1_000_000
    # The first forced member is lost after 50 elections, and another one is forced.
    second = forced(bootstrapped_storage().reopen(), NOW + 60 * 10**9).hard_state.term
    assert second > first + 50


def test_force_new_cluster_keeps_uncommitted_entries():
    # The commit index on disk lags by one write, so entries 6 and 7 may have been
    # acknowledged.
    machine = bootstrapped_storage().reopen()
    assert machine.recovered.hard_state.commit == 5
    log = forced(machine, bump_revision=0)
    assert log.hard_state == HardState(TERM, vote=ME, commit=9 + BUMP_ENTRIES)
    assert [item.index for item in log.entries] == list(range(1, 10 + BUMP_ENTRIES))
    assert log.entries[5:7] == (entry(6, 2), entry(7, 2))
    machine.reopen()
    assert machine.recovered.entries == log.entries
    assert machine.recovered.hard_state == log.hard_state
    assert final_member_ids(machine) == [ME]


def with_pending_removals(machine):
    """Append removals of the other members to this member's Raft log only."""
    for index, member_id in enumerate((2, 3), 8):
        change = add_request_id_to_change(
            ConfigChange(ConfigChangeKind.REMOVE, member_id), NO_REQUEST
        )
        entry_ = Entry(index, 2, EntryKind.CHANGE, encode_config_change(change))
        machine.save(HardState(term=2, vote=2, commit=index - 1), [entry_])
    return machine


def test_force_new_cluster_commits_a_removal_that_lacked_a_quorum():
    # One of two members is lost. Its removal cannot commit without its vote, so the
    # operator uses force-new-cluster.
    machine = with_pending_removals(bootstrapped_storage()).reopen()
    assert machine.recovered.hard_state.commit == 8
    assert final_member_ids(machine) == [ME]
    log = forced(machine, bump_revision=0)
    assert log.hard_state == HardState(TERM, vote=ME, commit=9 + BUMP_ENTRIES)
    assert log.entries[:-BUMP_ENTRIES] == machine.recovered.entries
    machine.reopen()
    assert machine.recovered.hard_state == log.hard_state
    *earlier, _mark, _bump = forced(machine, bump_revision=0).entries
    assert tuple(earlier) == log.entries


def test_force_new_cluster_commits_the_log_even_if_it_appends_nothing():
    machine = with_pending_removals(bootstrapped_storage()).reopen()
    forced(machine, feature_level_max=REVISION_BUMP - 1)
    recovered = machine.reopen().recovered
    assert recovered.hard_state.commit == recovered.entries[-1].index == 9


def test_force_new_cluster_continues_after_a_snapshot_that_covers_the_whole_log():
    machine = storage_with_committed_snapshot().reopen()
    assert machine.recovered.entries == ()
    forced(machine)
    assert machine.reopen().recovered.entries[0].index == 8
    assert final_member_ids(machine) == [ME]


@pytest.mark.parametrize("count", [1, 2])
def test_default_peer_url_is_replaced_only_in_a_cluster_of_one(count):
    cluster, proposed = ClusterMachine(), []
    urls = [Config().initial_advertise_peer_urls, ("http://10.0.0.2:2380",)]
    for member_id, peer_urls in enumerate(urls[:count], 1):
        record = encode_record(MemberRecord(member_id, "", peer_urls, ()))
        cluster.change(ConfigChange(ConfigChangeKind.ADD_VOTER, member_id, record))
    changes = SimpleNamespace(propose=lambda change: succeed(proposed.append(change)))
    config = Config(initial_advertise_peer_urls=("http://10.0.0.9:2380",))
    replace_default_peer_url(SimpleNamespace(config_changes=changes), cluster, config)
    assert len(proposed) == (count == 1)


def test_request_for_another_state_machine_does_not_change_the_membership():
    body = encode_publish_request(ME, "renamed", ())
    data = encode_request(EntryRequest("v2", NO_REQUEST, 0, body))
    _, entries = bootstrap_log(three_member_records())
    cluster = ClusterMachine()
    replay_membership(cluster, [*entries, Entry(4, 1, EntryKind.NORMAL, data)])
    assert cluster.member(ME).name != "renamed"


def test_force_new_cluster_on_a_removed_member_fails_with_advice():
    machine = bootstrapped_storage()
    change = add_request_id_to_change(
        ConfigChange(ConfigChangeKind.REMOVE, ME), NO_REQUEST
    )
    gone = Entry(8, 2, EntryKind.CHANGE, encode_config_change(change))
    machine.save(HardState(term=2, vote=2, commit=8), [gone])
    machine.reopen()
    with pytest.raises(
        ConfigError, match=r"was removed from its cluster, .* kvd backup"
    ):
        forced(machine)


@pytest.mark.parametrize("snapshot", [False, True])
def test_force_new_cluster_writes_nothing_if_the_feature_level_is_too_high(snapshot):
    machine = bootstrapped_storage(snapshot=snapshot)
    reported = [
        encode_publish_request(one.member_id, "", (), feature_level=NEWER)
        for one in three_member_records()
    ]
    entries = [
        Entry(index, 2, EntryKind.NORMAL, encode_request(_cluster_request(body)))
        for index, body in enumerate(
            [*reported, encode_feature_level_request(NEWER)], 8
        )
    ]
    machine.save(HardState(term=2, vote=2, commit=11), entries)
    machine.reopen()
    before = machine.recovered.hard_state
    with pytest.raises(UpgradeRequired, match=f"feature level {NEWER}"):
        forced(machine)
    machine.reopen()
    assert machine.recovered.hard_state == before


def _cluster_request(body):
    return EntryRequest("cluster", RequestId(ME, 1), 0, body)


def test_force_new_cluster_fails_on_a_snapshot_without_membership():
    machine = bootstrapped_storage()
    machine.write_snapshot(
        SnapshotMeta(5, 2, Configuration(frozenset({ME, 2, 3}))), b"not one of ours"
    )
    machine.reopen()
    with pytest.raises(
        StorageError, match="the snapshot contains no cluster membership"
    ):
        forced(machine)
    assert machine.reopen().recovered.entries[-1].index == 7


def storage_from_backup(snapshot):
    machine = bootstrapped_storage(snapshot=snapshot)
    list(
        back_up(
            machine.disk,
            member=machine.settings,
            backup=StorageSettings(data_dir="/backup"),
            identity=BACKUP,
            random_bytes=os.urandom,
            pause=lambda _: None,
        )
    )
    machine.close()
    other = StorageFixture(machine.disk)
    other.settings = StorageSettings(data_dir="/backup", segment_bytes=1)
    other.recover()
    return other


def storage_from_own_data(snapshot):
    machine = bootstrapped_storage(snapshot=snapshot)
    machine.reopen()
    return machine


@pytest.mark.slow
@pytest.mark.parametrize("snapshot", [False, True], ids=["log", "snapshot"])
@pytest.mark.parametrize("start", [storage_from_own_data, storage_from_backup])
def test_force_new_cluster_survives_a_power_failure_at_any_point(start, snapshot):
    urls = {"initial_advertise_peer_urls": ("http://10.0.0.2:2380",)}
    machine = start(snapshot)
    before = machine.recovered
    machine.disk.cut_at = 1 << 30
    forced(machine, **urls)
    total = (1 << 30) - machine.disk.cut_at
    assert total >= 2
    ends = set()
    for cut_at in range(total + 1):
        for seed in range(2):
            machine = start(snapshot)
            machine.disk.cut_at = cut_at
            try:
                forced(machine, **urls)
            except PowerCut:
                machine.disk.power_cut(seeded(seed))
            else:
                machine.disk.restart()
            recovered = machine.recover()
            old = before.entries
            assert recovered.entries[: len(old)] == old
            ends.add(
                (
                    len(recovered.entries) - len(old),
                    recovered.copy_marker is None,
                )
            )
            # Wherever it was interrupted, a second attempt completes it exactly once.
            forced(machine, **urls)
            machine.disk.restart()
            last = machine.recover()
            assert last.copy_marker is None
            assert last.entries[: len(recovered.entries)] == recovered.entries
            assert final_member_ids(machine) == [last.identity.member_id]
            assert last.hard_state.commit == last.entries[-1].index
    added = max(count for count, _ in ends)
    backup = before.copy_marker is not None
    assert ends >= {(0, not backup), (added, True)}
    assert {count for count, _ in ends} == {0, added}, "the append is atomic"
