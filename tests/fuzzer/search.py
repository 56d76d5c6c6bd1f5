"""
Climbs toward the cases that do the most harm.

For each score, the search keeps the best case of each kind of request (MAP-Elites;
Mouret and Clune, 2015), so that one expensive method does not crowd out the others.
"""

from collections.abc import Callable, Sequence
from random import Random

import attrs

from tests.fuzzer import cases
from tests.fuzzer.runner import Outcome

SCORES = ("iteration", "latency", "retained", "unaccounted", "amplification")
_FORK_SECONDS = 0.02  # the cost of a case besides the member's work
_FRESH_NICHES = 20  # the kinds of requests to have seen before the climbing starts
_BREAKTHROUGH = 1.2  # the factor by which a case must beat the record to get a burst
_BURST_CASES = 12
_TIMES = ("iteration", "latency")
_CONFIRMATIONS = 2  # A busy machine can inflate the CPU time of a single run.


@attrs.frozen
class Finding:
    """A simplified case that breaks a limit, or causes an error, on every run."""

    kind: str
    case: dict
    outcome: Outcome

    @property
    def title(self) -> str:
        if self.kind == "error":
            return f"error: {self.outcome.error.strip().splitlines()[-1][:120]}"
        return f"{self.kind}: {', '.join(cases.targets(self.case))}"


class Search:
    """
    One search, which is determined by its seed and the measurements.

    :param scores: the scores to climb on.
    :param is_wanted: decides whether a case that breaks a limit is worth a report.
    :ivar best: for each score and kind of request, the highest value and its case.
    """

    def __init__(
        self,
        seed: int,
        measure: Callable[[dict], Outcome],
        scores: Sequence[str] = SCORES,
        is_wanted: Callable[[Finding], bool] = bool,
    ) -> None:
        self._is_wanted = is_wanted
        self._random = Random(seed)
        self._measure = measure
        self.best: dict[str, dict[str, tuple[float, dict]]] = {
            name: {} for name in scores
        }
        self._found: list[Finding] = []
        # Generated and mutated cases get equal time. The former are much cheaper,
        # because most of them are harmless.
        self._fresh_lead_seconds = 0.0
        self._burst: list[str] = []  # the scores whose best cases are mutated next
        self.count = 0

    def _parent(self) -> dict:
        """Choose a score, and then a case, preferring those that rank high."""
        elites = self.best[self._random.choice(list(self.best))].values()
        ranked = sorted(elites, key=lambda elite: -elite[0])
        return ranked[int(len(ranked) * self._random.random() ** 4)][1]

    def _record(self, name: str) -> tuple[float, dict]:
        """Return the highest value of a score, and its case."""
        elites = self.best[name].values()
        return max(elites, key=lambda elite: elite[0], default=(0, {}))

    def step(self) -> Finding | None:
        """Try one case, and return it if it is a new finding."""
        random = self._random
        self.count += 1
        niches = min(map(len, self.best.values()))
        self._burst = [name for name in self._burst if name in self.best]
        is_due = self._fresh_lead_seconds <= 0 and not self._burst
        is_fresh = niches < _FRESH_NICHES or is_due
        if is_fresh:
            case = cases.generate(random)
        elif self._burst:
            _, parent = self._record(self._burst.pop())
            case = cases.mutate(random, parent, self._parent())
        else:
            case = cases.mutate(random, self._parent(), self._parent())
        outcome = self._measure(case)
        seconds = outcome.seconds + _FORK_SECONDS
        self._fresh_lead_seconds += seconds if is_fresh else -seconds
        if outcome.violations:
            suspects = [Finding(kind, case, outcome) for kind in outcome.violations]
            if finding := next(filter(None, map(self._investigate, suspects)), None):
                return finding
            if outcome.error or any(map(self._is_known, suspects)):
                return None
        self._keep(case, outcome)
        return None

    def _keep(self, case: dict, outcome: Outcome) -> None:
        """Add a case to the niches in which it is the best, unless it is harmful."""
        scores = outcome.scores
        times = [name for name in _TIMES if name in self.best]
        if any(scores[name] > self._record(name)[0] for name in times):
            # A record that is due to noise would attract mutations forever, and a case
            # that breaks a limit only on some runs is the best one to climb from.
            again = self._measure(case).scores
            scores = {name: min(scores[name], again.get(name, 0)) for name in scores}
        if Outcome(scores).violations:
            return
        targets = cases.targets(case)
        for name, elites in self.best.items():
            value = scores[name]
            if value > _BREAKTHROUGH * self._record(name)[0]:
                self._burst = [item for item in self._burst if item != name]
                self._burst += [name] * _BURST_CASES
            # A case competes in one niche, or else a single case would fill them all.
            niche = max(targets, key=lambda item: elites.get(item, (0,))[0], default="")
            if niche not in elites or value > elites[niche][0]:
                elites[niche] = value, case

    def _is_known(self, finding: Finding) -> bool:
        if finding.kind == "error":
            return any(known.title == finding.title for known in self._found)
        targets = set(cases.targets(finding.case))
        return any(
            known.kind == finding.kind and targets >= set(cases.targets(known.case))
            for known in self._found
        )

    def _reproduce(self, kind: str, case: dict) -> Finding | None:
        for _ in range(_CONFIRMATIONS):
            outcome = self._measure(case)
            if kind not in outcome.violations:
                return None
        finding = Finding(kind, case, outcome)
        return finding if self._is_wanted(finding) else None

    def _investigate(self, suspect: Finding) -> Finding | None:
        if self._is_known(suspect) or not self._is_wanted(suspect):
            return None
        finding = simpler = self._reproduce(suspect.kind, suspect.case)
        while simpler is not None:
            finding = simpler
            candidates = cases.simplifications(finding.case)
            reproduced = (self._reproduce(suspect.kind, case) for case in candidates)
            simpler = next(filter(None, reproduced), None)
        if finding is not None:
            self._found.append(finding)
        return finding
