"""
A deterministic in-memory network of Raft cores with simulated disks.

Nothing happens unless a test ticks, delivers, persists or crashes.
:meth:`Network.check` verifies the safety properties in figure 3 of the Raft paper.
"""

import random
from collections.abc import Callable, Iterable, Sequence

from kvd.raft.codec import (
    decode_config_change,
    decode_message,
    encode_config_change,
    encode_message,
)
from kvd.raft.core import Raft
from kvd.raft.log import Log
from kvd.raft.messages import (
    AppendResponse,
    ConfigChange,
    ConfigChangeKind,
    Configuration,
    Entry,
    EntryKind,
    HardState,
    Heartbeat,
    InstallSnapshot,
    Message,
    PersistRequest,
    RaftConfig,
    RaftEvent,
    RaftRole,
    SnapshotMeta,
    VoteResponse,
    WalRead,
)
from tests.support.raft_log import entries_of


def normal_entry(index, term, data=b""):
    return Entry(index, term, EntryKind.NORMAL, data)


def change_entry(index, term, kind, member_id):
    return Entry(
        index,
        term,
        EntryKind.CHANGE,
        encode_config_change(ConfigChange(kind, member_id)),
    )


def bootstrap(voters: Iterable[int]) -> tuple[HardState, list[Entry]]:
    """Return the hard state and log entries that an initial member starts with."""
    entries = [
        change_entry(index, 1, ConfigChangeKind.ADD_VOTER, member_id)
        for index, member_id in enumerate(sorted(voters), 1)
    ]
    return HardState(term=1, commit=len(entries)), entries


def log_of(terms: Sequence[int]) -> list[Entry]:
    """Return log entries with the given terms, starting at index 1."""
    return [normal_entry(index, term) for index, term in enumerate(terms, 1)]


def configuration(*voters: int, learners: Iterable[int] = ()) -> Configuration:
    return Configuration(frozenset(voters), frozenset(learners))


class Disk:
    """The data that survives a crash."""

    def __init__(self, hard_state=None, snapshot=None, entries=()):
        self.hard_state = hard_state or HardState()
        self.snapshot: SnapshotMeta | None = snapshot
        self.entries: list[Entry] = list(entries)

    def save(self, persist: PersistRequest) -> None:
        if persist.snapshot is not None:
            self.snapshot = persist.snapshot
            self.entries = []
        if persist.entries:
            first = persist.entries[0].index
            self.entries = [e for e in self.entries if e.index < first]
            self.entries += persist.entries
        if persist.hard_state is not None:
            self.hard_state = persist.hard_state


