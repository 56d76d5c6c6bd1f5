"""Runs rows on clusters of kvd and etcd, in alternating rounds."""

import subprocess
import sys
import tempfile
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from itertools import product
from pathlib import Path

import attrs

from bench.conditions import etcd_version
from bench.table import BenchFailed
from bench.tools.clusters import Cluster, Setup, random_keys, run_cluster
from bench.tools.results import Times, ToolResult
from bench.tools.trial import Row, Step, Trial
from kvd.testing import ServerFailed
from tests.support.servers import Implementation

_ITEMS_MIN = 2


@attrs.frozen
class Runner:
    """
    Measures rows.

    :ivar etcds: the directory of etcd's programs, by API version.
    :ivar shares: the small and the large input, as shares of each row's full size.
    :ivar failures: the error of each row that has failed, by name.
    """

    etcds: Mapping[str, Path]
    shares: tuple[float, float]
    rounds: int
    directory: Path
    failures: dict[str, str] = attrs.Factory(dict)

    def run(self, rows: Sequence[Row]) -> list[ToolResult]:
        """Return the results of the rows that did not fail."""
        sizes: dict[str, list[Times]] = {row.name: [] for row in rows}
        for share, setup in product(self.shares, Setup):
            chosen = [row for row in rows if row.setup is setup]
            if chosen:
                for name, times in self._run_setup(setup, chosen, share).items():
                    sizes[name].append(times)
        versions = {api: etcd_version(it / "etcd") for api, it in self.etcds.items()}
        return [
            ToolResult(
                row.name, row.peer, versions[row.setup.api], row.goal, *sizes[row.name]
            )
            for row in rows
            if row.name not in self.failures
        ]

    def _run_setup(
        self, setup: Setup, rows: Sequence[Row], share: float
    ) -> dict[str, Times]:
        keys = random_keys(round(setup.keys * share))
        results = {}
        with ExitStack() as stack:
            clusters = {}
            for make in Implementation:
                cluster = clusters[make] = stack.enter_context(
                    run_cluster(
                        make, setup, self.etcds[setup.api], self._new_directory(stack)
                    )
                )
                (cluster.load_v2 if setup.api == "2" else cluster.load_v3)(keys)
            for row in rows:
                times = Times(max(round(row.items * share), _ITEMS_MIN))
                try:
                    self._run_rounds(row, clusters, keys, times)
                except (
                    BenchFailed,
                    ServerFailed,
                    OSError,
                    subprocess.SubprocessError,
                ) as error:
                    self.failures[row.name] = str(error)
                results[row.name] = times
                outcome = self.failures.get(row.name) or f"{min(times.kvd):.3f} s"
                print(f"  {row.name} ({times.items:,}): {outcome}", file=sys.stderr)
        return results

    def _run_rounds(
        self,
        row: Row,
        clusters: Mapping[Implementation, Cluster],
        keys: Mapping[str, str],
        times: Times,
    ) -> None:
        sides = [(row.ours, clusters[Implementation.KVD], times.kvd)]
        if row.peer:
            sides.append((row.theirs, clusters[row.peer_server], times.peer))
        for _ in range(self.rounds):
            for steps, cluster, seconds in sides:
                seconds.append(self._run_trial(steps, cluster, keys, times.items))
            sides.reverse()  # The second side finds a warmer machine.

    def _run_trial(
        self,
        steps: Sequence[Step],
        cluster: Cluster,
        keys: Mapping[str, str],
        items: int,
    ) -> float:
        with ExitStack() as stack:
            directory = self._new_directory(stack)
            key, *_, last_key = keys
            port, path = cluster.http_api
            fields = {
                "name": directory.name,
                "directory": str(directory),
                "items": str(items),
                "key": key,
                "value": keys[key],
                "last_value": keys[last_key],
                "endpoint": cluster.first.url,
                "data_dir": str(cluster.first.options["data-dir"]),
                "port": str(port),
                "path": path,
            }
            trial = Trial(
                cluster, keys, items, directory, [*cluster.members], fields, stack
            )
            for step in steps:
                step(trial)
            return trial.seconds

    def _new_directory(self, stack: ExitStack) -> Path:
        return Path(
            stack.enter_context(tempfile.TemporaryDirectory(dir=self.directory))
        )
