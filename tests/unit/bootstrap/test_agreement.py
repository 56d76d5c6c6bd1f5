"""The bootstrap protocol: a timeout decides nothing, and one rejection is final."""

from functools import partial
from random import Random

import attrs
import pytest
from twisted.internet.defer import CancelledError, Deferred, fail, succeed
from twisted.internet.task import Clock
from twisted.logger import formatEvent, globalLogPublisher

from kvd.bootstrap.agreement import (
    LOG_INTERVAL_SECONDS,
    RETRY_SECONDS,
    BootstrapAgreement,
)
from kvd.errors import DataLost, PeerError
from kvd.store.membership.directory_ids import UNKNOWN, BootstrapState, InitialMembers
from tests.support.sizes import sized

SILENT = PeerError("no response within 3 seconds")
LOST = DataLost("member 1 has already been bootstrapped")
LEVEL = 4
ALL = InitialMembers({1: 0xF1, 2: 0xF2, 3: 0xF3}, LEVEL)
QUERIES_MAX = 100


def state_with_only_self(member_id, directory_id=UNKNOWN, level=LEVEL):
    """Return the state of a peer whose bootstrap list names only itself."""
    return BootstrapState(
        InitialMembers({member_id: directory_id}, level), has_started=False
    )


def state_with_list(initial_members, *, started=False):
    return BootstrapState(initial_members, started)


class ScriptedAgreement:
    """Runs the protocol as member 1, with scripted responses from members 2 and 3."""

    def __init__(self, two, three):
        self.clock = Clock()
        self.responses = {2: two, 3: three}
        self.query_count = 0
        self.kept = []
        self.waiting = []
        self.result = None
        agreement = BootstrapAgreement(
            bootstrap_list=state_with_only_self(1).initial_members,
            directory_id=0xF1,
            others={2: "two at http://m2:2380", 3: "three at http://m3:2380"},
            query=self.query,
            persist=self.persist,
            on_waiting=self.waiting.append,
            clock=self.clock,
        )
        self.agreeing = Deferred.fromCoroutine(agreement.agree())
        self.agreeing.addBoth(self.on_result)

    def query(self, member_id):
        self.query_count += 1
        assert self.query_count < QUERIES_MAX, "queries are sent without a pause"
        output = self.responses[member_id]
        if isinstance(output, list):
            output = output.pop(0) if len(output) > 1 else output[0]
        if isinstance(output, Deferred):
            return output
        return fail(output) if isinstance(output, Exception) else succeed(output)

    def persist(self, initial_members):
        self.kept.append(initial_members)
        return succeed(None)

    def on_result(self, result):
        self.result = getattr(result, "value", result)

    def run(self, seconds):
        for _ in range(int(seconds / RETRY_SECONDS)):
            self.query_count = 0
            self.clock.advance(RETRY_SECONDS)


def test_members_bootstrap_once_they_all_report_the_same_initial_member_list():
    first = InitialMembers({1: 0xF1, 2: UNKNOWN, 3: UNKNOWN}, LEVEL)
    requesting = ScriptedAgreement(
        [
            state_with_only_self(2),
            state_with_list(InitialMembers({1: UNKNOWN, 2: 0xF2, 3: 0xF3}, LEVEL)),
            state_with_list(ALL),
        ],
        [
            state_with_only_self(3),
            state_with_list(InitialMembers({1: 0xF1, 2: UNKNOWN, 3: 0xF3}, LEVEL)),
            state_with_list(ALL),
        ],
    )
    assert requesting.result == ALL
    assert requesting.kept == [first, ALL], "saved before peers rely on it"
    assert requesting.clock.getDelayedCalls() == []


def test_data_directory_id_is_withheld_from_peers_until_all_members_are_reachable():
    """A machine image taken now would have the same directory ID."""
    requesting = ScriptedAgreement(SILENT, state_with_only_self(3))
    requesting.run(60)
    assert requesting.kept == []


