"""Finding the initial members from a discovery URL or a DNS domain."""

import attrs
import pytest
from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.task import Clock
from twisted.internet.testing import MemoryReactorClock

from kvd.bootstrap.discovery.failures import (
    AlreadyRegistered,
    DiscoveryFailed,
    DuplicateName,
)
from kvd.bootstrap.discovery.initial_members import (
    InitialMemberDiscovery,
    describe_discovery_failure,
)
from kvd.bootstrap.identity import (
    initial_member_identity,
    initial_member_records,
)
from kvd.config import Config
from kvd.errors import ConfigError, StorageError
from kvd.store.membership.members import derive_member_id
from tests.unit.bootstrap.discovery.fake_dns import FakeDns
from tests.unit.bootstrap.discovery.service import URL, FakeDiscoveryService

A, B = "a=http://10.0.0.1:2380", "b=http://10.0.0.2:2380"
ME = Config(
    name="b",
    initial_advertise_peer_urls=("http://10.0.0.2:2380",),
    initial_cluster=(),
    discovery=URL,
)
SRV = attrs.evolve(ME, discovery="", discovery_srv="example.com")


class FakeRegistrationStore:
    """A fake storage that records the discovery registration."""

    def __init__(self):
        self.place = ""

    def has_discovery_registration(self, place):
        return succeed(self.place == place)

    def record_discovery_registration(self, place):
        self.place = place
        return succeed(None)


def discover_config(config, *, again=False, registrations=None, **seams):
    results = []
    finding = InitialMemberDiscovery(config=config, reactor=Clock(), **seams)
    finding = finding.find(
        registrations=registrations or FakeRegistrationStore(), is_retry=again
    )
    Deferred.fromCoroutine(finding).addBoth(results.append)
    assert results, "discovery has not finished"
    return getattr(results[0], "value", results[0])


@pytest.fixture
def service():
    instance = FakeDiscoveryService(Clock(), "2")
    instance.put("a1", A)
    return instance


def test_discovery_url_is_used_as_the_cluster_token(service):
    config = discover_config(ME, agent=service)
    own = derive_member_id(["http://10.0.0.2:2380"], URL)
    assert service.keys[f"{own:x}"][0] == B
    assert config == attrs.evolve(
        ME,
        initial_cluster=(
            ("a", ("http://10.0.0.1:2380",)),
            ("b", ("http://10.0.0.2:2380",)),
        ),
    )
    assert (
        initial_member_identity(config, initial_member_records(config)).member_id == own
    )


def test_peer_urls_are_registered_with_the_discovery_service_in_sorted_order(service):
    urls = ("http://10.0.0.3:2380", "http://10.0.0.2:2380")
    config = discover_config(
        attrs.evolve(ME, initial_advertise_peer_urls=urls), agent=service
    )
    assert config.initial_cluster[1] == ("b", urls[::-1])


def test_existing_discovery_registration_is_accepted_only_when_retrying_a_bootstrap(
    service,
):
    discover_config(ME, agent=service)
    assert isinstance(discover_config(ME, agent=service), AlreadyRegistered)
    assert len(discover_config(ME, agent=service, again=True).initial_cluster) == 2


def test_member_accepts_an_existing_registration_only_if_its_disk_has_a_record_of_it(
    service,
):
    disk = FakeRegistrationStore()
    discover_config(ME, registrations=disk, agent=service)
    own = derive_member_id(["http://10.0.0.2:2380"], URL)
    assert disk.place == f"{own:x} at {URL}"
    assert (
        len(discover_config(ME, registrations=disk, agent=service).initial_cluster) == 2
    )
    # The record does not cover another member ID or another discovery URL.
    for other in (
        attrs.evolve(ME, initial_advertise_peer_urls=("http://10.0.0.1:2380",)),
        attrs.evolve(ME, discovery=URL.replace("2379/", "2379//")),
    ):
        service.put("_config/size", "9")
        own = derive_member_id(other.initial_advertise_peer_urls, other.discovery)
        service.put(f"{own:x}", "x=http://10.0.0.8:1")
        error = discover_config(other, registrations=disk, agent=service)
        assert isinstance(error, AlreadyRegistered)


