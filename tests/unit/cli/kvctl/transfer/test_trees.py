"""Merged sources, read back from their keys, equal the merge of the documents."""

import random

import pytest

from kvd.base.key_tree import key_tree
from kvd.cli.kvctl.transfer.documents import UNSET
from kvd.cli.kvctl.transfer.trees import Merged, document_entries
from tests.support.sizes import random_runs

# A value's name with a slash in its middle nests, so it is no name of its own.
NAMES = "a", "b", "/a", "/a/b", "é"


def random_document(source, leaves, depth=3):
    return {
        name: random_document(source, leaves, depth - 1)
        if depth and source.random() < 0.6
        else source.choice(leaves)
        for name in source.sample(NAMES, source.randrange(4))
    }


def has_values(node):
    return not isinstance(node, dict) or any(map(has_values, node.values()))


def merge(base, override):
    """:raises LookupError: if ``apply`` must reject the override."""
    merged = dict(base)
    for name, new in override.items():
        old = base.get(name, {})
        if new is UNSET:
            del merged[name]
        elif isinstance(new, dict):
            if not isinstance(old, dict) or (not new and has_values(old)):
                raise LookupError(name)
            merged[name] = merge(old, new)
        elif isinstance(old, dict) and has_values(old):
            raise LookupError(name)
        else:
            merged[name] = new
    return merged


def as_document(node):
    if node.is_value:
        assert not node.below
        return node.text
    return {name: as_document(it) for name, it in node.below.items()}


def through_keys(documents):
    merged = Merged()
    for document in documents:
        merged.override([*document_entries(document)])
    keys = merged.keys(nulls_are_empty=False)
    return as_document(key_tree({key: it.decode() for key, it in keys.items()}))


@pytest.mark.parametrize("seed", range(4))
def test_keys_give_the_merged_document(seed):
    source, accepted = random.Random(seed), 0
    for _ in range(random_runs(4000)):
        base = random_document(source, ["1"])
        override = random_document(source, ["2", "3", UNSET])
        try:
            expected = merge(base, override)
        except LookupError:
            with pytest.raises(ValueError, match=r"base|source"):
                through_keys([base, override])
        else:
            accepted += 1
            assert through_keys([base, override]) == expected, (base, override)
    assert accepted > 100