def test_cluster_bootstraps_at_the_lowest_feature_level_among_its_members():
    older = attrs.evolve(ALL, feature_level=2)
    requesting = ScriptedAgreement(
        [state_with_only_self(2, level=2), state_with_list(older)],
        [state_with_only_self(3), state_with_list(older)],
    )
    assert requesting.result == older


@pytest.mark.parametrize("two", [SILENT, PeerError("connection refused")])
def test_unreachable_member_blocks_bootstrap_indefinitely(two):
    requesting = ScriptedAgreement(two, state_with_list(ALL))
    requesting.run(sized(600, small=150))
    assert requesting.result is None
    requesting.responses[2] = state_with_list(ALL)
    requesting.run(1)
    assert requesting.result == ALL


def test_bootstrap_waits_for_a_peer_that_reports_a_different_member_list():
    """The peer may have restarted, and may not have reached all members yet."""
    requesting = ScriptedAgreement(state_with_list(ALL), state_with_only_self(3, 0xF3))
    requesting.run(600)
    assert requesting.result is None
    requesting.responses[3] = state_with_list(ALL)
    requesting.run(1)
    assert requesting.result == ALL


def test_member_bootstraps_despite_an_unreachable_peer_once_another_peer_has():
    """Member 1 cannot reach member 3, but member 2 can."""
    requesting = ScriptedAgreement(
        state_with_list(InitialMembers({1: UNKNOWN, 2: 0xF2, 3: 0xF3}, LEVEL)), SILENT
    )
    assert requesting.kept == [ALL]
    requesting.run(60)
    assert requesting.result is None, "not all peers have responded"
    requesting.responses[2] = state_with_list(ALL, started=True)
    requesting.run(1)
    assert requesting.result == ALL


def test_member_adopts_the_initial_member_list_of_an_already_bootstrapped_peer():
    known = InitialMembers({1: 0xF1, 2: 0xF2, 3: 0xF9}, 3)
    requesting = ScriptedAgreement(state_with_list(known, started=True), SILENT)
    assert requesting.result == known
    assert requesting.kept == [known]


def test_one_peer_reporting_that_this_member_lost_its_data_prevents_bootstrap():
    for others in (
        SILENT,
        state_with_only_self(3),
        state_with_list(ALL, started=True),
        Deferred(),
    ):
        assert ScriptedAgreement(LOST, others).result is LOST


def test_bootstrap_adopts_the_new_data_directory_id_of_a_peer_with_a_replaced_disk():
    other = InitialMembers(ALL.directory_ids | {3: 0xF4}, LEVEL)
    requesting = ScriptedAgreement(
        [state_with_list(ALL), state_with_list(ALL), state_with_list(other)],
        [state_with_only_self(3, 0xF4), state_with_list(other)],
    )
    requesting.run(1)
    assert requesting.result == other


def test_canceling_bootstrap_cancels_all_queries_and_timers():
    never = Deferred()
    requesting = ScriptedAgreement(never, SILENT)
    requesting.agreeing.cancel()
    assert isinstance(requesting.result, CancelledError)
    assert never.called
    waiting = ScriptedAgreement(SILENT, SILENT)
    waiting.agreeing.cancel()
    assert isinstance(waiting.result, CancelledError)
    assert waiting.clock.getDelayedCalls() == []


def test_unreachable_initial_members_are_logged_once_as_info_and_then_as_warnings():
    lines = []

    def observe(event):
        lines.append((event["log_level"].name, formatEvent(event)))

    globalLogPublisher.addObserver(observe)
    try:
        requesting = ScriptedAgreement(SILENT, state_with_only_self(3))
        assert [level for level, _ in lines] == ["info"]
        assert lines[0][1].startswith(
            "waiting for initial members: two at http://m2:2380 (no response within 3 "
            "seconds); "
        )
        assert requesting.waiting == ["two at http://m2:2380"]
        # Every member of a new cluster logs the first message, so it has no recovery
        # advice.
        assert "lost" not in lines[0][1]
        requesting.run(3 * LOG_INTERVAL_SECONDS)
        assert lines[1][1].endswith(
            "not mounted (docs/operations/members.rst, Replacing a lost disk)"
        )
    finally:
        globalLogPublisher.removeObserver(observe)
    assert [level for level, _ in lines] == ["info", "warn", "warn", "warn"]


