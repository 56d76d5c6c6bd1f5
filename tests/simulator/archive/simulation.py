"""
Subjects a backup archive to random faults, and checks what it restores.

The invariants are listed in ``docs/design/backup.rst``.
"""

from collections import Counter
from contextlib import ExitStack
from functools import partial
from random import Random
from unittest.mock import patch

from twisted.internet.defer import Deferred
from twisted.logger import Logger

from kvd.replica.apply import revision_bump
from kvd.replica.archive import claims, ownership, replay, timelines, uploader
from kvd.replica.archive.replay import LATEST, RecoveryTarget
from kvd.replica.archive.stores import ArchiveError
from kvd.store.mvcc import messages
from kvd.store.v2.commands import Command, Op, encode_command
from kvd.testing.clock import Timeline
from tests.simulator.archive.model import (
    EPOCH_NS,
    RETENTION_SECONDS,
    Cluster,
    FaultyStore,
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
    "VERIFY_SECONDS_MAX": 3,
}


def simulate(seed):
    """Run one seed, and count what happened. A violation is an ``AssertionError``."""
    simulation = Simulation(seed)
    log = Logger(observer=simulation.observe)
    with ExitStack() as stack:
        for module, values in (
            (uploader, {"_log": log, **_SCALED_DOWN}),
            (ownership, {"_log": log}),
            (timelines, {"OBJECT_BYTES": 150, "ThreadPoolExecutor": _InlineExecutor}),
        ):
            stack.enter_context(patch.multiple(module, **values))
        try:
            simulation.run()
        except AssertionError as error:
            raise AssertionError(f"seed {seed}: {error}") from error
    return simulation.counts


class _InlineExecutor(ExitStack):
    """Replaces the download threads, which would make a seed nondeterministic."""

    def __init__(self, _threads):
        super().__init__()

    def submit(self, *call):
        future = partial(*call)
        future.result = partial(*call)
        return future


class Simulation:
    """
    :ivar owners: the cluster to which the operator gave each generation.
    :ivar rival: another running cluster with the same ``backup-url``, if any.
    :ivar damaged_at: when an object was damaged, until the leader must have noticed.
    """

    def __init__(self, seed):
        self.random, self.timeline, self.counts = Random(seed), Timeline(), Counter()
        self.objects, self.written_at, self.violations = {}, {}, []
        self.reader = FaultyStore(self.objects, self.random)
        self.rival = self.damaged_at = None
        self.calm_since = 0.0

    def create_cluster(self, cluster_id, image=None):
        store = FaultyStore(self.objects, self.random)
        store.on_change = partial(self.check_change, store)
        return Cluster(self.timeline, store, cluster_id, image)

    def observe(self, event):
        if "log_failure" in event:
            self.violations.append(event["log_failure"].getTraceback())

    def advance(self, seconds):
        self.timeline.run(self.timeline.now + seconds)
        assert not self.violations, self.violations[0]

    def run(self):
        self.owner = self.create_cluster(1)
        self.owners = {1: self.owner}
        self.owner.elect()
        self.advance(1)
        self.old_image = self.owner.disk_image()
        faults = [self.fail_over, self.shift_clock, self.calm] * 2
        faults += [self.restart, self.break_store, self.slow_store, self.damage]
        faults += [self.compact, self.start_rival, self.hand_over, self.shut_down]
        for _ in range(STEPS):
            fault = self.random.choice(faults)
            self.counts[fault.__name__] += 1
            fault()
            for _ in range(self.random.randrange(4)):
                self.write()
                self.advance(self.random.choice([0.05, 0.5, 4]) * self.random.random())
            self.check_health()
            self.check_restore(self.random_target())
        self.shut_down()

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
        self.calm_since = max(self.calm_since, self.timeline.now)

    def restart(self, cluster=None):
        cluster = cluster or self.random.choice([self.owner, self.rival or self.owner])
        cluster.kill()
        self.advance(3 * self.random.random())
        for member in cluster.members:
            member.start()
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
        self.owner.latency_seconds, self.calm_since = 1.5, float("inf")

    def calm(self):
        self.owner.store.faults, self.owner.latency_seconds = {}, 0.01
        self.calm_since = min(self.calm_since, self.timeline.now + 3)

    def damage(self):
        names = timelines.timeline_names(self.reader)[-2:]
        objects = self.objects[self.random.choice(names)]
        name = self.random.choice(sorted(objects))
        objects[name] = self.random.choice([None, b"?"])
        if self.random.random() < 0.3 and len(objects) > 1:
            del objects[name]
        self.damaged_at = self.timeline.now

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
                self.timeline.now > self.calm_since
                and is_current
                and self.check_health()
            ):
                return
        raise AssertionError("the backup did not recover")

    def check_health(self):
        """If the owner reports a healthy backup, check that and return True."""
        if self.damaged_at is not None:
            since = max(self.damaged_at, self.calm_since)
            if self.timeline.now < since + _DETECTION_SECONDS:
                return False
            self.damaged_at = None
        backup = self.owner.leader.uploader
        if backup.is_failing or not backup.restorable_ns:
            return False
        self.counts["healthy"] += 1
        index = backup._current.tip.position.log_index
        # A faulty store may hold a bad upload that has not been replaced yet.
        is_calm = self.timeline.now > self.calm_since
        target = LATEST if is_calm else RecoveryTarget("log_index", index)
        point = self.check_restore(target, self.owner)
        assert point, "a healthy backup cannot be restored"
        assert point.log_index >= index, "a healthy backup lacks writes"
        return True

    def random_target(self):
        now = self.timeline.now
        seconds = self.random.uniform(max(0, now - RETENTION_SECONDS), now)
        by_time = RecoveryTarget("time_ns", EPOCH_NS + int(seconds * 1e9))
        revision = self.owner.state.v3.revision - self.random.randrange(5)
        by_revision = RecoveryTarget("revision", revision)
        return self.random.choice([by_time, by_time, by_revision, LATEST])

    def check_restore(self, target, owner=None):
        """Restore and check the result. Return its point, or None if it failed."""
        try:
            state, point, name, _ = replay.restore(self.reader, target)
        except ArchiveError:
            self.counts[f"rejected {target.field or 'latest'}"] += 1
            return None
        self.counts[f"restored {target.field or 'latest'}"] += 1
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

    def check_change(self, store, action, directory, name):
        now = self.timeline.now
        if action == "put":
            self.written_at.setdefault(directory, now)
        elif directory != claims.DIRECTORY and not name.endswith(".part"):
            self.counts["expired"] += name.endswith(".base")
            # A handover takes effect when its claim reaches the archive.
            generation = claims.generation_of(max(self.objects[claims.DIRECTORY]))
            if store is not self.owners[generation].store:
                self.violations.append("a rival deleted a backup")
            # The first object of a timeline may have been uploaded with a delay.
            if now - self.written_at[directory] < RETENTION_SECONDS - 5:
                self.violations.append("a backup expired early")
