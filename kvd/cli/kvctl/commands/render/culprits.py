"""
Finds the instances with which a template or its ``--check`` fails.

Every machine of a service writes to its registry, and one bad key must not freeze the
list. No parser can recognize such a key, because only the program that reads the file
knows what it accepts: nginx rejects a URL's path, and a name that does not resolve.

The search therefore starts from a *baseline*, a choice of instances that passes, and
adds the others by bisection. A failure that has another cause leaves no baseline, so
nothing is skipped for it.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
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


def all_instances(services: Services) -> set[str]:
    """Return the keys of the instances of all services."""
    return {*chain.from_iterable(services.values())}


def find_culprits(
    services: Services,
    listed: AbstractSet[str],
    try_without: Callable[[AbstractSet[str]], str],
) -> dict[str, str] | None:
    """
    Return the instances to skip, each with its error, or None to keep the file.

    :param services: a trial may add services, if it gets further into the template.
    :param listed: the instances of the last good file.
    :param try_without: returns the error that remains without these instances, or "".
    """
    baselines = islice(_baselines(services, listed), _BASELINES_MAX)
    skipped = next((it for it in baselines if not try_without(it)), None)
    if skipped is None:
        return None
    culprits = {}
    groups = [sorted(skipped)]
    while groups:
        group = groups.pop()
        if not (error := try_without(skipped.difference(group))):
            skipped = skipped.difference(group)
        elif len(group) == 1:
            culprits[group[0]] = error
        else:
            middle = len(group) // 2
            groups += [group[middle:], group[:middle]]
    for keys in [*services.values()]:
        # If most of a working list fails at once, the cause is a shared one, such as
        # DNS. The few that remain could not take the load. The first pass knows no
        # such list, and must assume that the file has all instances.
        working = listed & {*keys} if listed else {*keys}
        if len(working & culprits.keys()) > max(1, len(working) // 2):
            return None
        # If no two instances pass together, but each does alone, the template is at
        # fault. It may lack a comma.
        if len({*keys} - culprits.keys()) < 2:
            for key in culprits.keys() & keys:
                if not try_without(skipped.union(keys) - {key}):
                    return None
    return culprits


def _baselines(
    services: Services, listed: AbstractSet[str]
) -> Iterator[frozenset[str]]:
    """Yield what to skip for each candidate. Every service keeps an instance."""
    tried: set[frozenset[str]] = {frozenset()}
    for kept in _candidates(services, listed):
        if (skipped := frozenset(all_instances(services) - kept)) not in tried:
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
