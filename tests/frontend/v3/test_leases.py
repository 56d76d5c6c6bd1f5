"""The Lease service: its rules and limits."""

from types import SimpleNamespace

import pytest
from twisted.internet.defer import fail, succeed

from kvd.errors import PeerError, Unavailable, UnavailableReason
from kvd.frontend.v3.calls import Caller, ChunkedMessage
from kvd.frontend.v3.coroutine_calls import coroutine_rpcs
from kvd.frontend.v3.lease_batcher import IDS_MAX, LeaseRequestBatcher, decode_numbers
from kvd.frontend.v3.leases import PENDING_MAX, WARNING_SECONDS, Leases
from kvd.store.mvcc import rpc_errors
from kvd.store.mvcc.accounts import Principal
from kvd.store.mvcc.messages import (
    LeaseGrantRequest,
    LeaseKeepAliveRequest,
    LeaseLeasesRequest,
    LeaseLeasesResponse,
    LeaseRevokeRequest,
    LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse,
)
from kvd.store.mvcc.records import varint_size
from kvd.store.mvcc.rpc_errors import RequestRejected, Status
from tests.frontend.v3.lease_fakes import FakeMember
from tests.service_context import service_context


class Outlet:
    blocked = False

    def __init__(self, rpc):
        self.read = rpc.method.response.FromString
        self.responses, self.ends = [], []

    def send(self, response):
        self.responses.append(self.read(response))

    def end(self, refusal=None):
        self.ends.append(refusal)

    @property
    def ttls(self):
        return [(each.ID, each.TTL) for each in self.responses]


ANN = Principal("ann", 1)


class Service:
    def __init__(self, **options):
        self.member = FakeMember()
        self.machine = self.member.machine
        self.ids = iter([4, 4, 5])
        self.caller = Caller()
        self.refusal = None
        self.is_full = False
        self.context = service_context(
            self.member,
            self.machine,
            self.member.clock,
            parts={"randbelow": lambda _limit: next(self.ids)},
            **options,
        )
        self.after_reading = self.context.after_reading
        quota = SimpleNamespace(check_lease=self.check_lease)
        self.leases = Leases(self.context, quota, self.authorize)
        self.leases.start()
        self.member.lead()
        self.rpcs = coroutine_rpcs("etcdserverpb.Lease", self.leases)

    def begin(self, method, request):
        rpc = self.rpcs[f"/etcdserverpb.Lease/{method}"]
        return rpc, rpc.invoke(self.caller, request)

    def check_lease(self):
        if self.is_full:
            raise RequestRejected(rpc_errors.NO_SPACE)

    def authorize(self, caller, _request):
        if self.refusal is not None:
            assert caller is self.caller
            raise RequestRejected(self.refusal)

    def call(self, method, request):
        """The decoded response; the refusal if it is refused."""
        rpc, answer = self.begin(method, request)
        got = []
        answer.addErrback(lambda failure: failure.value).addCallback(got.append)
        for _ in range(1000):
            if got:
                break
            self.member.clock.advance(0)
        (response,) = got
        if isinstance(response, RequestRejected):
            return response.refusal
        if isinstance(response, ChunkedMessage):
            pieces = list(response.chunks)
            assert sum(map(len, pieces)) == response.size
            assert max(map(len, pieces)) <= 65_536
            response = b"".join(pieces)
        return rpc.method.response.FromString(response)

    def grant(self, ttl, lease_id=0):
        return self.call("LeaseGrant", LeaseGrantRequest(TTL=ttl, ID=lease_id))

    def open(self):
        rpc = self.rpcs["/etcdserverpb.Lease/LeaseKeepAlive"]
        outlet = Outlet(rpc)
        return rpc.open(Caller(), outlet), outlet


def alive(lease_id):
    return LeaseKeepAliveRequest(ID=lease_id)


@pytest.fixture
def service():
    return Service()


# -- grant and revoke ----------------------------------------------------------------


def test_no_lease_is_granted_for_which_there_is_no_room():
    service = Service()
    service.is_full = True
    assert service.grant(60) == rpc_errors.NO_SPACE
    service.is_full = False
    assert service.grant(60).TTL == 60


def test_a_grant_answers_with_the_id_and_the_time(service):
    response = service.grant(60, 7)
    assert (response.ID, response.TTL, response.error) == (7, 60, "")
    header = response.header
    assert (header.cluster_id, header.member_id, header.revision) == (0xC, 1, 1)
    assert header.raft_term == 2


def test_a_lease_without_an_id_gets_one_that_is_free(service):
    assert service.grant(60).ID == 5
    assert service.grant(60).ID == 6


