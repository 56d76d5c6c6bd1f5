"""The table of internal sizes that seeded tests draw."""

import ast
from collections import defaultdict

from kvd.raft import log
from tests.support.internal_sizes import (
    IMPORTERS,
    SMALL_SIZES,
    draw_sizes,
    drawn_sizes,
)
from tests.support.pages import ROOT


def test_table_lists_every_module_that_imports_a_drawn_size():
    """A module that is missing would keep the real size, and its other path."""
    names = {*constants for constants in SMALL_SIZES.values()}
    found = defaultdict(tuple)
    for file in sorted((ROOT / "kvd").rglob("*.py")):
        text = file.read_text()
        if not any(name in text for name in names):
            continue
        importer = ".".join(file.relative_to(ROOT / "kvd").with_suffix("").parts)
        for node in ast.parse(text).body:
            if isinstance(node, ast.ImportFrom):
                module = node.module.removeprefix("kvd.")
                for imported in node.names:
                    if imported.name in SMALL_SIZES.get(module, ()):
                        found[module, imported.name] += (importer,)
    assert found == IMPORTERS


def test_few_seeds_give_each_size_a_small_value_and_its_real_one():
    draws = [draw_sizes(seed) for seed in range(16)]
    for module, constants in SMALL_SIZES.items():
        for name in constants:
            assert {(module, name) in draw for draw in draws} == {True, False}, name


def test_drawn_size_applies_only_inside_the_block():
    real, key = log.RECENT_ENTRIES, ("raft.log", "RECENT_ENTRIES")
    seed = next(seed for seed in range(16) if key in draw_sizes(seed))
    with drawn_sizes(seed):
        assert draw_sizes(seed)[key] == log.RECENT_ENTRIES < real
    assert real == log.RECENT_ENTRIES
