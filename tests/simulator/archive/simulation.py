"""
Subjects a backup archive to random faults, and checks what it restores.

The invariants are listed in ``docs/design/backup.rst``.
"""

from collections import Counter
from contextlib import ExitStack
from functools import partial
from random import Random
from types import SimpleNamespace
from unittest.mock import patch

from twisted.internet.defer import Deferred
from twisted.logger import Logger

from kvd.errors import ArchiveError
from kvd.features.backup.archive import (
    claims,
    ownership,
    replay,
    schedule,
    timelines,
    uploader,
)
from kvd.features.backup.archive.encryption import BackupKey
from kvd.features.backup.archive.planner import LATEST, RecoveryTarget
from kvd.features.backup.archive.retries import RetryingStore
from kvd.replica.apply import revision_bump
from kvd.store.protobuf import messages
from kvd.store.v2.commands import Command, Op, encode_command
from kvd.testing.clock import VirtualTime
from tests.simulator.archive.model import (
    EPOCH_NS,
    PAGE_NAMES,
    RETENTION_SECONDS,
    Cluster,
    FaultyStore,
    Member,
    checksum,
)

STEPS = 16
_STORE_FAULTS = ("down", "unreadable", "full", "dropped", "garbled", "timeout")
_ROUNDING_NS = 2 * 10**6
_DETECTION_SECONDS = 5
_SCALED_DOWN = {
    "HEARTBEAT_SECONDS": 5,
    "RETRY_SECONDS": 1,
    "CLAIM_SECONDS": 2,
    "PRUNE_SECONDS": 6,
    "VERIFY_SECONDS_MAX": 1,
    "DOWNLOAD_SECONDS": 2,
    "TIMELINE_SECONDS_MAX": RETENTION_SECONDS / 2,
}
_WEEK_SECONDS = 7 * 86_400
_WEEK_TIMELINES, _WEEK_UPLOADS = 28, 60


def simulate(seed):
    """Run one seed, and count what happened. A violation is an ``AssertionError``."""
    simulation = Simulation(seed)
    log = Logger(observer=simulation.observe)
    with ExitStack() as stack:
        for module, values in (
            (schedule, _SCALED_DOWN),
            (uploader, {"_log": log}),
            (ownership, {"_log": log}),
            (timelines, {"OBJECT_BYTES": 150, "_FIRST_NAMES": PAGE_NAMES}),
            (timelines, {"_run_in_thread": _run_lazily}),
        ):
            stack.enter_context(patch.multiple(module, **values))
        try:
            simulation.run()
        except AssertionError as error:
            raise AssertionError(f"seed {seed}: {error}") from error
    return simulation.counts


def _run_lazily(job):
    """Replace a request's thread, which would make a seed nondeterministic."""
    return SimpleNamespace(result=job)


