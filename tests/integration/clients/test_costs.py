"""
Checks that a backlog does not make a call more expensive.

If it did, a load that the cluster handles with ease could never catch up after a pause.
The test counts the requests and bytes for each completed call, with few and with many
concurrent callers. Counts do not depend on the machine, so the member is in memory. The
blocking and asyncio clients send their requests through the same Twisted client.
"""

import csv
import inspect
import re
import warnings
from collections import Counter
from pathlib import Path

import pytest
from twisted.internet.defer import Deferred, gatherResults

from kvd.client import recipes, v2, v3
from kvd.testing import InMemoryMember, LeftoverWarning
from kvd.testing.pipes import Pipe
from tests.integration.clients import cost_workloads
from tests.integration.clients.cost_workloads import PREPARATIONS, WORKLOADS, Caller

FEW, MANY = 10, 100
SEVERAL_CLIENTS = 3
# Calls that race each other cost about ten times as much with ten times the callers.
GROWTH_MAX = 1.5
TABLE = Path(__file__).parents[3] / "docs/python/growing-costs.csv"
EXCEPTIONS = {
    row["Workload"].lower().replace(" ", "_")
    for row in csv.DictReader(TABLE.read_text().splitlines())
}
WITHOUT_WORKLOAD = {
    "export_node": "sends one request, like get",
    "import_node": "needs a cluster that is being migrated, and sends one request",
    "request": "goes to an instance of a service, and not to the cluster",
    "when_lost": "sends nothing",
    "each": "calls next()",
}


def cost_per_call(name, *, callers, clients):
    """Start all callers at once, and return the requests and bytes for each."""
    cost, write = Counter(), Pipe.write

    def count_bytes(pipe, data):
        cost["bytes"] += len(data)
        write(pipe, data)

    def count_request(*_):
        cost["requests"] += 1

    with (
        warnings.catch_warnings(action="ignore", category=LeftoverWarning),
        InMemoryMember() as member,
        pytest.MonkeyPatch.context() as patch,
    ):
        if name in PREPARATIONS:
            member.result_of(PREPARATIONS[name](member.v3_client()))
        patch.setattr(Pipe, "write", count_bytes)
        pairs = [
            (
                member.v3_client(observe=count_request),
                member.client(observe=count_request),
            )
            for _ in range(clients)
        ]
        calls = [
            Deferred.fromCoroutine(WORKLOADS[name](Caller(*pairs[it % clients], it)))
            for it in range(callers)
        ]
        member.result_of(gatherResults(calls, consumeErrors=True))
        return {unit: cost[unit] / callers for unit in ("requests", "bytes")}


def growth(name, clients, callers=MANY):
    """Return the factors by which many callers raise the cost of a call."""
    few = cost_per_call(name, callers=FEW, clients=clients)
    many = cost_per_call(name, callers=callers, clients=clients)
    return {unit: many[unit] / few[unit] for unit in few}


@pytest.mark.exhaustive
@pytest.mark.parametrize("clients", [1, SEVERAL_CLIENTS])
@pytest.mark.parametrize("name", [it for it in WORKLOADS if it not in EXCEPTIONS])
def test_cost_of_a_call_stays_level_with_many_callers(name, clients):
    factors = growth(name, clients)
    assert max(factors.values()) <= GROWTH_MAX, factors


@pytest.mark.exhaustive
@pytest.mark.parametrize("name", sorted(EXCEPTIONS))
def test_manual_lists_only_costs_that_do_grow(name):
    # These are slow with many callers, and fewer are enough to show the growth.
    assert max(growth(name, SEVERAL_CLIENTS, callers=40).values()) > GROWTH_MAX


def public_operations():
    """Yield the names of the documented methods that wait for something."""
    classes = [getattr(recipes, name) for name in recipes.__all__]
    for kind in filter(inspect.isclass, [v2.Client, v3.Client, v3.Watch, *classes]):
        for name, method in inspect.getmembers(kind, inspect.isfunction):
            returned = str(method.__annotations__.get("return"))
            is_public = name[0] != "_" and ":meta private:" not in str(method.__doc__)
            if is_public and re.match(r"[\w.]*\b(Deferred|AsyncIterator)\b", returned):
                yield name


def test_every_public_operation_is_in_a_workload():
    source = inspect.getsource(cost_workloads)
    missing = {name for name in public_operations() if f".{name}(" not in source}
    assert missing == set(WITHOUT_WORKLOAD)
