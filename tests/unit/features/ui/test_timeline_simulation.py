"""
Runs real members through random faults and membership changes, and compares each
member's timeline with what happened.
"""

import re
from collections import Counter
from math import inf
from random import Random

import attrs
import pytest

from kvd.raft.messages import ConfigChangeKind
from tests.support.sizes import random_runs
from tests.unit.features.ui.metric_helpers import UiCluster

STEPS = 10
SAMPLING_MS = 2_000
"""A change can be dated this much early or late, as members sample once a second."""
ELECTION_MS = 4_000
"""Nobody can witness anything for this long after the leader is lost."""
CLOCKS_MS = 1_000
"""Members ignore a smaller difference between their clocks."""
SETTLE_SECONDS = 7
WORDS = "was added|joined|was promoted|was removed|became unreachable|is reachable"
FACT = re.compile(rf"(?:m|peer-)(\d+)\S* .*?({WORDS}|became leader in term \d+)")
OWN_NOTE = re.compile("is campaigning but receives no votes|has caught up")


@attrs.define
class Fact:
    """Something that happened, and the time within which an event may be dated."""

    member_id: int
    words: str
    earliest: float
    latest: float
    is_required: bool = True

    def matches(self, member_id, words, time):
        is_timely = self.earliest - SAMPLING_MS <= time <= self.latest + SAMPLING_MS
        return (member_id, words) == (self.member_id, self.words) and is_timely


