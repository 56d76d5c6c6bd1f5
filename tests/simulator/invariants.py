"""
The invariants of Raft, checked after every step of a simulated cluster (raft paper,
figure 3).
"""

import copy
from collections import defaultdict
from collections.abc import Callable, Sequence

from kvd.base.value_class import ValueClass
from kvd.raft.messages import (
    Configuration,
    Entry,
    HardState,
    RaftRole,
    SnapshotMeta,
)
from kvd.store.membership.history import History

BOOTSTRAP_TERM = 1
CONFIGURATIONS_KEPT = 4
"""How many recent configurations may supply the quorum for an acknowledged write."""


class Violated(AssertionError):
    """Raised when the simulation violates an invariant."""


def _describe_outcome(outcome: object) -> str:
    """Like ``repr``, but show the contents of long values instead of their address."""
    text = repr(outcome)
    if "<memory at" not in text:
        return text
    match outcome:
        case memoryview():
            return repr(outcome.tobytes())
        case ValueClass():
            parts = [getattr(outcome, name) for name in outcome.__slots__]
        case Exception():
            parts = outcome.args
        case tuple() | list():
            parts = outcome
        case _:
            return text
    return f"{type(outcome).__name__}({', '.join(map(_describe_outcome, parts))})"


class DurableLog:
    """
    A model of what a member's disk must contain, built from its completed saves.

    :ivar terms: the term of each entry by index, including entries that the member's
        own snapshots cover.
    :ivar base: the index of the snapshot received from a leader, after which the log
        starts.
    :param known: True if the disk starts empty. Otherwise the model adopts what the
        first start recovers.
    """

    def __init__(self, *, known: bool = True) -> None:
        self._known = known
        self.terms: dict[int, int] = {}
        self.base = 0
        self.base_term = 0
        self.last = 0
        self.hard_state = HardState()
        self.pending: (
            tuple[HardState | None, Sequence[Entry], SnapshotMeta | None] | None
        ) = None

    def term(self, index: int) -> int:
        """Return the term of the durable entry at an index, or 0 if there is none."""
        if index == self.base:
            return self.base_term
        return self.terms.get(index, 0)

    def volatile_term(self, index: int) -> int:
        """Return the term at an index, assuming that the in-flight save completes."""
        if self.pending is not None:
            _, entries, snapshot = self.pending
            if entries and index >= entries[0].index:
                place = index - entries[0].index
                return entries[place].term if place < len(entries) else 0
            if snapshot is not None:
                return snapshot.term if index == snapshot.index else 0
        return self.term(index)

    def done(self) -> None:
        """Record that the in-flight save has completed."""
        if self.pending is None:
            raise Violated("a save was reported done twice")
        hard_state, entries, snapshot = self.pending
        self.pending = None
        if snapshot is not None:
            self.terms.clear()
            self.base, self.base_term = snapshot.index, snapshot.term
            self.last = snapshot.index
        if entries:
            for index in range(entries[-1].index + 1, self.last + 1):
                self.terms.pop(index, None)
            for entry in entries:
                self.terms[entry.index] = entry.term
            self.last = entries[-1].index
        if hard_state is not None:
            self.hard_state = hard_state

    def holds(self, index: int, term: int) -> bool:
        return index < self.base or self.term(index) == term

    def recovered(
        self,
        hard_state: HardState,
        snapshot: SnapshotMeta | None,
        entries: Sequence[Entry],
    ) -> None:
        """
        Check the state that a restart recovered against the completed saves.

        A save that was in flight may be complete, partial or missing. The model then
        adopts the recovered state.
        """
        if not self._known:
            self._known = True
            self._adopt(hard_state, snapshot, entries)
            return
        own = self.hard_state
        if (hard_state.term, hard_state.commit) < (own.term, 0) or (
            hard_state.term == own.term and own.vote and hard_state.vote != own.vote
        ):
            raise Violated(f"restart forgot {own}: it found {hard_state}")
        base = snapshot.index if snapshot is not None else 0
        found = {entry.index: entry.term for entry in entries}
        replaced = self._replaced_from()
        for index, term in self.terms.items():
            if index > base and index < replaced and found.get(index) != term:
                raise Violated(
                    f"restart forgot entry {index} of term {term}: "
                    f"it found {found.get(index)}"
                )
        if self.base > base:
            raise Violated(f"restart forgot the snapshot at {self.base}")
        if snapshot is not None and snapshot.term not in (
            self.term(base),
            self.volatile_term(base),
        ):
            raise Violated(f"restart took a snapshot that no save named: {snapshot}")
        for entry in entries:
            index, term = entry.index, entry.term
            if index > self.base and term not in (
                self.term(index),
                self.volatile_term(index),
            ):
                raise Violated(f"restart made up entry {index} of term {term}")
        if own.commit > max([base, *found]):
            raise Violated(f"restart forgot entries up to the commit of {own}")
        self._adopt(hard_state, snapshot, entries)

    def _replaced_from(self) -> int:
        """Return the first index that the in-flight save may have overwritten."""
        if self.pending is None:
            return 1 << 62
        _, entries, snapshot = self.pending
        if snapshot is not None:
            return 0
        return entries[0].index if entries else 1 << 62

    def _adopt(
        self,
        hard_state: HardState,
        snapshot: SnapshotMeta | None,
        entries: Sequence[Entry],
    ) -> None:
        self.pending = None
        self.hard_state = hard_state
        if snapshot is not None:
            if self.term(snapshot.index) != snapshot.term:
                self.terms.clear()
                self.base, self.base_term = snapshot.index, snapshot.term
            self.last = snapshot.index
        else:
            self.last = 0
        for entry in entries:
            self.terms[entry.index] = entry.term
            self.last = entry.index
        for index in [index for index in self.terms if index > self.last]:
            del self.terms[index]


