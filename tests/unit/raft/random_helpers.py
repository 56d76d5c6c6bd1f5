"""Runs a Raft cluster through random faults and membership changes."""

import random

from kvd.raft import membership
from kvd.raft.codec import decode_config_change
from kvd.raft.messages import ConfigChangeKind, EntryKind, InstallSnapshot, RaftRole
from kvd.raft.quorum import majority
from tests.support.internal_sizes import drawn_sizes

from .network import Network, configuration

STEPS = 700


class RandomFaultRun:
    """
    Drives a cluster with random message faults, partitions, slow disks and crashes.
    """

    def __init__(self, seed, size, **how):
        self.random = random.Random(seed)
        self.network = Network(range(1, size + 1), seed=seed, **how)
        self.size = size
        self.context = 0
        self.value = 0
        # context -> (member, highest committed index at the time of the read)
        self.pending_reads = {}
        for member in self.network:
            member.saves_at_once = self.random.random() < 0.5
        rng = self.random
        self.disorder = rng.choice((0, 0.05, 0.3))
        self.loss = rng.choice((0, 0.01, 0.1))
        often = {
            self.deliver: 60,
            self.tick: 12,
            self.save: 15,
            self.propose: 6,
            self.read: 4,
            self.snapshot: rng.choice((0, 1, 3)),
            self.cut: rng.choice((0, 0.3, 1)),
            self.transfer: rng.choice((0, 0.5)),
            self.change: rng.choice((0, 0, 2)),
            self.crash: rng.choice((0, 0.3, 1)),
        }
        self.events = list(often)
        self.weights = list(often.values())

    def run(self, steps):
        for step in range(steps):
            self.one()
            self.network.check_leaders()
            self.check_reads()
            if step % 10 == 0:
                self.network.check()

    def one(self):
        what = self.random.choices(self.events, self.weights)[0]
        what(self.random.choice(list(self.network)))

    def deliver(self, _):
        network, rng = self.network, self.random
        if not network.inflight:
            return
        # Messages usually arrive in order, as on a single connection.
        late = rng.random() < self.disorder
        first = rng.randrange(len(network.inflight)) if late else 0
        message = network.inflight.pop(first)
        fate = rng.random()
        if fate < self.loss:
            if isinstance(message, InstallSnapshot):
                network.report_snapshot(message, ok=False)
            elif network[message.sender].up and rng.random() < 0.5:
                network[message.sender].raft.report_unreachable(message.to)
                network[message.sender].process_ready()
            return
        if fate < 2 * self.loss:
            network.inflight.insert(rng.randrange(len(network.inflight) + 1), message)
        network.hand_over(message)

    def tick(self, member):
        if member.up:
            member.tick()

    def save(self, member):
        member.saved()

    def propose(self, member):
        if member.up:
            self.value += 1
            member.propose(*[b"%d" % self.value] * self.random.choice((1, 1, 5)))

    def snapshot(self, member):
        log = member.log
        if member.up and log.offset < member.state.applied_index <= log.stable:
            keep = self.random.choice((0, 2))
            if member.state.applied_index % 3:
                member.snapshot(keep=keep)
            else:  # Followers get these entries from the WAL.
                member.raft.compact(member.state.applied_index - keep)

    def cut(self, _):
        if self.random.random() < 0.4:
            self.network.heal()
        else:
            one, other = self.random.sample(range(1, self.size + 1), 2)
            self.network.cut.add((one, other))

    def transfer(self, member):
        if member.up:
            member.transfer(self.random.choice(list(self.network)).id)

    def crash(self, member):
        if member.up:
            member.crash()
        else:
            member.start()

    def read(self, member):
        if member.up:
            self.context += 1
            known = max(self.network.committed, default=0)
            if member.read(self.context):
                self.pending_reads[self.context] = (member, known)

    def change(self, member):
        if member.up and member.raft.role is RaftRole.LEADER:
            target = self.random.choice(list(self.network)).id
            kind = self.random.choice(
                (
                    ConfigChangeKind.ADD_VOTER,
                    ConfigChangeKind.ADD_LEARNER,
                    ConfigChangeKind.REMOVE,
                )
            )
            member.change(kind, target)

    def check_reads(self):
        """
        Check that each confirmed read covers all entries applied before it started.
        """
        for context, (member, known) in list(self.pending_reads.items()):
            if context in member.reads:
                assert member.reads[context] >= known, f"a stale read: {context}"
                del self.pending_reads[context]

    def heal_and_converge(self):
        """Heal all faults, and check that a leader is elected and all logs converge."""
        network = self.network
        network.heal()
        for member in network:
            member.saves_at_once = True
            if not member.up:
                member.start()
            member.saved()
        network.settle()
        for _ in range(400):
            network.tick()
            network.check()
            leader = network.leader()
            if leader and all(
                member.raft.applied_index == leader.log.last
                for member in network
                if leader.state.is_member(member.id)
            ):
                return
        raise AssertionError(
            f"did not settle: {[(m.id, m.raft.status()) for m in network]}"
        )