@pytest.mark.parametrize("ttl", [1, 0, -5, -(2**63)])
def test_a_short_time_is_raised_to_the_minimum(service, ttl):
    assert service.grant(ttl, 7).TTL == 2
    assert Service(election_timeout=5000).grant(ttl, 7).TTL == 8


def test_grants_that_are_refused(service):
    assert service.grant(9_000_000_000, 7).TTL == 9_000_000_000
    assert service.grant(9_000_000_001, 8) is rpc_errors.LEASE_TTL_TOO_LARGE
    assert service.grant(60, 7) is rpc_errors.LEASE_EXIST
    service.member.quorum = False
    assert service.grant(60, 8) is rpc_errors.TIMEOUT


def test_a_negative_id_is_accepted(service):
    assert service.grant(60, -7).ID == -7
    _, outlet = keep_alive(service, -7)
    assert outlet.ttls == [(-7, 60)]


def test_a_revoke_ends_a_lease_once(service):
    service.grant(60, 7)
    service.machine.leases[7].keys.put(b"key", None)
    response = service.call("LeaseRevoke", LeaseRevokeRequest(ID=7))
    assert response.header.revision == 2
    again = service.call("LeaseRevoke", LeaseRevokeRequest(ID=7))
    assert again is rpc_errors.LEASE_NOT_FOUND


# -- keep-alives ---------------------------------------------------------------------


def keep_alive(service, *lease_ids):
    stream, outlet = service.open()
    for lease_id in lease_ids:
        assert stream.received(alive(lease_id)) is None
    service.member.clock.advance(0)
    return stream, outlet


def test_keep_alives_are_answered_in_order_with_the_full_time(service):
    service.grant(60, 7)
    service.grant(30, 8)
    service.member.run(10)
    _, outlet = keep_alive(service, 8, 99, 7, 8)
    assert outlet.ttls == [(8, 30), (99, 0), (7, 60), (8, 30)]
    assert outlet.responses[0].header.member_id == 1