class Member:
    """
    A Raft core with a minimal driver.

    :ivar applied: (index, term, data) of each entry applied or restored since the
        start.
    :ivar saves_at_once: if False, each disk write waits for a call to :meth:`saved`.
    :ivar reads_wal_at_once: if False, each WAL read waits for :meth:`read_wal`.
    :ivar applies_at_once: if False, the member applies no more entries.
    """

    def __init__(self, network, member_id, disk, config, randbelow, make):
        self.network = network
        self.id = member_id
        self.disk = disk
        self.config = config
        self.randbelow = randbelow
        self.make = make
        self.up = False
        self.saves_at_once = True
        self.reads_wal_at_once = True
        self.applies_at_once = True
        self.start()

    def start(self):
        self.up = True
        self.saving: PersistRequest | None = None
        self.reads: dict[int, int] = {}
        self.dropped: list[int] = []
        self.notices: list[RaftEvent] = []
        self.wal_reads: list[WalRead] = []
        self.persists = 0
        snapshot = self.disk.snapshot
        self.applied = (
            list(self.network.snapshots.get((snapshot.index, snapshot.term), ()))
            if snapshot
            else []
        )
        self.raft = self.make(
            self.config,
            hard_state=self.disk.hard_state,
            snapshot=snapshot,
            entries=[
                e
                for e in self.disk.entries
                if e.index > (snapshot.index if snapshot else 0)
            ],
            randbelow=self.randbelow,
        )
        self.raft.enable_receipts()
        self.process_ready()

    def crash(self):
        self.up = False

    @property
    def state(self):
        return self.raft

    @property
    def log(self) -> Log:
        return self.state.log

    def process_ready(self):
        """Process Ready batches until the core has no more work."""
        iterations = 0
        while self.up and self.raft.has_ready():
            iterations += 1
            assert iterations < 1000, "the Raft core never becomes idle"
            ready = self.raft.ready()
            self.network.send(ready.messages)
            self.notices += ready.notices
            if ready.persist is not None:
                assert self.saving is None
                self.saving = ready.persist
                self.persists += 1
            if ready.restore is not None:
                meta = ready.restore
                self.applied = list(
                    self.network.snapshots.get((meta.index, meta.term), ())
                )
                self.raft.report_snapshot_restored(meta)
            if ready.committed and self.applies_at_once:
                for entry in ready.committed:
                    self.apply(entry)
                self.raft.report_applied(ready.committed[-1].index)
            for read in ready.reads:
                assert read.context not in self.reads, "a read was confirmed twice"
                self.reads[read.context] = read.index
            self.dropped += ready.dropped_reads
            if self.saving is not None and self.saves_at_once:
                self._saved()
            self.wal_reads += ready.wal_reads
            while self.wal_reads and self.reads_wal_at_once:
                self._read_wal()

    def _read_wal(self):
        read, snapshot = self.wal_reads.pop(0), self.disk.snapshot
        entries = [e for e in self.disk.entries if read.first <= e.index <= read.last]
        is_purged = snapshot is not None and read.first <= snapshot.index
        self.raft.report_wal_read(read, [] if is_purged else entries[:3])

    def read_wal(self):
        """Complete the oldest pending WAL read."""
        self._read_wal()
        self.process_ready()

    def apply(self, entry):
        if entry.kind is EntryKind.CHANGE:
            self.raft.apply_config_change(decode_config_change(entry.data))
        self.applied.append((entry.index, entry.term, entry.data))
        self.network.note_applied(self.id, entry)

    def _saved(self):
        persist, self.saving = self.saving, None
        self.disk.save(persist)
        self.network.send(persist.after_sync)
        self.raft.report_persisted(persist)

    def saved(self):
        """Complete the pending disk write."""
        if self.saving is not None:
            self._saved()
            self.process_ready()

    def tick(self, count=1):
        for _ in range(count):
            self.raft.tick()
            self.process_ready()

    def step(self, message):
        if self.up:
            self.raft.step(message)
            self.process_ready()

    def propose(self, *payloads):
        accepted = self.raft.propose(payloads)
        self.process_ready()
        return accepted

    def change(self, kind, member_id):
        rejection = self.raft.propose_config_change(ConfigChange(kind, member_id))
        self.process_ready()
        return rejection

    def read(self, context):
        accepted = self.raft.read_index(context)
        self.process_ready()
        return accepted

    def transfer(self, target):
        accepted = self.raft.transfer_leadership(target)
        self.process_ready()
        return accepted

    def snapshot(self, keep=0):
        """Snapshot the applied state, and compact all but the last ``keep`` entries."""
        state = self.state
        meta = SnapshotMeta(
            state.applied_index,
            state.log.term(state.applied_index),
            state.configuration,
        )
        self.network.snapshots[meta.index, meta.term] = list(self.applied)
        self.disk.snapshot = meta
        self.raft.report_snapshot_saved(meta)
        self.raft.compact(meta.index - keep)
        self.process_ready()
        return meta

    def has_notice(self, kind):
        return any(notice.kind == kind for notice in self.notices)