class RandomRemovalRun(RandomFaultRun):
    """
    Removes members at random, and then restarts only a bare majority of the rest.

    That majority must still be able to elect a leader and commit.

    :ivar established: the highest index up to which removals were acknowledged.
    """

    def __init__(self, seed, size, **how):
        super().__init__(seed, size, **how)
        self.established = 0
        often = dict(zip(self.events, self.weights, strict=True))
        often |= {self.change: 3, self.propose: 12, self.cut: 0, self.crash: 0.1}
        self.events, self.weights = list(often), list(often.values())

    def change(self, _):
        """
        Propose a random change: usually a removal or demotion, sometimes an addition.
        """
        leader = self.network.leader()
        if leader is not None:
            kind = self.random.choice(
                (ConfigChangeKind.REMOVE, ConfigChangeKind.ADD_LEARNER)
            )
            if self.random.random() < 0.2:
                kind = ConfigChangeKind.ADD_VOTER
            leader.change(kind, self.random.choice(list(self.network)).id)

    def run_until_removal_established(self, steps):
        """Run until the moment at which a removal or demotion becomes established."""
        for _ in range(steps):
            self.one()
            for member in self.network:
                state = member.state
                if member.up and state.membership.established_index > self.established:
                    before, self.established = (
                        self.established,
                        state.membership.established_index,
                    )
                    if any(
                        decode_config_change(entry.data).kind
                        in {ConfigChangeKind.REMOVE, ConfigChangeKind.ADD_LEARNER}
                        for index, entry in self.network.committed.items()
                        if before < index <= self.established
                        and entry.kind is EntryKind.CHANGE
                    ):
                        return

    def configurations(self):
        """Return every configuration that is active or could still become active."""
        current = configuration(*range(1, self.size + 1))
        found = [current]
        changes = {
            index: entry
            for index, entry in self.network.committed.items()
            if entry.kind is EntryKind.CHANGE and index > self.size
        }
        for index in sorted(changes):
            current = membership.configuration_after_change(
                current, decode_config_change(changes[index].data)
            )
            if index <= self.established:
                found = []  # Earlier configurations can no longer be active.
            found.append(current)
        last = max(changes, default=self.size)
        for member in self.network:
            after = current
            for index in member.log.changes:
                if index > last:
                    entry = member.log.slice(index, index)[0]
                    after = membership.configuration_after_change(
                        after, decode_config_change(entry.data)
                    )
                    found.append(after)
        return found

    def minimal_survivors(self):
        """
        Return a minimal set of members that is a majority of every such configuration.

        Members with the lowest persisted commit index are chosen first.
        """
        members = list(self.network)
        self.random.shuffle(members)
        members.sort(key=lambda member: member.disk.hard_state.commit)
        configurations = self.configurations()
        for count in range(1, len(members) + 1):
            some = members[:count]
            ids = {member.id for member in some}
            if all(
                len(ids & configuration.voters) >= majority(len(configuration.voters))
                for configuration in configurations
            ):
                return some
        raise AssertionError("not even all of them are a majority")

    def leave(self):
        survivors = self.minimal_survivors()
        for member in self.network:
            member.crash()
        self.network.heal()
        self.network.inflight.clear()
        for member in survivors:
            member.saves_at_once = True
            member.start()
        for _ in range(600):
            self.network.tick()
            self.network.check()
            leader = self.network.leader()
            if leader and leader.propose(b"after"):
                self.network.settle()
                if self.network.committed[max(self.network.committed)].data == b"after":
                    return
        raise AssertionError(
            f"nobody can write: {[(m.id, m.raft.status()) for m in survivors]}"
        )


def storm(seed, **how):
    try:
        rng = random.Random(f"how {seed}")
        size = rng.choice((3, 3, 5))
        how.setdefault("election_ticks", rng.choice((3, 3, 10)))
        how.setdefault("pre_vote", rng.random() < 0.8)
        how.setdefault("check_quorum", rng.random() < 0.8)
        how.setdefault("append_bytes_max", rng.choice((30, 100, 1 << 20)))
        how.setdefault("inflight_messages_max", rng.choice((1, 3, 64)))
        how.setdefault("snapshot_retry_ticks", 20)
        how.setdefault("strict_reconfig", rng.random() < 0.5)
        with drawn_sizes(seed):
            storm = RandomFaultRun(seed, size, **how)
            storm.run(STEPS)
            storm.heal_and_converge()
    except BaseException as error:
        error.add_note(f"STORM_SEED={seed}")
        raise


def run_random_removals(seed):
    try:
        rng = random.Random(f"departures {seed}")
        storm = RandomRemovalRun(
            seed,
            rng.choice((2, 4, 4, 5)),
            election_ticks=rng.choice((3, 10)),
            pre_vote=rng.random() < 0.8,
            strict_reconfig=rng.random() < 0.5,
            snapshot_retry_ticks=20,
        )
        with drawn_sizes(seed):
            for _ in range(rng.choice((1, 1, 2, 3))):
                storm.run_until_removal_established(STEPS)
            storm.leave()
    except BaseException as error:
        error.add_note(f"STORM_SEED={seed}")
        raise