class _RunState:
    """The last observed state of one run of a member."""

    __slots__ = ("commit", "compacted", "leads", "term")

    def __init__(self) -> None:
        self.term = -1
        self.commit = 0
        self.compacted = 0
        self.leads = False


class Invariants:
    """
    Checks Raft's invariants after every step, and raises :class:`Violated`.

    :ivar applied: the term, data and result of each applied entry, by index.
    """

    def __init__(self) -> None:
        self.logs: defaultdict[int, DurableLog] = defaultdict(DurableLog)
        self.applied: dict[int, tuple[int, bytes, str]] = {}
        self.leaders: dict[int, int] = {}
        self.configurations: list[tuple[int, Configuration]] = [(0, Configuration())]
        self._lost: defaultdict[int, list[DurableLog]] = defaultdict(list)
        self._entries: dict[tuple[int, int], tuple[int, bytes]] = {}
        self._committed: dict[int, int] = {}
        self._commit_moments: list[tuple[int, int]] = [(0, 0)]  # index, leader's term
        self._run_states: dict[int, _RunState] = {}
        self._histories: dict[int, History] = {}

    def branch(self, member_id: int, *, backup: bool = False) -> Invariants:
        """
        Return the checker for a new cluster that starts from a member's data.

        The committed entries on that member's disk must survive. Later terms and
        configurations belong only to the old cluster.

        :param backup: the cluster starts from a backup, whose term is that of its last
            entry.
        """
        log = copy.deepcopy(self.logs[member_id])
        known = log.hard_state
        last_term = log.term(log.last) if backup else known.term
        other = Invariants()
        other.logs[member_id] = log
        other.applied = {
            index: applied
            for index, applied in self.applied.items()
            if index <= log.last and log.holds(index, applied[0])
        }
        other.leaders = {
            term: leader for term, leader in self.leaders.items() if term <= last_term
        }
        other.configurations = [
            found for found in self.configurations if found[0] <= known.commit
        ]
        return other

    # -- saves ----------------------------------------------------------------

    def forget(self, member_id: int) -> None:
        """
        Reset the durability model of a member whose disk was lost.

        Its former copies of entries still count toward the quorum of an acknowledged
        write.
        """
        self._lost[member_id].append(self.logs.pop(member_id))

    def saving(
        self,
        member_id: int,
        hard_state: HardState | None,
        entries: Sequence[Entry],
        snapshot: SnapshotMeta | None,
    ) -> None:
        log = self.logs[member_id]
        if log.pending is not None:
            raise Violated(f"{member_id} saves twice at one time")
        if not self._lost and not any(
            item.last or item.pending for item in self.logs.values()
        ):
            # An initial member sends nothing until its first entries are saved. If that
            # save reached no disk, the members may bootstrap with different entries.
            self._entries.clear()
        log.pending = (hard_state, entries, snapshot)
        if not entries:
            return
        # Log matching: an index and term identify an entry and its predecessor.
        previous = log.volatile_term(entries[0].index - 1)
        for entry in entries:
            own = (previous, entry.data)
            if self._entries.setdefault((entry.index, entry.term), own) != own:
                raise Violated(
                    f"log matching: {member_id} has another entry {entry.index} "
                    f"of term {entry.term}"
                )
            previous = entry.term

    def saved(self, member_id: int) -> None:
        self.logs[member_id].done()

    def recovered(
        self,
        member_id: int,
        hard_state: HardState,
        snapshot: SnapshotMeta | None,
        entries: Sequence[Entry],
    ) -> None:
        """
        Check what a restart recovered, as :meth:`DurableLog.recovered` does.

        ``force-new-cluster`` writes entries in a term without a leader, before it sends
        anything. If they reached no disk, its next attempt may write different ones.
        """
        log = self.logs[member_id]
        unsaved = log.pending[1] if log.pending else ()
        log.recovered(hard_state, snapshot, entries)
        for index, term, _, _ in unsaved:
            is_forced = term > BOOTSTRAP_TERM and term not in self.leaders
            if is_forced and not any(
                other.volatile_term(index) == term for other in self.logs.values()
            ):
                self._entries.pop((index, term), None)

    # -- After each reactor iteration --------------------------------------------------

    def started(self, member_id: int) -> None:
        self._run_states[member_id] = _RunState()

    def after_iteration(
        self,
        member_id: int,
        *,
        term: int,
        role: RaftRole,
        commit: int,
        term_at: Callable[[int], int],
    ) -> None:
        """
        Check a member's term, commit index and leadership after an iteration.

        :param term_at: returns the term of an entry in the member's log, or a value of
            at most 0 if it is missing or compacted.
        """
        seen = self._run_states[member_id]
        if term != seen.term:
            if term < seen.term:
                raise Violated(f"{member_id} went back from term {seen.term} to {term}")
            seen.term = term
            seen.leads = False
        if commit != seen.commit:
            self._check_commit(member_id, seen.commit, commit, term, term_at)
            seen.commit = commit
        if role is RaftRole.LEADER and not seen.leads:
            seen.leads = True
            self._check_new_leader(member_id, term, term_at)

    def check_history(self, member_id: int, history: History) -> None:
        """Check a member's marks against the last ones of each member, and its own."""
        if history != self._histories.get(member_id):
            for other_id, other in self._histories.items():
                if history.differs_from(other):
                    raise Violated(
                        f"false verdict: {member_id} has {history}, and {other_id} has "
                        f"{other}"
                    )
            self._histories[member_id] = history

    def _check_new_leader(
        self, member_id: int, term: int, term_at: Callable[[int], int]
    ) -> None:
        other = self.leaders.setdefault(term, member_id)
        if other != member_id:
            raise Violated(
                f"election safety: {other} and {member_id} both lead term {term}"
            )
        for index, in_term in reversed(self._commit_moments):
            if in_term < term:
                must = self._committed.get(index, 0)
                own = term_at(index)
                if own != must and index > self._compacted(member_id, term_at):
                    raise Violated(
                        f"leader completeness: {member_id} leads term {term} without "
                        f"entry {index} of term {must}, committed in term {in_term}"
                    )
                break

    def _compacted(self, member_id: int, term_at: Callable[[int], int]) -> int:
        """Return the last index that the member has compacted into a snapshot."""
        seen = self._run_states[member_id]
        while seen.commit and term_at(seen.compacted + 1) <= 0:
            if seen.compacted >= seen.commit:
                break
            seen.compacted += 1
        return seen.compacted

    def _check_commit(
        self,
        member_id: int,
        before: int,
        commit: int,
        term: int,
        term_at: Callable[[int], int],
    ) -> None:
        if commit < before:
            raise Violated(f"{member_id} took its commit back: {before} to {commit}")
        for index in range(before + 1, commit + 1):
            own = term_at(index)
            if own > 0 and self._committed.setdefault(index, own) != own:
                raise Violated(
                    f"{member_id} commits entry {index} of term {own}, others "
                    f"committed that of term {self._committed[index]}"
                )
        if commit > self._commit_moments[-1][0]:
            self._commit_moments.append((commit, term))

    # -- applying -------------------------------------------------------------

    def check_apply(
        self, member_id: int, entry: Entry, before: int, outcome: object
    ) -> bool:
        """
        Check that all members apply the same entries in order, with the same results.

        :returns: whether this member is the first to apply the entry.
        """
        if entry.index != before + 1:
            raise Violated(
                f"{member_id} applies entry {entry.index} after entry {before}"
            )
        own = (entry.term, entry.data, _describe_outcome(outcome))
        known = self.applied.get(entry.index)
        if known is None:
            self.applied[entry.index] = own
            return True
        if known[:2] != own[:2]:
            raise Violated(
                f"state machine safety: {member_id} applies another entry "
                f"{entry.index}, of term {entry.term} instead of {known[0]}"
            )
        if known[2] != own[2]:
            raise Violated(
                f"{member_id} has another outcome of entry {entry.index}: "
                f"{own[2]} instead of {known[2]}"
            )
        return False

    def configured(self, index: int, configuration: Configuration) -> None:
        """Record the configuration that an applied membership change produced."""
        if index > self.configurations[-1][0]:
            self.configurations.append((index, configuration))

    def acknowledged(self, index: int, term: int) -> None:
        """Check that an acknowledged write is durable on a quorum."""
        for _, configuration in self.configurations[-CONFIGURATIONS_KEPT:]:
            voters = configuration.voters
            holders = sum(self._has_held(voter, index, term) for voter in voters)
            if holders * 2 > len(voters):
                return
        raise Violated(
            f"entry {index} of term {term} was acknowledged, no quorum holds it"
        )

    def _has_held(self, voter: int, index: int, term: int) -> bool:
        logs = [self.logs[voter], *self._lost[voter]]
        return any(log.holds(index, term) for log in logs)