def test_discovery_registration_is_recorded_on_disk_before_it_is_sent(service):
    disk = FakeRegistrationStore()
    disk.record_discovery_registration = lambda _: fail(StorageError("full"))
    assert isinstance(
        discover_config(ME, registrations=disk, agent=service), StorageError
    )
    assert len(service.keys) == 2


def test_srv_discovery_gives_every_member_the_same_initial_membership():
    """Each member numbers its peers differently, so the records must omit names."""
    config = discover_config(SRV, records=FakeDns())
    other = discover_config(
        attrs.evolve(
            SRV, name="a", initial_advertise_peer_urls=("http://10.0.0.1:2380",)
        ),
        records=FakeDns(),
    )
    assert config.initial_cluster != other.initial_cluster
    assert initial_member_records(config) == initial_member_records(other)
    one, two = (
        initial_member_identity(item, initial_member_records(item))
        for item in (config, other)
    )
    assert one.cluster_id == two.cluster_id
    assert {one.member_id, two.member_id} == {
        record.member_id for record in initial_member_records(config)
    }
    assert one.member_id == derive_member_id(
        ["http://infra1.example.com:2380"], "etcd-cluster"
    )


def test_default_http_client_connects_through_the_discovery_proxy():
    reactor = MemoryReactorClock()
    finding = InitialMemberDiscovery(
        config=attrs.evolve(ME, discovery_proxy="http://10.0.0.9:3128"), reactor=reactor
    )
    looking = Deferred.fromCoroutine(
        finding.find(registrations=FakeRegistrationStore(), is_retry=False)
    )
    looking.addErrback(lambda _: None)
    assert [client[1] for client in reactor.tcpClients] == [3128]
    looking.cancel()


@pytest.mark.parametrize(
    ("failed", "texts"),
    [
        (
            AlreadyRegistered(),
            [
                "failed to join discovery cluster (discovery: found duplicate id)",
                (
                    'member "b" has previously registered with discovery service '
                    f"token ({URL})."
                ),
                "in the given data dir (default.kvd).",
                "Please check the given data dir",
                "or use a new discovery token",
            ],
        ),
        (
            DuplicateName(),
            [
                "failed to join discovery cluster (discovery: found duplicate name)",
                (
                    "member with duplicated name has registered with discovery "
                    f"service token({URL})."
                ),
                "please check (cURL) the discovery token",
                "please do not reuse the discovery token",
            ],
        ),
        (
            DiscoveryFailed("discovery: token not found"),
            [
                "failed to join discovery cluster (discovery: token not found)",
                f"discovery token {URL} was used, but failed to bootstrap the cluster.",
                "please generate a new discovery token",
            ],
        ),
    ],
)
def test_discovery_failure_message_includes_advice(failed, texts):
    lines = describe_discovery_failure(failed, ME)
    assert len(lines) == len(texts)
    for line, text in zip(lines, texts, strict=True):
        assert text in line


def test_srv_discovery_error_names_the_config_option_involved():
    assert describe_discovery_failure(DiscoveryFailed("why"), SRV) == [
        "discovery-srv: why"
    ]


def discover_peer_urls(config, **seams):
    results = []
    finding = InitialMemberDiscovery(config=config, reactor=Clock(), **seams)
    Deferred.fromCoroutine(finding.find_peer_urls()).addBoth(results.append)
    return getattr(results[0], "value", results[0])


def test_proxy_discovers_the_peer_urls_of_the_initial_members(service):
    service.put("b1", B)
    assert discover_peer_urls(ME, agent=service) == (
        "http://10.0.0.1:2380",
        "http://10.0.0.2:2380",
    )
    assert len(service.keys) == 3
    assert discover_peer_urls(SRV, records=FakeDns()) == (
        "http://infra0.example.com:2380",
        "http://infra1.example.com:2380",
    )


def test_failed_discovery_by_a_proxy_is_a_config_error():
    error = discover_peer_urls(SRV, records=FakeDns({}))
    assert isinstance(error, ConfigError)
    assert error.problems[0].startswith("discovery-srv: error querying DNS SRV records")
