"""Mutation tests for the v3 store and its watchers, which the simulator must detect."""

import pytest

from kvd.frontend.v3.auth.simple_tokens import SimpleTokens
from kvd.frontend.v3.watch.watcher import NO_WATCHER, WatcherSet
from kvd.store.mvcc import accounts, machine, ranges, transaction
from kvd.store.mvcc.deletion_summary import DeletionSummary
from kvd.store.mvcc.idle_proof import IdleProof
from kvd.store.mvcc.records import is_deletion
from kvd.store.mvcc.stamps import Stamps
from kvd.store.mvcc.store import Store, WatcherRetention
from kvd.store.mvcc.watch_hub import WatchHub
from kvd.store.mvcc.watchers import NEVER
from kvd.store.protobuf.messages import WatchResponse
from tests.simulator.scenarios.mutants_helpers import expect, expect_in_ordinary_seeds
from tests.simulator.simulated_member import Tuning

pytestmark = pytest.mark.exhaustive

MANY_SNAPSHOTS = Tuning(snapshot_count=10, catchup_entries=0, segment_bytes=1024)


def test_simulator_finds_snapshot_that_loses_the_stamps(monkeypatch):
    monkeypatch.setattr(Stamps, "restore", lambda *_: None)
    expect("differ in their listings", faults=("kill",), v3=True, tuning=MANY_SNAPSHOTS)


def test_simulator_finds_watch_that_loses_event_between_history_and_live_delivery(
    monkeypatch,
):
    class Lossy(WatchHub):
        def resume(self, watcher):
            if watcher.position == self._store.revision:
                watcher.position += 1
            super().resume(watcher)

    monkeypatch.setattr(machine, "WatchHub", Lossy)
    expect(
        "was told .*, due was|was due|was promised all",
        faults=("kill",),
        v3=True,
    )


def test_simulator_finds_compaction_that_frees_events_still_being_sent_to_watchers(
    monkeypatch,
):
    """
    Compaction frees hundreds of revisions at once, including partly delivered ones.
    """

    class Hasty(WatchHub):
        def retention(self):
            retention = super().retention()
            if self._store.log.first >= retention.first_unsent_revision:
                return retention
            return WatcherRetention(
                NEVER, retention.first_undelivered, retention.undelivered_bytes_max
            )

    monkeypatch.setattr(machine, "WatchHub", Hasty)
    expect(
        "changed size during iteration|told that it is behind",
        faults=("slow_disk",),
        v3=True,
    )


def test_simulator_finds_compaction_that_cancels_briefly_stalled_watchers(monkeypatch):
    class Impatient(WatchHub):
        def retention(self):
            retention = super().retention()
            return WatcherRetention(
                retention.first_unsent_revision, NEVER, retention.undelivered_bytes_max
            )

    monkeypatch.setattr(machine, "WatchHub", Impatient)
    # A single member loses no messages, so its watchers receive many events.
    expect(
        "told that it is behind",
        members=1,
        faults=("drop",),
        v3=True,
    )


@pytest.mark.parametrize(
    ("owner", "method"),
    [(DeletionSummary, "add"), (IdleProof, "_examine")],
    ids=["deletion", "put"],
)
def test_simulator_finds_idle_watch_that_loses_an_event(monkeypatch, owner, method):
    monkeypatch.setattr(owner, method, lambda *_: None)
    expect_in_ordinary_seeds(
        "of idle/.*(due was|was promised all)", lambda plan: plan.has_idle_watches
    )


def test_simulator_finds_progress_notification_sent_ahead_of_events(monkeypatch):
    def respond_immediately(call, looks_max):
        call.send(WatchResponse(watch_id=NO_WATCHER))
        return 1

    monkeypatch.setattr(WatcherSet, "send_progress", respond_immediately)
    expect("was promised all", faults=("pause",), v3=True)


def test_simulator_finds_partially_applied_transaction(monkeypatch):
    make_changes = transaction.Transaction.write_staged_changes

    def half(self):
        if len(self._puts) > 2:
            self._puts.popitem()
            self._changes.free(1)
        make_changes(self)

    monkeypatch.setattr(transaction.Transaction, "write_staged_changes", half)
    expect(r"never was true: RecordedResponse\(what='Txn", faults=("kill",), v3=True)


def test_simulator_finds_txn_fast_path_that_ignores_the_comparison(monkeypatch):
    monkeypatch.setattr(machine, "fast_path_compare_succeeds", lambda *_: True)
    expect(r"never was true: RecordedResponse\(what='Txn", faults=("kill",), v3=True)


def test_simulator_finds_compaction_that_never_discards_tombstones(monkeypatch):
    forget = Store._discard_compacted_change

    def keep(self, revision, place, key, change):
        if not is_deletion(change):
            forget(self, revision, place, key, change)

    monkeypatch.setattr(Store, "_discard_compacted_change", keep)
    expect(
        "never was true: RecordedResponse\\(what='Range|KeyError"
        "|the requested revision is not "
        "in the retained history|differ",
        faults=("kill",),
        v3=True,
    )


def test_simulator_finds_wrong_key_counts_at_older_revisions(monkeypatch):
    monkeypatch.setattr(ranges, "_key_count_delta", lambda change, within: 0)
    expect(r"never was true: RecordedResponse\(what='Range", faults=("kill",), v3=True)


def test_simulator_finds_snapshot_that_loses_permissions(monkeypatch):
    restore = accounts.Accounts.restore_role

    def lose(self, data):
        if self.size % 2:
            restore(self, data)

    monkeypatch.setattr(accounts.Accounts, "restore_role", lose)
    expect(
        "another outcome of entry|differ in their users of v3",
        faults=("power_cut", "replace"),
        tuning=MANY_SNAPSHOTS,
        v3=True,
        v3_grants=True,
    )


def test_simulator_finds_token_whose_ttl_restarts_on_log_replay(monkeypatch):
    add = SimpleTokens._store_token

    def add_as_new(self, token, principal, time_ns):
        del time_ns
        add(self, token, principal, self._context.wall_time_ns())

    monkeypatch.setattr(SimpleTokens, "_store_token", add_as_new)
    expect("a token that has ended is known", faults=("kill",), v3_grants=True)


def test_simulator_finds_stale_permission_cache(monkeypatch):
    """A restarted member has the new permissions, so the members' results differ."""

    def keep_rights(self):
        self.revision += 1

    monkeypatch.setattr(accounts.Accounts, "_advance_auth_revision", keep_rights)
    expect(
        "another outcome of entry",
        faults=("kill",),
        tuning=MANY_SNAPSHOTS,
        v3=True,
        v3_grants=True,
    )