def test_those_of_one_turn_travel_together(service):
    asked = []
    ask = service.member.call_leader
    service.member.call_leader = lambda kind, body: (
        asked.append(len(body) // 8) or ask(kind, body)
    )
    streams = [service.open()[0] for _ in range(5)]
    for number in range(1500):
        streams[number % 5].received(alive(number + 1))
    service.member.clock.advance(0)
    service.member.clock.advance(0)
    assert asked == [IDS_MAX, 500]


def test_the_revision_in_the_header_is_from_before_the_renewal(service):
    service.grant(60, 7)
    stream, outlet = service.open()
    stream.received(alive(7))
    service.machine.revision = 9  # meanwhile
    service.member.clock.advance(0)
    assert outlet.responses[0].header.revision == 1


def test_an_expired_lease_is_answered_when_its_keys_are_gone(service):
    service.grant(2, 7)
    service.grant(60, 8)
    real, service.member.submit_as_leader = (
        service.member.submit_as_leader,
        lambda *_: False,
    )
    service.member.run(2.5)
    _, outlet = keep_alive(service, 7, 8)
    assert outlet.responses == []
    service.member.submit_as_leader = real
    service.member.run(0.7)
    assert 7 not in service.machine.leases
    assert outlet.ttls == [(7, 0), (8, 60)]


def test_one_whose_keys_do_not_go_ends_the_stream(service):
    service.grant(2, 7)
    service.member.submit_as_leader = lambda *_: False
    service.member.run(2.5)
    _, outlet = keep_alive(service, 7)
    service.member.run(7.5)
    assert outlet.ends == [rpc_errors.TIMEOUT]


def test_what_waited_for_others_promises_no_time_that_has_passed(service):
    for lease_id, ttl in ((7, 2), (8, 60), (9, 3)):
        service.grant(ttl, lease_id)
    real, service.member.submit_as_leader = (
        service.member.submit_as_leader,
        lambda *_: False,
    )
    service.member.run(2.5)
    _, outlet = keep_alive(service, 7, 8, 9)
    service.member.run(4)
    service.member.submit_as_leader = real
    service.member.run(0.7)
    assert outlet.ttls == [(7, 0), (8, 56), (9, 0)]
    assert list(service.machine.leases) == [8]


def test_a_half_closed_stream_ends_behind_its_last_response(service):
    service.grant(60, 7)
    stream, outlet = service.open()
    stream.received(alive(7))
    stream.half_closed()
    assert outlet.ends == []
    service.member.clock.advance(0)
    assert outlet.ttls == [(7, 60)]
    assert outlet.ends == [None]
    stream, outlet = service.open()
    stream.half_closed()
    assert outlet.ends == [None]


def test_without_an_answer_of_the_leader_the_stream_ends_with_the_reason(service):
    no_leader = Unavailable(UnavailableReason.NO_LEADER, may_take_effect=False)
    service.member.call_leader = lambda *_: fail(no_leader)
    stream, outlet = keep_alive(service, 7, 8)
    assert outlet.ends == [rpc_errors.NO_LEADER]
    stream.resume()
    stream.half_closed()
    assert outlet.ends == [rpc_errors.NO_LEADER]


def test_a_fault_of_ours_is_logged_and_ends_the_stream(service, logged_failures):
    service.member.call_leader = lambda *_: succeed(b"")  # an answer for no lease
    _, outlet = keep_alive(service, 7)
    assert outlet.ends[0].status is Status.INTERNAL
    assert {failure.type for failure in logged_failures} == {PeerError}
    logged_failures.clear()


def test_a_stopped_stream_sends_nothing_more(service):
    service.grant(60, 7)
    stream, outlet = service.open()
    stream.received(alive(7))
    stream.stop()
    service.member.clock.advance(0)
    assert (outlet.responses, outlet.ends) == ([], [])
    service.member.call_leader = lambda *_: fail(PeerError("late"))
    stream, outlet = service.open()
    stream.received(alive(7))
    stream.stop()
    service.member.clock.advance(0)
    assert outlet.ends == []


def test_a_stream_has_a_limit_of_keep_alives_without_a_response(service):
    stream, outlet = service.open()
    for number in range(PENDING_MAX - 1):
        assert stream.received(alive(number + 1)) is None
    room = stream.received(alive(PENDING_MAX))
    assert not room.called
    service.member.clock.advance(0)
    service.member.clock.advance(0)
    assert room.called
    assert len(outlet.responses) == PENDING_MAX


def test_a_client_that_reads_nothing_is_not_read_either(service):
    stream, outlet = service.open()
    outlet.blocked = True
    room = stream.received(alive(7))
    service.member.clock.advance(0)
    assert len(outlet.responses) == 1
    assert not room.called
    outlet.blocked = False
    stream.resume()
    assert room.called


# -- what is left of them ------------------------------------------------------------


def test_the_time_to_live_is_in_whole_seconds_rounded_down(service):
    service.grant(60, 7)
    service.member.run(1.5)
    response = service.call("LeaseTimeToLive", LeaseTimeToLiveRequest(ID=7))
    assert (response.ID, response.TTL, response.grantedTTL) == (7, 58, 60)
    assert list(response.keys) == []


def test_the_keys_are_sorted_and_may_be_many(service):
    service.grant(60, 7)
    keys = [b"%06d" % number for number in range(20_000)]
    for key in (b"b", b"a", *keys):
        service.machine.leases[7].keys.put(key, None)
    request = LeaseTimeToLiveRequest(ID=7, keys=True)
    response = service.call("LeaseTimeToLive", request)
    assert list(response.keys) == [*keys, b"a", b"b"]
    assert response.grantedTTL == 60
    service.grant(60, 8)
    service.machine.leases[8].keys.put(b"k", None)
    response = service.call("LeaseTimeToLive", LeaseTimeToLiveRequest(ID=8, keys=True))
    assert list(response.keys) == [b"k"]


def test_an_unknown_lease_has_minus_one_second_and_no_error(service):
    response = service.call("LeaseTimeToLive", LeaseTimeToLiveRequest(ID=7))
    assert (response.ID, response.TTL, response.grantedTTL) == (7, -1, 0)


def test_a_lease_that_ends_amid_the_question_is_gone(service):
    service.grant(60, 7)
    service.member.read_index = lambda: succeed(service.machine.leases.clear())
    request = LeaseTimeToLiveRequest(ID=7, keys=True)
    service.leases.clock._certain_until = float("inf")
    assert service.call("LeaseTimeToLive", request).TTL == -1


def test_leases_are_listed_soonest_first(service):
    for lease_id, ttl in ((1, 30), (-2, 10), (3, 20)):
        service.grant(ttl, lease_id)
    service.member.run(0.1)
    response = service.call("LeaseLeases", LeaseLeasesRequest())
    assert [each.ID for each in response.leases] == [-2, 3, 1]
    service.member.lead(is_leader=False)
    response = service.call("LeaseLeases", LeaseLeasesRequest())
    assert sorted(each.ID for each in response.leases) == [-2, 1, 3]


def test_the_keys_of_a_lease_are_for_those_who_may_read_them(service):
    service.grant(60, 7)
    service.refusal = rpc_errors.PERMISSION_DENIED
    asked = LeaseTimeToLiveRequest(ID=7, keys=True)
    assert service.call("LeaseTimeToLive", asked) is rpc_errors.PERMISSION_DENIED


def test_leases_are_listed_for_those_who_may_read_all_their_keys(service):
    def check_leases(principal):
        assert principal == ANN
        yield
        raise RequestRejected(rpc_errors.PERMISSION_DENIED)

    service.caller.principal = ANN
    service.machine.check_leases = check_leases
    request = LeaseLeasesRequest()
    assert service.call("LeaseLeases", request) is rpc_errors.PERMISSION_DENIED


def test_a_long_list_comes_in_pieces(service):
    ids = [number * 2**40 - 2**60 for number in range(1, 30_001)]
    for lease_id in ids:
        service.member.grant(lease_id, 60)
    response = service.call("LeaseLeases", LeaseLeasesRequest())
    assert [each.ID for each in response.leases] == ids


# -- its parts -----------------------------------------------------------------------


def test_leases_that_wait_for_the_leader_are_limited(service, monkeypatch):
    monkeypatch.setattr("kvd.frontend.v3.lease_batcher.WAITING_MAX", 2)
    numbers = LeaseRequestBatcher(service.context, "lease-renew")
    answers = [numbers.ask(7), numbers.ask(7)]
    errors = []
    numbers.ask(7).addErrback(lambda failure: errors.append(failure.value.reason))
    assert errors == [UnavailableReason.TOO_MANY_REQUESTS]
    service.member.clock.advance(0)
    assert [answer.result for answer in answers] == [0, 0]


def test_a_keep_alive_is_answered_in_the_turn_in_which_it_comes(service):
    rpc = service.rpcs["/etcdserverpb.Lease/LeaseKeepAlive"]
    outlet = Outlet(rpc)
    stream = rpc.open(Caller(), outlet)
    service.after_reading.read(lambda: stream.received(LeaseKeepAliveRequest(ID=7)))
    assert outlet.ttls == [(7, 0)]


def test_what_comes_with_an_answer_waits_for_the_next_turn(service):
    numbers = LeaseRequestBatcher(service.context, "lease-renew")
    answers = []

    def ask_again(number):
        answers.append(number)
        numbers.ask(7).addCallback(answers.append)

    service.after_reading.read(lambda: numbers.ask(7).addCallback(ask_again))
    assert answers == [0]
    service.member.clock.advance(0)
    assert answers == [0, 0]


def test_streams_have_one_keep_alive_each_while_very_many_wait(service, monkeypatch):
    monkeypatch.setattr("kvd.frontend.v3.lease_batcher.BUSY_COUNT", 3)
    rpc = service.rpcs["/etcdserverpb.Lease/LeaseKeepAlive"]
    outlets = [Outlet(rpc), Outlet(rpc)]
    greedy, other = [rpc.open(Caller(), each) for each in outlets]
    request = LeaseKeepAliveRequest(ID=7)
    assert [greedy.received(request) for _ in range(2)] == [None, None]
    assert greedy.received(request) is not None
    next_ = other.received(request)
    assert next_ is not None
    service.member.clock.advance(0)
    assert next_.called
    assert [each.ttls for each in outlets] == [[(7, 0)] * 3, [(7, 0)]]


@pytest.mark.parametrize("data", [b"1234567", bytes(8 * (IDS_MAX + 1))])
def test_what_is_no_list_of_numbers_is_the_other_members_fault(data):
    with pytest.raises(PeerError):
        decode_numbers(data)


def test_sizes_are_those_of_protobuf():
    for number in (0, 1, 127, 128, 2**14 - 1, 2**14, 2**56, 2**63 - 1, -1, -(2**63)):
        encoded = LeaseTimeToLiveResponse(ID=number).SerializeToString()
        assert len(encoded) == (1 + varint_size(number) if number else 0)
    assert LeaseLeasesResponse().SerializeToString() == b""


def test_repeated_keep_alive_failures_are_logged_at_a_bounded_rate(service, log_lines):
    for _ in range(50):
        service.leases.keep_alive_failed(rpc_errors.TIMEOUT)
    assert len(log_lines) == 1
    assert log_lines[0].startswith("warn 2 lease keep-alives failed")
    service.member.run(WARNING_SECONDS + 1)
    service.member.call_leader = lambda *_: fail(
        Unavailable(UnavailableReason.TIMED_OUT, may_take_effect=True)
    )
    keep_alive(service, 7)
    assert log_lines[1].startswith("warn 49 lease keep-alives failed")