class SimulatedMember:
    """
    A simulated initial member whose disk can be erased or rolled back.

    :ivar life: identifies this incarnation of its data. It changes at each bootstrap.
    :ivar met: the incarnations of the members that it has run with.
    """

    def __init__(self, simulation, member_id):
        self.simulation = simulation
        self.member_id = member_id
        self.up = False
        self.lose_disk()

    def lose_disk(self):
        self.directory_id = self.simulation.random.randrange(1, 1 << 64)
        self.kept = InitialMembers({})
        self.life = None
        self.met = set()

    def start(self):
        self.up = True
        if self.life is not None:
            return
        if len(self.kept.directory_ids) < 2:
            self.image = self.directory_id, self.kept
        is_known = self.kept.directory_ids.get(self.member_id) == self.directory_id
        if not is_known:
            self.directory_id = self.simulation.random.randrange(1, 1 << 64)
        others = {member: str(member) for member in self.simulation.initial_members}
        del others[self.member_id]
        self.notified = InitialMembers(
            {self.member_id: self.directory_id if is_known else UNKNOWN},
            self.simulation.random.randint(1, 3),
        )
        requesting = BootstrapAgreement(
            bootstrap_list=self.notified,
            directory_id=self.directory_id,
            others=others,
            query=self.query,
            persist=self.persist,
            on_waiting=lambda _: None,
            clock=self.simulation.clock,
        )
        self.agreeing = Deferred.fromCoroutine(requesting.agree())
        self.agreeing.addCallbacks(self.bootstrap, self.on_rejected)

    def stop(self):
        self.up = False
        if self.life is None:
            self.agreeing.cancel()

    def roll_back_disk(self):
        self.directory_id, self.kept = self.image
        self.life = None
        self.met = set()

    def persist(self, initial_members):
        self.notified = self.kept = initial_members
        return succeed(None)

    def query(self, member_id):
        directory_id = self.notified.directory_ids[self.member_id]
        return self.simulation.respond(self.member_id, directory_id, member_id)

    def on_rejected(self, failure):
        failure.trap(DataLost, CancelledError)
        self.up = False

    def bootstrap(self, initial_members):
        """Bootstrap, and count the peers that depend on this member's lost data."""
        self.simulation.bootstraps += 1
        self.life = self.simulation.bootstraps
        for other in self.simulation.initial_members.values():
            for member_id, life in other.met:
                if member_id == self.member_id and life != self.life:
                    self.simulation.forgotten += 1