class Network:
    """
    A cluster of Raft cores whose messages the test delivers or drops.

    :param voters: the IDs of the initial members. Tests may pass ``disks`` instead.
    :ivar cut: directed (sender, receiver) links that drop all messages.
    :ivar lose: a predicate that selects further messages to drop.
    """

    def __init__(
        self,
        voters: Sequence[int] = (),
        *,
        disks: dict[int, Disk] | None = None,
        seed: int = 1,
        make: Callable[..., Raft] = Raft,
        **config,
    ):
        self.random = random.Random(seed)
        self.inflight: list[Message] = []
        self.sent: list[Message] = []
        self.cut: set[tuple[int, int]] = set()
        self.lose: Callable[[Message], bool] = lambda message: False
        self.snapshots: dict[tuple[int, int], list] = {(0, 0): []}
        self.members: dict[int, Member] = {}
        self.leaders: dict[int, int] = {}  # term -> leader
        self.committed: dict[int, Entry] = {}
        self.make = make
        self.config = config
        if disks is None:
            disks = {}
            for member_id in voters:
                hard_state, entries = bootstrap(voters)
                disks[member_id] = Disk(hard_state, None, entries)
        for disk in disks.values():
            if disk.snapshot is not None:
                meta = disk.snapshot
                self.snapshots.setdefault((meta.index, meta.term), [])
        for member_id, disk in disks.items():
            self.add(member_id, disk)

    def add(self, member_id, disk=None):
        config = RaftConfig(member_id, **self.config)
        member = Member(
            self, member_id, disk or Disk(), config, self.random.randrange, self.make
        )
        self.members[member_id] = member
        return member

    def __getitem__(self, member_id) -> Member:
        return self.members[member_id]

    def __iter__(self):
        return iter(self.members.values())

    # -- messages ---------------------------------------------------------------------

    def send(self, messages):
        for encoded in map(encode_message, messages):
            message = decode_message(encoded)
            self.sent.append(message)
            if (message.sender, message.to) not in self.cut and not self.lose(message):
                self.inflight.append(message)

    def isolate(self, *ids):
        """Partition the given members from all the others."""
        for one in self.members:
            for other in self.members:
                if (one in ids) != (other in ids):
                    self.cut.add((one, other))

    def heal(self):
        self.cut.clear()
        self.lose = lambda message: False

    def deliver_one(self, message):
        self.inflight.remove(message)
        self.hand_over(message)

    def hand_over(self, message):
        member = self.members.get(message.to)
        if member is None or not member.up:
            if isinstance(message, InstallSnapshot):
                self.report_snapshot(message, ok=False)
            return
        if (message.sender, message.to) in self.cut:
            return
        member.step(message)
        if isinstance(message, InstallSnapshot):
            self.report_snapshot(message, ok=True)

    def report_snapshot(self, message, *, ok):
        sender = self.members[message.sender]
        if sender.up:
            sender.raft.report_snapshot(message.to, ok)
            sender.process_ready()

    def settle(self, limit=20_000):
        """Deliver messages in order until none are in flight."""
        while self.inflight:
            limit -= 1
            assert limit, "the network never becomes idle"
            self.hand_over(self.inflight.pop(0))
            self.check_leaders()

    # -- time --------------------------------------------------------------------------

    def tick(self, *ids, count=1):
        """
        Tick the given members (all by default), delivering messages after each round.
        """
        for _ in range(count):
            for member in list(self.members.values()):
                if member.up and (not ids or member.id in ids):
                    member.tick()
            self.settle()

    def elect(self, member_id):
        """Tick only one member until it is elected leader."""
        for _ in range(200):
            if self[member_id].raft.role is RaftRole.LEADER:
                self.settle()
                return self[member_id]
            for other in self:
                if other.up and other.id != member_id:
                    other.state.election.elapsed_ticks = 0
                    if other.raft.role is not RaftRole.LEADER:
                        other.state.leader = 0
            self[member_id].tick()
            self.settle()
        raise AssertionError(f"{member_id} is not elected")

    def until_leader(self, ticks=400):
        """Tick all members until one is elected leader."""
        for _ in range(ticks):
            self.tick()
            leader = self.leader()
            if leader is not None:
                return leader
        raise AssertionError("nobody is elected")

    def leader(self):
        leading = [m for m in self if m.up and m.raft.role is RaftRole.LEADER]
        return max(leading, key=lambda m: m.raft.term, default=None)

    def restart(self, member_id):
        member = self[member_id]
        member.crash()
        member.start()
        return member

    # -- Safety checks -----------------------------------------------------------------

    def note_applied(self, member_id, entry):
        """Check state machine safety: all members apply the same entry at an index."""
        known = self.committed.setdefault(entry.index, entry)
        assert known == entry, f"{member_id} applied {entry}, somebody {known}"

    def check_leaders(self):
        """Election safety: at most one leader in a term."""
        for member in self:
            if member.up and member.raft.role is RaftRole.LEADER:
                known = self.leaders.setdefault(member.raft.term, member.id)
                assert known == member.id, (
                    f"{known} and {member.id} lead in term {member.raft.term}"
                )

    def check(self):
        self.check_leaders()
        up = [m for m in self if m.up]
        for member in up:
            log = member.log
            # Leader completeness: the leader of the highest term has every committed
            # entry.
            if member.raft.role is RaftRole.LEADER and member.raft.term == max(
                m.raft.term for m in up
            ):
                for index, entry in self.committed.items():
                    assert index <= log.offset or (
                        index <= log.last and log.term(index) == entry.term
                    ), f"leader {member.id} lacks committed {entry}"
            for index in range(log.offset + 1, member.raft.commit + 1):
                known = self.committed.get(index)
                assert known is None or known == log.slice(index, index)[0]
        # Log matching: logs that agree on an index and term agree on all earlier
        # entries.
        for one in up:
            for other in up:
                if one.id < other.id:
                    check_log_matching(one.log, other.log)