class Simulation:
    """
    :ivar owners: the cluster to which the operator gave each generation.
    :ivar rival: another running cluster with the same ``backup-url``, if any.
    :ivar damaged_at: when an object was damaged, until the leader must have noticed.
    """

    def __init__(self, seed):
        self.random, self.virtual_time, self.counts = (
            Random(seed),
            VirtualTime(),
            Counter(),
        )
        self.objects, self.written_at, self.violations = {}, {}, []
        self.key = BackupKey(bytes(32)) if seed % 8 else None
        self.suffix = f".key-{self.key.key_id}" if self.key else ""  # of directories
        self.reads = FaultyStore(self.objects, self.random, self.key)
        self.reader = self.reads.archive
        self.week = []  # the timelines of an idle week, in some seeds
        self.rival = self.damaged_at = None
        self.calm_since = 0.0

    def create_cluster(self, cluster_id, image=None):
        store = FaultyStore(self.objects, self.random, self.key)
        store.on_change = partial(self.check_change, store)
        cluster = Cluster(self.virtual_time, store, cluster_id, image)
        if self.week:
            cluster.retention_seconds = 0
            self.restart_members(cluster)
        return cluster

    def restart_members(self, cluster):
        cluster.kill()
        for member in cluster.members:
            member.start()

    def observe(self, event):
        if "log_failure" in event:
            self.violations.append(event["log_failure"].getTraceback())

    def advance(self, seconds):
        self.virtual_time.run(self.virtual_time.now + seconds)
        assert not self.violations, self.violations[0]

    def run(self):
        self.owner = self.create_cluster(1)
        self.owners = {1: self.owner}
        self.owner.elect()
        self.advance(1)
        if self.random.random() < 0.15:
            self.idle_for_a_week()
        self.old_image = self.owner.disk_image()
        faults = [self.fail_over, self.shift_clock, self.calm] * 2
        faults += [self.restart, self.break_store, self.slow_store, self.damage]
        faults += [self.compact, self.start_rival, self.hand_over, self.shut_down]
        faults += [self.stop_foreign_member, self.empty_archive]
        for _ in range(STEPS):
            fault = self.random.choice(faults)
            self.counts[fault.__name__] += 1
            fault()
            for _ in range(self.random.randrange(4)):
                self.write()
                self.advance(self.random.choice([0.05, 0.5, 4]) * self.random.random())
            self.check_health()
            target = self.random_target()
            self.check_restore(target)
            if self.random.random() < 0.2:
                self.check_restore_on_a_bad_network(target)
        self.shut_down()

    def idle_for_a_week(self):
        """Write what the owner would, without simulating each of its timers."""
        self.counts["week"] += 1
        owner, (first,) = self.owner, timelines.read_timelines(self.reader)
        owner.kill()
        step_ms = _WEEK_SECONDS * 1000 // (_WEEK_TIMELINES * _WEEK_UPLOADS)
        store, end, snapshot = owner.store.archive, first.last, owner.disk_image()[0]
        for nonce in range(_WEEK_TIMELINES):
            base = timelines.BaseSnapshotWriter(store, end, cluster_id=1, nonce=nonce)
            base.write(snapshot)
            base.finish()
            link = base.link
            for _ in range(_WEEK_UPLOADS):
                time_ns = end.time_ns + step_ms * 10**6
                end = end._replace(
                    elapsed_ms=end.elapsed_ms + step_ms,
                    time_ns=time_ns,
                    since_ns=time_ns,
                )
                link = timelines.upload_log_entries(store, base.timeline, link, (), end)
            self.week.append(base.timeline + self.suffix)
        self.advance(_WEEK_SECONDS)
        owner.retention_seconds = 0
        self.restart(owner)
        self.advance(1)

    def write(self):
        for cluster in filter(None, (self.owner, self.rival)):
            member, value = self.random.choice(cluster.members), self.random.random()
            if value < 0.6:
                request = messages.Request(put={"key": b"k", "value": b"%f" % value})
                member.commit("v3", request.SerializeToString())
            else:
                command = Command(op=Op.SET, path="/k", value=str(value))
                member.commit("v2", encode_command(command))

    # -- Faults ------------------------------------------------------------------------

    def fail_over(self):
        old = self.owner.leader
        if self.random.random() < 0.5:
            old.process.end()
            old.start()
        self.owner.set_leader(None)
        self.advance(self.random.random())
        self.owner.elect()
        self.calm_since = max(self.calm_since, self.virtual_time.now)

    def restart(self, cluster=None):
        cluster = cluster or self.random.choice([self.owner, self.rival or self.owner])
        cluster.kill()
        self.advance(3 * self.random.random())
        self.restart_members(cluster)
        cluster.elect()

    def shift_clock(self):
        member = self.random.choice([self.owner.leader, *self.owner.members])
        days = self.random.choice([-1, 1]) * self.random.uniform(1, 30)
        member.clock_error_ns = 0 if member.clock_error_ns else int(days * 86_400e9)

    def break_store(self):
        fault = self.random.choice(_STORE_FAULTS)
        self.owner.store.faults = {fault: self.random.choice([0.2, 1])}
        self.calm_since = float("inf")

    def slow_store(self):
        self.calm_since = float("inf")
        if self.random.random() < 0.5:
            self.owner.latency_seconds = 1.5
        else:
            store = self.owner.store
            store.latency_seconds, store.bytes_per_second = 0.03, 20_000

    def calm(self):
        store = self.owner.store
        store.faults, self.owner.latency_seconds = {}, 0.01
        store.latency_seconds, store.bytes_per_second = 0.0, float("inf")
        self.calm_since = min(self.calm_since, self.virtual_time.now + 3)

    def damage(self):
        names = timelines.timeline_names(self.reader)[-2:]
        objects = self.objects[self.random.choice(names) + self.suffix]
        name = self.random.choice(sorted(objects))
        objects[name] = self.random.choice([None, b"?"])
        if self.random.random() < 0.3 and len(objects) > 1:
            del objects[name]
        self.damaged_at = self.virtual_time.now

    def empty_archive(self):
        """Delete all objects. The owner must notice as soon as it checks its claim."""
        if self.rival or self.week:  # A rival would claim the empty archive.
            return
        self.recover()
        for names in self.objects.values():
            names.clear()
        self.advance(_SCALED_DOWN["CLAIM_SECONDS"] + 1.2)
        self.check_health()
        self.recover()

    def stop_foreign_member(self):
        """Stop a follower of another cluster, which alone has this archive's URL."""
        elsewhere = FaultyStore({}, self.random, self.key)
        other = Cluster(self.virtual_time, elsewhere, self.random.choice([1, 9]))
        follower = Member(other)
        follower.store = FaultyStore(self.objects, self.random, self.key)
        follower.store.on_change = lambda *_: self.violations.append(
            "a foreign member wrote"
        )
        other.members.append(follower)
        self.restart_members(other)
        other.set_leader(other.members[0])
        self.advance(1.2)
        follower.commit("v2", encode_command(Command(op=Op.SET, path="/k", value="")))
        Deferred.fromCoroutine(follower.uploader.stop()).addErrback(
            self.violations.append
        )
        self.advance(0.1)
        other.kill()

    def compact(self):
        for cluster in filter(None, (self.owner, self.rival)):
            cluster.log.reset(cluster.log.last, cluster.log.last_term)

    def start_rival(self):
        """Start a restore drill, a cloned disk or an empty cluster with the same ID."""
        self.recover()
        if self.rival:
            self.rival.kill()
        kind = self.random.choice(["drill", "clone", "old clone", "empty"])
        self.counts[kind] += 1
        image = self.owner.disk_image()
        chosen = {"old clone": self.old_image, "empty": None}.get(kind, image)
        # A copy that has all archived entries cannot tell that it is one. It writes
        # until the owner notices.
        is_twin = kind != "drill" and chosen == image
        cluster_id = self.owner.cluster_id + (kind == "drill")
        self.rival, self.old_image = self.create_cluster(cluster_id, chosen), image
        if kind == "drill":
            bump = revision_bump.encode_bump(minimum=0, increment=1000)
            self.rival.members[0].commit(revision_bump.NAME, bump)
        self.rival.elect()
        self.advance(0.2)
        self.write()
        self.advance(7 if is_twin else 1.5)
        assert self.rival.leader.uploader.is_failing, f"a rival ({kind}) is writing"

    def hand_over(self):
        if self.rival:
            self.calm()
            self.owner, self.rival = self.rival, self.owner
            self.owners[len(self.owners) + 1] = self.owner
            member = self.random.choice(self.owner.members)
            taken = Deferred.fromCoroutine(member.uploader.take_over())
            taken.addErrback(self.violations.append)
            self.advance(4)

    def shut_down(self):
        self.recover()
        self.write()
        self.owner.set_leader(None)
        for member in self.owner.members:
            stopped = Deferred.fromCoroutine(member.uploader.stop())
            stopped.addErrback(self.violations.append)
        self.advance(0.1)
        point = self.check_restore(LATEST)
        assert point, "nothing is restorable after a clean shutdown"
        assert point.log_index == self.owner.log.last, "a clean shutdown lost writes"
        self.restart(self.owner)

    # -- Invariants --------------------------------------------------------------------

    def recover(self):
        """End the faults. The backup must become healthy without an operator."""
        self.calm()
        for _ in range(30):
            self.advance(1.1)
            is_current = self.owner.leader.uploader.lag_seconds < 1.1
            if (
                self.virtual_time.now > self.calm_since
                and is_current
                and self.check_health()
            ):
                return
        raise AssertionError("the backup did not recover")

    def check_health(self):
        """If the owner reports a healthy backup, check that and return True."""
        if self.damaged_at is not None:
            since = max(self.damaged_at, self.calm_since)
            if self.virtual_time.now < since + _DETECTION_SECONDS:
                return False
            self.damaged_at = None
        backup = self.owner.leader.uploader
        if backup.is_failing or not backup.restorable_ns:
            return False
        self.counts["healthy"] += 1
        index = backup._current.tip.position.log_index
        # A faulty store may hold a bad upload that has not been replaced yet.
        is_calm = self.virtual_time.now > self.calm_since
        target = LATEST if is_calm else RecoveryTarget("log_index", index)
        point = self.check_restore(target, self.owner)
        assert point, "a healthy backup cannot be restored"
        assert point.log_index >= index, "a healthy backup lacks writes"
        return True

    def random_target(self):
        now = self.virtual_time.now
        seconds = self.random.uniform(max(0, now - RETENTION_SECONDS), now)
        if self.week and self.random.random() < 0.3:
            seconds = self.random.uniform(2, _WEEK_SECONDS)
        by_time = RecoveryTarget("time_ns", EPOCH_NS + int(seconds * 1e9))
        revision = self.owner.state.v3.revision - self.random.randrange(5)
        by_revision = RecoveryTarget("revision", revision)
        return self.random.choice([by_time, by_time, by_revision, LATEST])

    def check_restore(self, target, owner=None):
        """Restore and check the result. Return its point, or None if it failed."""
        self.reads.counts.clear()
        try:
            state, point, name, _ = replay.restore(self.reader, target)
        except ArchiveError:
            is_in_week = 0 < target.value - EPOCH_NS < _WEEK_SECONDS * 10**9
            assert not (self.week and is_in_week and not self.counts["damage"]), (
                "the week has a gap"
            )
            self.counts[f"rejected {target.field or 'latest'}"] += 1
            return None
        self.counts[f"restored {target.field or 'latest'}"] += 1
        self.check_requests()
        generation = timelines.TimelineName.parse(name).generation
        history = (owner or self.owners[generation]).history
        had, following = history.get(point.log_index), history.get(point.log_index + 1)
        assert had, "the owner never had this index"
        assert had.checksum == checksum(state), "the owner never had this state"
        assert had.revision == point.revision, "the wrong revision was reported"
        if target.field == "revision":
            assert point.revision == target.value, "the wrong revision was restored"
        if target.field == "time_ns":
            assert had.time_ns <= target.value + _ROUNDING_NS, "wrong time: too new"
            if following:
                is_current = point.time_ns <= following.time_ns + _ROUNDING_NS
                assert is_current, "wrong time: too old"
        return point

    def check_requests(self):
        """A restore may probe each timeline of the week, but list only a few."""
        pages = {it: len(names) // PAGE_NAMES + 3 for it, names in self.objects.items()}
        week = sum(pages.pop(name) for name in self.week)
        allowed = 2 * sum(pages.values()) + week // 2
        assert self.reads.counts["list"] <= allowed, "a restore listed the whole week"

    def check_restore_on_a_bad_network(self, target):
        """Errors that pass may delay a restore, but must not change its outcome."""
        store = FaultyStore(self.objects, self.random, self.key)
        store.latency_seconds, store.bytes_per_second = 0.1, 10_000
        store.faults = {"down": self.random.choice([0, 0.2])}
        start = self.random.uniform(0, 3)
        store.outage = start, start + self.random.choice([3, 30, 200])
        retrying = RetryingStore(
            store.archive, lambda _: None, lambda: store.busy_seconds, store.sleep
        )

        def outcome(restore):
            try:
                return restore()[1:]
            except ArchiveError as error:
                return str(error)

        expected = outcome(partial(replay.restore, self.reader, target))
        restore = partial(replay.restore, retrying, target)
        found = outcome(partial(retrying.confirm_corruption, restore))
        self.counts["bad network"] += 1
        assert found == expected, f"a passing error changed a restore: {found}"

    def check_change(self, store, action, directory, name):
        now, claims_directory = self.virtual_time.now, claims.DIRECTORY + self.suffix
        if action == "put":
            self.written_at.setdefault(directory, now)
        elif directory != claims_directory and ".part" not in name:
            self.counts["expired"] += ".base" in name
            # A handover takes effect when its claim reaches the archive.
            generation = claims.generation_of(max(self.objects[claims_directory]))
            if store is not self.owners[generation].store:
                self.violations.append("a rival deleted a backup")
            # The first object of a timeline may have been uploaded with a delay.
            if now - self.written_at[directory] < RETENTION_SECONDS - 5:
                self.violations.append("a backup expired early")
