"""How ``kvctl register`` turns the results of checks into a registration."""

import json
import warnings
from types import SimpleNamespace

import pytest

from kvd.cli.kvctl.commands.v3 import register
from kvd.cli.kvctl.commands.v3.register_listing import Entry, Listing
from kvd.cli.kvctl.errors import CommandError, RetryNotices
from kvd.client.recipes import Instance
from kvd.testing import InMemoryMember, LeftoverWarning
from tests.unit.client.recipes.wire import Store, Wire

KEY = "/services/web/w1"
TTL = 30


class Host:
    """One ``kvctl register``, whose checks are scripted."""

    def __init__(self, member, address):
        self.member, self.wire, self.lines = member, Wire(member), []
        instance = Instance("w1", address, {"zone": "a"})
        self.entry = Entry("/services", "web", instance, TTL, member.reactor.seconds())
        notices = RetryNotices(self.lines.append, "not registered")
        client = member.v3_client(http=self.wire)
        self.listing = Listing(client, self.entry, self.lines.append, notices)

    def check(self, results):
        """Report a check every two seconds. ``+`` passes, and ``-`` fails."""
        for result in results:
            if result == "+":
                self.listing.check_passed()
            else:
                self.listing.check_failed(CommandError("it is down"))
            self.member.advance(2)

    def leave(self):
        return self.member.result_of(self.listing.leave())


@pytest.fixture
def member():
    member = InMemoryMember()
    yield member
    with warnings.catch_warnings(action="ignore", category=LeftoverWarning):
        member.close()


@pytest.fixture
def store(member):
    return Store(member, member.v3_client())


@pytest.fixture
def host(member):
    return Host(member, "a:80")


def address(store):
    kv = store.get(KEY)
    return kv and json.loads(kv.text)["address"]


def test_one_passed_check_registers_the_instance(host, store):
    host.check("--")
    assert store.get(KEY) is None
    host.check("+")
    assert json.loads(store.get(KEY).text)["metadata"] == {"zone": "a"}
    assert host.lines == [
        "kvctl: not registered: it is down",
        f"kvctl: registered {KEY}",
    ]


def test_unchanged_health_and_passing_faults_write_no_key(host, store):
    host.check("+")
    first = store.get(KEY)
    host.check("+" * TTL + "--+--+")
    assert store.get(KEY) == first
    assert store.put("/next", "") == first.mod_revision + 1


def test_third_failure_in_a_row_unregisters_until_the_next_pass(host, store):
    host.check("+---")
    assert store.get(KEY) is None
    host.check("+")
    assert address(store) == "a:80"


def test_only_the_first_registration_takes_over_an_id(member, host, store):
    host.check("+")
    newer = Host(member, "b:80")
    newer.check("+")
    taken_over = store.get(KEY)
    for _ in range(TTL):
        host.check("+")
        newer.check("+")
    assert (address(store), store.get(KEY)) == ("b:80", taken_over)
    assert "give each instance an ID of its own" in host.lines[-1]
    newer.leave()
    host.check("+")
    assert address(store) == "a:80"


def test_older_process_whose_check_passes_later_leaves_the_id_to_the_newer(
    member, host, store
):
    host.check("-")
    newer = Host(member, "b:80")
    newer.check("+")
    host.check("++")
    assert address(store) == "b:80"
    assert "the ID is in use" in host.lines[-1]


@pytest.mark.parametrize("is_older_first", [True, False])
def test_newer_of_two_drained_processes_gets_the_id(
    member, host, store, is_older_first
):
    store.put(KEY, '{"drained":"disk"}')
    member.advance(1)
    hosts = [host, Host(member, "b:80")]
    for waiting in hosts if is_older_first else reversed(hosts):
        waiting.check("+")
    store.delete(KEY)
    member.advance(TTL)
    assert address(store) == "b:80"


@pytest.mark.parametrize("checks", ["+" * 10, "---++"])
def test_drained_instance_stays_out_and_announces_its_return(host, store, checks):
    host.check("+")
    store.put(KEY, '{"drained":"disk"}')
    host.check(checks)
    assert store.get(KEY).text == '{"drained":"disk"}'
    host.lines.clear()
    store.delete(KEY)
    host.check("+")
    assert (address(store), host.lines) == ("a:80", [f"kvctl: registered {KEY}"])


def test_unexpected_error_of_a_registration_is_passed_on(host, monkeypatch):
    monkeypatch.setattr(Instance, "encode", lambda *_: 1 / 0)
    host.check("+")
    with pytest.raises(ZeroDivisionError):
        host.listing.raise_if_crashed()


def test_replaced_instance_neither_drains_nor_removes_its_successor(
    member, host, store
):
    host.check("+")
    Host(member, "b:80").check("+" * TTL)
    assert (host.leave(), address(store)) == (False, "b:80")


def test_leaving_removes_the_key_and_says_whether_there_was_one(member, host, store):
    host.check("+")
    assert (host.leave(), store.get(KEY)) == (True, None)
    assert Host(member, "b:80").leave() is False


def test_instance_returns_after_an_outage_that_outlasts_its_ttl(host, store):
    host.check("+")
    host.wire.outage = "refuse"
    host.check("+" * TTL)
    assert store.get(KEY) is None
    host.wire.outage = None
    host.check("+++")
    assert address(store) == "a:80"
    assert host.lines == [f"kvctl: registered {KEY}"] * 2


@pytest.mark.parametrize("before", ["", "+"])
def test_program_that_fails_during_an_outage_is_not_listed_afterwards(
    member, host, store, before
):
    host.check(before)
    host.wire.outage = "refuse"
    host.check("+---")
    host.wire.outage = None
    member.advance(5)
    assert store.get(KEY) is None


def test_outage_delays_leaving_by_about_three_seconds(member, host):
    host.check("+")
    host.wire.outage = "pause"
    start = member.reactor.seconds()
    assert host.leave() is True
    assert member.reactor.seconds() - start < 4


def test_leaving_withdraws_a_write_whose_response_is_outstanding(host, store):
    host.wire.plan("pause response", skip=2)
    host.listing.check_passed()
    host.member.settle()
    assert address(store) == "a:80"
    host.leave()
    assert store.get(KEY) is None


def test_rejected_registration_is_reported_once_and_tried_again(host, store):
    host.wire.outage = "deny"
    host.check("+++")
    assert host.lines == ["kvctl: not registered: permission denied"]
    host.wire.outage = None
    host.check("+")
    assert address(store) == "a:80"


def test_check_that_passes_after_a_stop_signal_does_not_register_again(
    member, host, store, monkeypatch
):
    def pass_after_leaving():
        assert monitor.leave()

    host.check("+")
    context = SimpleNamespace(duration_flag=lambda _: 0)
    check = SimpleNamespace(run=pass_after_leaving, close=lambda: None)
    monitor = register.Monitor(context, host.entry, check, host.lines.append)
    monkeypatch.setattr(monitor, "_connect", lambda: host.listing)
    monkeypatch.setattr(register, "run_coroutine", member.result_of)
    monkeypatch.setattr(register, "reap_orphans", lambda _: None)
    monitor._run_checks(None)
    member.advance(2)
    assert store.get(KEY) is None
