"""
Finds the instances with which a template or its ``--check`` fails.

Every machine of a service writes to its registry, and one bad key must not freeze the
list. No parser can recognize such a key, because only the program that reads the file
knows what it accepts: nginx rejects a URL's path, and a name that does not resolve.

The search therefore starts from a *baseline*, a choice of instances that passes, and
adds the others by bisection. A failure that has another cause leaves no baseline, so
nothing is skipped for it.
"""

from collections.abc import Callable, Container, Iterator, Mapping, Sequence
from collections.abc import Set as AbstractSet
from itertools import chain, islice
from random import Random
from typing import Final

_BASELINES_MAX: Final = 24
"""How many choices to try, before the error counts as having another cause."""
_DRAWS_MAX: Final = 10 * _BASELINES_MAX
"""Draws repeat when the services are small, and a repeated one is not tried."""

type Services = Mapping[str, Sequence[str]]
"""The keys of each service's instances."""
type Trial = Callable[[AbstractSet[str]], str]
"""Renders and checks without some instances, and returns the error or ""."""


def all_instances(services: Services) -> set[str]:
    """Return the keys of the instances of all services."""
    return {*chain.from_iterable(services.values())}


def find_culprits(
    services: Services,
    listed: AbstractSet[str],
    try_without: Trial,
    optional: AbstractSet[str] = frozenset(),
) -> dict[str, str] | None:
    """
    Return the instances to skip, each with its error, or None to keep the file.

    :param services: a trial may add services, if it gets further into the template.
    :param listed: the instances of the last good file.
    :param optional: the services that may lose all their instances.
    """
    baselines = _baselines(services, listed, optional)
    skipped = next((it for it in baselines if not try_without(it)), None)
    if skipped is None:
        return None
    # A trial costs as much as the instances that it has. The first search therefore
    # adds each group to the baseline alone. The second one keeps what has passed, which
    # finds the instances that fail only together, as two with the same address do.
    suspects = _bisect([sorted(skipped)], skipped, try_without, accumulates=False)
    groups = [sorted(skipped.difference(suspects)), *([it] for it in suspects)]
    culprits = _bisect(groups, skipped, try_without, accumulates=True)
    is_shared = _has_shared_cause(services, listed, culprits.keys(), try_without)
    return None if is_shared else culprits


def _bisect(
    groups: list[list[str]],
    skipped: frozenset[str],
    try_without: Trial,
    *,
    accumulates: bool,
) -> dict[str, str]:
    """Add the groups in order, and return each instance that fails, with its error."""
    failures = {}
    waiting = [it for it in reversed(groups) if it]
    while waiting:
        group = waiting.pop()
        if not (error := try_without(remaining := skipped.difference(group))):
            skipped = remaining if accumulates else skipped
        elif len(group) == 1:
            failures[group[0]] = error
        else:
            middle = len(group) // 2
            waiting += [group[middle:], group[:middle]]
    return failures


def _has_shared_cause(
    services: Services,
    listed: AbstractSet[str],
    culprits: AbstractSet[str],
    try_without: Trial,
) -> bool:
    """Return whether the template or the environment is at fault, not the instances."""
    # If most of a working list fails at once, the cause is a shared one, such as DNS.
    # The few that remain could not take the load. The first pass knows no such list,
    # and must assume that the file has all instances.
    working = all_instances(services) & listed if listed else all_instances(services)
    for keys in map(set, [*services.values()]):
        if len(working & keys & culprits) > max(1, len(working & keys) // 2):
            return True
        # A service that has no good instance proves nothing, so the others must.
        if keys and keys <= culprits and len(working & culprits) > len(working) // 2:
            return True
        # If no two instances pass together, but each does alone, the template is at
        # fault. It may lack a comma.
        if len(keys - culprits) < 2:
            for key in keys & culprits:
                if not try_without((keys | culprits) - {key}):
                    return True
    return False


def _baselines(
    services: Services, listed: AbstractSet[str], optional: AbstractSet[str]
) -> Iterator[frozenset[str]]:
    """Yield what to skip for each baseline. Emptying a service is the last resort."""
    yield from islice(_choices(services, listed, ()), _BASELINES_MAX)
    if optional:
        yield from islice(_choices(services, listed, optional), _BASELINES_MAX)


def _choices(
    services: Services, listed: AbstractSet[str], emptied: Container[str]
) -> Iterator[frozenset[str]]:
    """Yield what to skip for each candidate. Only ``emptied`` lose all instances."""
    tried: set[frozenset[str]] = {frozenset()}
    for kept in _candidates(services, listed):
        dropped = (keys for name, keys in services.items() if name in emptied)
        skipped = frozenset(all_instances(services) - kept).union(*dropped)
        if skipped not in tried:
            tried.add(skipped)
            yield skipped


def _candidates(services: Services, listed: AbstractSet[str]) -> Iterator[set[str]]:
    """Yield the last good list, and then one random instance of each service."""
    yield {key for keys in services.values() for key in (listed & {*keys} or keys[:1])}
    random = Random(0)  # noqa: S311 -- the same keys must give the same file
    undrawn: dict[str, list[str]] = {}
    for _ in range(_DRAWS_MAX):
        for prefix, keys in services.items():
            undrawn[prefix] = undrawn.get(prefix) or random.sample(keys, len(keys))
        yield {keys.pop() for keys in undrawn.values() if keys}
