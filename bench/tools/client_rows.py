"""The rows of the Python clients and their recipes."""

import json
import subprocess
import sys
from itertools import cycle, islice

import attrs

from bench.table import BenchFailed
from bench.tools.clusters import PREFIX, PROGRAMS, Setup
from bench.tools.shell import COMMAND_SECONDS_MAX, client_environment
from bench.tools.trial import Row, Trial

_PEERS = {"asyncio": "aetcd", "Twisted": "aetcd", "blocking": "etcd3gw"}
# The workloads that the peers also have, with their sizes.
_COMPARED = {
    "get": 2000,
    "prefix read": Setup.SINGLE.keys,
    "watch": Setup.SINGLE.keys,
    "put": 1000,
    "lock": 200,
}
_GOALS = {
    ("asyncio", "get"): 1.5,
    ("asyncio", "prefix read"): 2,
    ("asyncio", "watch"): 2,
}
_RECIPES = (
    "read lock",
    "write lock",
    "semaphore",
    "election",
    "barrier",
    "double barrier",
    "counter",
    "queue",
    "topic",
    "registry",
    "configuration",
)
_RECIPE_ITEMS = 100


@attrs.frozen
class Workload:
    """A step that runs ``programs/client.py``, which reports its own CPU time."""

    library: str
    name: str

    def __call__(self, trial: Trial) -> None:
        job = {
            "prefix": PREFIX,
            "path": f"/{trial.fields['name']}",
            "items": trial.items,
            "keys": list(
                islice(cycle(trial.keys.items()), min(trial.items, _COMPARED["get"]))
            ),
        }
        with trial.timing_servers():
            result = subprocess.run(
                [sys.executable, PROGRAMS / "client.py", self.library, self.name],
                input=json.dumps(job),
                env=client_environment(trial),
                capture_output=True,
                text=True,
                timeout=COMMAND_SECONDS_MAX,
                check=False,
            )
        if result.returncode:
            raise BenchFailed(f"{self.library}: {result.stderr[-1000:]}")
        trial.seconds += float(result.stdout)


def _row(flavor: str, workload: str, items: int) -> Row:
    # etcd3gw's watch cannot parse an event that spans several chunks of the response.
    has_peer = workload in _COMPARED and (flavor, workload) != ("blocking", "watch")
    peer = _PEERS[flavor] if has_peer else ""
    return Row(
        f"{flavor} client: {workload}",
        [Workload(flavor, workload)],
        [Workload(peer, workload)] if peer else [],
        peer,
        items=items,
        goal=_GOALS.get((flavor, workload)),
    )


ROWS = [
    *(_row(flavor, *workload) for workload in _COMPARED.items() for flavor in _PEERS),
    *(_row(flavor, recipe, _RECIPE_ITEMS) for recipe in _RECIPES for flavor in _PEERS),
    _row("Twisted", "service agent", _RECIPE_ITEMS),
    Row(
        "asyncio client: typed configuration",
        [Workload("asyncio", "typed configuration")],
        setup=Setup.SOURCE,
    ),
    Row(
        f"asyncio client: get, {Setup.SECURE.value}",
        [Workload("asyncio", "get")],
        setup=Setup.SECURE,
        items=_COMPARED["get"],
    ),
]