class Trial:
    """A cluster of which a majority always stays up, and its true history."""

    def __init__(self, seed):
        self.random = Random(seed)
        count = self.random.choice([3, 3, 5])
        offsets = [0, 0, 0, 0.3, -3600, 90]
        ahead = {item: self.random.choice(offsets) for item in range(1, 30)}
        self.pages = UiCluster(count, ahead_seconds=ahead)
        self.cluster = self.pages.cluster
        self.voters = set(range(1, count + 1))
        self.learners = set()
        self.facts = []
        self.outages = []
        self.leaders = {}
        self.shown = Counter()
        self.rows = set()
        self.run(SETTLE_SECONDS)
        self.facts[0].earliest = -inf

    @property
    def now(self):
        return self.pages.now_ns() // 1_000_000

    @property
    def members(self):
        return sorted(self.voters | self.learners)

    def run(self, seconds):
        """Let time pass, and note the elections."""
        for _ in range(round(seconds * 10)):
            self.cluster.run(0.1)
            for one in self.cluster.all():
                if one.running and one.node.is_leader:
                    self._note_leader(one.member_id, one.node.status().raft.term)

    def _note_leader(self, member_id, term):
        if term not in self.leaders:
            self.leaders[term] = member_id
            words = f"became leader in term {term}"
            fact = Fact(member_id, words, self.now, self.now, is_required=term > 2)
            self.facts.append(fact)

    def happened(self, member_id, words, *, delay_ms=0, is_required=True):
        fact = Fact(member_id, words, self.now, self.now + delay_ms, is_required)
        self.facts.append(fact)

    def was_away(self, member_id, since, *, returns=True):
        is_long = self.now - since > ELECTION_MS + SAMPLING_MS
        self.outages.append((member_id, since, self.now))
        lost = Fact(member_id, "became unreachable", since, self.now, is_long)
        self.facts.append(lost)
        if returns:
            self.happened(
                member_id, "is reachable", delay_ms=ELECTION_MS, is_required=is_long
            )

    def victim(self):
        leader = self.cluster.leader.member_id
        return self.random.choice([leader, *self.members])

    def pause(self):
        self.run(self.random.choice([0, 0.5, 1.5, 3, 8, 12]))

    # -- Steps -------------------------------------------------------------------------

    def partition(self):
        """Cut off a minority. As in a real network, its links do not fail at once."""
        minority, since = {self.victim()}, self.now
        if len(self.voters) >= 5:
            minority.add(self.victim())
        others = [item for item in self.members if item not in minority]
        self.random.shuffle(others)
        for other in others:
            self.pages.cut(minority, [other])
            self.run(self.random.choice([0, 0.1]))
        self.pause()
        self.check_majority_keeps_events(others)
        self.pages.heal()
        for member_id in minority:
            self.was_away(member_id, since)

    def restart(self, member_id=None):
        member_id, since = member_id or self.victim(), self.now
        self.pages.stop(member_id)
        self.pause()
        self.check_majority_keeps_events(set(self.members) - {member_id})
        self.pages.restart(member_id)
        self.was_away(member_id, since)
        while not self.cluster[member_id].node.status().ready_to_serve:
            self.run(0.1)

    def restart_all_in_turn(self):
        """Restart each member as soon as the one before it is ready."""
        for member_id in self.random.sample(self.members, len(self.members)):
            self.restart(member_id)

    def add_or_promote(self):
        if self.learners:
            member_id = self.learners.pop()
            self.pages.change(ConfigChangeKind.ADD_VOTER, member_id)
            self.voters.add(member_id)
            self.happened(member_id, "was promoted")
            return
        member_id = max(self.cluster.network.members) + 1
        self.pages.add_learner(member_id)
        self.happened(member_id, "was added")
        self.pause()
        self.pages.restart(member_id)
        self.learners.add(member_id)
        self.happened(member_id, "joined")

    def remove(self):
        """Remove a member that is running, or one that has been down for a while."""
        member_id, since = self.victim(), self.now
        if len(self.voters - {member_id}) < 3:
            self.add_or_promote()
            return
        if self.random.random() < 2 / 3:
            self.pages.stop(member_id)
            self.run(8)
            self.was_away(member_id, since, returns=False)
        self.pages.change(ConfigChangeKind.REMOVE, member_id)
        self.happened(member_id, "was removed", delay_ms=ELECTION_MS)
        self.voters.discard(member_id)
        self.learners.discard(member_id)
        self.run(1)
        if self.cluster[member_id].running:
            self.pages.stop(member_id)

    # -- Checks ------------------------------------------------------------------------

    def read(self, member_id):
        """Return a member's events and state histories, on the true clock."""
        page = self.pages.get_cluster_page(member_id)
        ahead_ms = self.pages.ahead_seconds[member_id] * 1000
        events = []
        for event in page["events"]:
            if not OWN_NOTE.search(event["text"]):
                found = FACT.match(event["text"])
                assert found, f"m{member_id} shows a false event: {event}"
                events.append((int(found[1]), found[2], event["time"] - ahead_ms))
        outages = [
            (int(row["id"], 16), span["from"] - ahead_ms, span["to"] - ahead_ms)
            for row in page["state_histories"]
            for span in row["spans"]
            if span["state"] == "unreachable"
        ]
        return events, outages, {row["id"] for row in page["state_histories"]}

    def check_majority_keeps_events(self, member_ids):
        for member_id in member_ids:
            events, _, rows = self.read(member_id)
            vanished = self.shown - Counter(event[:2] for event in events)
            assert not vanished, f"m{member_id} has lost events: {vanished}"
            assert rows >= self.rows, f"m{member_id} has lost rows"

    def check(self):
        for member_id in self.members:
            events, outages, rows = self.read(member_id)
            self.check_events(member_id, events)
            for absent, begin, end in outages:
                slack = SAMPLING_MS + CLOCKS_MS
                assert self.was_away_throughout(absent, begin + slack, end - slack), (
                    f"m{member_id} draws a false outage of m{absent}"
                )
            self.shown |= Counter(event[:2] for event in events)
            self.rows |= rows
        self.check_majority_keeps_events(self.members)

    def was_away_throughout(self, member_id, begin, end):
        return begin > end or any(
            (absent, since <= begin, end <= until) == (member_id, True, True)
            for absent, since, until in self.outages
        )

    def check_events(self, member_id, events):
        unlisted = sorted(self.facts, key=lambda fact: not fact.is_required)
        for event in events:
            fact = next((fact for fact in unlisted if fact.matches(*event)), None)
            assert fact, f"m{member_id} shows a false event: {event}"
            unlisted.remove(fact)
        missing = [fact for fact in unlisted if fact.is_required]
        assert not missing, f"m{member_id} does not show {missing}"


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(random_runs(12)))
def test_timeline_shows_what_happened_and_keeps_it(seed):
    trial = Trial(seed)
    steps = {
        trial.partition: 3,
        trial.restart: 2,
        trial.restart_all_in_turn: 1,
        trial.add_or_promote: 3,
        trial.remove: 2,
    }
    for step in trial.random.choices(list(steps), list(steps.values()), k=STEPS):
        step()
        trial.run(SETTLE_SECONDS)
        trial.check()