def check_log_matching(one: Log, other: Log) -> None:
    first = max(one.offset, other.offset) + 1
    last = min(one.last, other.last)
    matching = False
    for index in range(last, first - 1, -1):
        same_term = one.term(index) == other.term(index)
        matching = matching or same_term
        if matching:
            assert one.slice(index, index) == other.slice(index, index), (
                f"logs differ at {index} below a common entry"
            )


# -- Helpers for a single core, whose peers the test impersonates ----------------------


def start_lone_member(
    terms: Sequence[int] = (),
    *,
    term: int | None = None,
    vote: int = 0,
    commit: int = 0,
    voters: Iterable[int] = (1, 2, 3),
    learners: Iterable[int] = (),
    snapshot: SnapshotMeta | None = None,
    **config,
) -> Member:
    """Start member 1 with the given log and no running peers."""
    if snapshot is None:
        snapshot = SnapshotMeta(0, 0, configuration(*voters, learners=learners))
    entries = [
        normal_entry(index, entry_term)
        for index, entry_term in enumerate(terms, snapshot.index + 1)
    ]
    if term is None:
        term = max([*terms, snapshot.term])
    disk = Disk(HardState(term, vote, commit), snapshot, entries)
    return Network(disks={1: disk}, **config)[1]


def take_sent(member: Member, kind: type | None = None) -> list:
    """Return and clear the messages that a member sent, optionally of one type."""
    sent = [message for message in member.network.sent if message.sender == member.id]
    member.network.sent.clear()
    member.network.inflight.clear()
    return [m for m in sent if kind is None or isinstance(m, kind)]


def time_out(member: Member) -> None:
    """Tick a member until its election timeout expires."""
    campaigns = member.state.election.timeout_ticks
    member.tick(campaigns)


def make_leader(member: Member) -> int:
    """Make member 1 win an election, and return its term."""
    state = member.state
    time_out(member)
    others = sorted(state.configuration.voters - {1})
    if member.raft.role is RaftRole.PRE_CANDIDATE:
        for other in others:
            member.step(VoteResponse(1, other, state.term + 1, True, True))
    member.saved()
    for other in others:
        member.step(VoteResponse(1, other, state.term, True, False))
    assert member.raft.role is RaftRole.LEADER
    take_sent(member)
    return state.term


def ack(member: Member, *others: int, index: int | None = None) -> None:
    """Deliver append responses that acknowledge the whole log, or up to ``index``."""
    last = member.log.last if index is None else index
    for other in others:
        member.step(AppendResponse(1, other, member.raft.term, last, False, 0, 0))


def terms_of(member: Member) -> list[int]:
    log = member.log
    return [entry.term for entry in entries_of(log)]


def make_follower(member: Member, leader: int = 2, term: int | None = None) -> None:
    """Make member 1 a follower by delivering a leader's heartbeat."""
    member.step(Heartbeat(1, leader, term or max(member.raft.term, 1), 0, 1))
    take_sent(member)