class BootstrapSimulation:
    """Simulates initial members that restart, lose disks, and respond late or never."""

    def __init__(self, seed, count):
        self.random = Random(seed)
        self.clock = Clock()
        self.bootstraps = self.forgotten = self.differing = 0
        self.initial_members = {}
        for member_id in range(1, count + 1):
            self.initial_members[member_id] = SimulatedMember(self, member_id)

    def respond(self, asker, directory_id, member_id):
        done = Deferred()
        there, back = (
            self.random.random() * 2 if self.random.random() < 0.1 else 0.001
            for _ in range(2)
        )

        def judged():
            other = self.initial_members[member_id]
            if not other.up:
                response = SILENT
            elif other.life and other.kept.directory_ids.get(asker) != directory_id:
                response = LOST
            elif other.life:
                response = state_with_list(other.kept, started=True)
            else:
                response = state_with_list(other.notified)
            self.clock.callLater(back, responded, response)

        def responded(response):
            if not done.called:
                give = (
                    done.errback if isinstance(response, Exception) else done.callback
                )
                give(response)

        self.clock.callLater(there, judged)
        return done

    def advance(self, seconds):
        """Advance the clock, stopping at each scheduled call."""
        clock = self.clock
        end = clock.seconds() + seconds
        while clock.calls and clock.calls[0].getTime() <= end:
            clock.advance(max(0.0, clock.calls[0].getTime() - clock.seconds()))
        clock.advance(max(0.0, end - clock.seconds()))

    def run(self, steps):
        for _ in range(steps):
            self.advance(self.random.random() * 0.6)
            member = self.random.choice(list(self.initial_members.values()))
            if not member.up:
                member.start()
            elif self.random.random() < 0.3:
                member.stop()
                if self.random.random() < 0.7:
                    member.lose_disk()
                else:
                    member.roll_back_disk()
            self._record_peers()
        for member in self.initial_members.values():
            if member.up:
                member.stop()

    def _record_peers(self):
        started = [
            item for item in self.initial_members.values() if item.up and item.life
        ]
        for one in started:
            one.met |= {(item.member_id, item.life) for item in started}
            self.differing += one.kept != started[0].kept


def random_scenarios():
    """Run random scenarios one at a time, and yield each finished simulation."""
    for seed in range(120):
        simulation = BootstrapSimulation(seed, 2 + seed % 3)
        simulation.run(40)
        yield simulation


def run_random_scenarios():
    """Run random scenarios, and count all, unsafe and inconsistent bootstraps."""
    simulations = list(random_scenarios())
    return tuple(
        sum(getattr(item, name) for item in simulations)
        for name in ("bootstraps", "forgotten", "differing")
    )


@pytest.mark.slow
def test_member_that_lost_its_data_never_bootstraps_again_in_random_scenarios():
    started, forgotten, differing = run_random_scenarios()
    assert started > 150
    assert forgotten == differing == 0


@pytest.mark.slow
def test_simulation_catches_the_bug_of_bootstrapping_while_peers_are_unreachable(
    monkeypatch,
):
    received = BootstrapAgreement._merge_directory_ids

    async def agree(self):
        states = await self._query_all_peers({})
        states = {
            other: state_with_only_self(other, 1) for other in self._others
        } | states
        initial_members = received(self, states)
        await self._persist(initial_members)
        return initial_members

    monkeypatch.setattr(BootstrapAgreement, "agree", agree)
    _, forgotten, _ = run_random_scenarios()
    assert forgotten > 0


def test_simulation_catches_the_bug_of_sending_the_data_directory_id_too_early(
    monkeypatch,
):
    """A machine that is rolled back to before bootstrap would reuse the ID."""
    start = SimulatedMember.start

    def keeps_its_id(self):
        if not self.kept.directory_ids:
            self.kept = InitialMembers({self.member_id: self.directory_id})
        start(self)

    monkeypatch.setattr(SimulatedMember, "start", keeps_its_id)
    assert any(simulation.forgotten for simulation in random_scenarios())


@pytest.mark.slow
def test_simulation_catches_the_bug_of_not_comparing_initial_member_lists(
    monkeypatch,
):
    """Two members could then bootstrap with different lists and feature levels."""
    agree = BootstrapAgreement.agree

    async def agree_without_queries(self):
        self._query_all_peers = partial(believes, self, self._query_all_peers)
        return await agree(self)

    async def believes(self, send_request, silent):
        states = await send_request(silent)
        received = self._merge_directory_ids(states)
        if (
            not silent
            and received == self._bootstrap_list
            and UNKNOWN not in received.directory_ids.values()
        ):
            return {
                item: state if state.has_started else state_with_list(received)
                for item, state in states.items()
            }
        return states

    monkeypatch.setattr(BootstrapAgreement, "agree", agree_without_queries)
    _, _, differing = run_random_scenarios()
    assert differing > 0
