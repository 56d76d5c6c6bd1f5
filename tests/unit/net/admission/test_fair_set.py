"""Compares ``FairSet`` with counting the owners."""

from collections import Counter
from random import Random

import pytest

from kvd.net.admission.fair_set import FairSet

pytestmark = pytest.mark.source_only("inspects a compiled object")


def owners_that_may_shrink(owners: list[tuple], new: tuple) -> set[tuple]:
    users, pairs = Counter(user for user, _ in owners), Counter(owners)
    most = max(users.values(), default=0)
    largest = {
        pair
        for pair in pairs
        if pairs[pair] == max(pairs[other] for other in pairs if other[0] == pair[0])
    }
    if most > users[new[0]] + 1:
        return {pair for pair in largest if users[pair[0]] == most}
    return {p for p in largest if p[0] == new[0] and pairs[p] > pairs[new] + 1}


@pytest.mark.parametrize("seed", range(10))
def test_fair_set_shrinks_the_owner_that_has_most(seed):
    chance, subject, owners = Random(seed), FairSet(), {}
    for item in range(300):
        new = chance.randrange(3), chance.randrange(3)
        expected = owners_that_may_shrink(list(owners.values()), new)
        group = subject.find_group_to_shrink(new)
        assert (group is None) == (not expected)
        if group is not None:
            (owner,) = {owners[found] for found in group.items}
            assert owner in expected
        if owners and chance.random() < 0.45:
            old = chance.choice(list(owners))
            subject.remove(old, owners.pop(old))
        else:
            subject.add(item, owners.setdefault(item, new))
    for item, owner in owners.items():
        subject.remove(item, owner)
    assert vars(subject) == vars(FairSet())
