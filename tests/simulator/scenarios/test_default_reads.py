"""
A plain ``GET /v2/keys/...`` is linearizable, on whole members under faults.

The other scenarios call the node directly, so they cannot see what the HTTP API does
with a request that has no ``quorum`` parameter.
"""

from random import Random

import pytest

from kvd.testing import InMemoryCluster
from tests.simulator.invariants import Violated

STEPS = 40


class Register:
    """
    One key with rising values. A read must see every value that was known before it.

    :ivar known: the highest value that a completed write or read has shown.
    """

    def __init__(self, cluster, query):
        self._http = cluster.http
        self._query = query
        self.known = self.read_count = 0
        self.stale = []

    def write(self, member, value):
        """Write a value, unless a higher one has been written."""
        url = f"{member.url}/v2/keys/k"
        fields = {"value": str(value), "prevValue": str(self.known)}
        self._request("PUT", url, self.known, data=fields)

    def read(self, member):
        self._request("GET", f"{member.url}/v2/keys/k{self._query}", self.known)

    def _request(self, method, url, known_before, **options):
        def record(document):
            if "node" in document:
                value = int(document["node"]["value"])
                self.known = max(self.known, value)
                self.read_count += method == "GET"
                if value < known_before:
                    self.stale.append(f"{url} returned {value} after {known_before}")

        pending = self._http.request(method, url, **options)
        pending.addCallback(lambda response: response.json())
        # A request to a member that is down or cut off may fail.
        pending.addCallbacks(record, lambda _: None)


def run_trial(seed, size, query=""):
    random = Random(seed)
    with InMemoryCluster(size, seed=seed) as cluster:
        client = cluster.client()
        cluster.result_of(client.set("/k", "0"))
        register = Register(cluster, query)
        for step in range(1, STEPS + 1):
            if step % 10 == 1:
                cluster.heal()
                victim = cluster.wait_for_leader() if step % 20 == 1 else None
                victim = victim or random.choice(cluster.members)
                random.choice((victim.isolate, victim.isolate, victim.restart))()
            register.write(random.choice(cluster.members), step)
            for seconds in (0.003, 0.4):
                cluster.advance(random.uniform(0, seconds) + seconds / 2)
                for member in cluster.members:
                    register.read(member)
        cluster.heal()
        cluster.advance(10)
    if register.stale:
        raise Violated(f"seed {seed}: stale read: {register.stale[0]}")
    assert register.read_count > STEPS and register.known, f"seed {seed}"


@pytest.mark.parametrize(("seed", "size"), [(0, 1), (1, 3), (2, 3)])
def test_default_read_is_linearizable(seed, size):
    run_trial(seed, size)


def test_checker_finds_the_stale_values_of_local_reads():
    with pytest.raises(Violated, match="stale read"):
        run_trial(1, 3, "?quorum=false")
