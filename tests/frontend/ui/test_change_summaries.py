"""Tests for folding many similar key changes into summary lines."""

from __future__ import annotations

from random import Random

import pytest

from kvd.frontend.ui.change_summaries import (
    ChangeSummary,
    change_count_of,
    change_or_summary_json,
    parent_directory,
    summarize_changes,
)


def changes(*paths):
    """Build changes for the paths, newest first. Every other one is a deletion."""
    return [
        (
            index,
            1000 + index,
            "delete" if index % 2 else "create",
            path,
            None,
            b"",
            0,
            1,
        )
        for index, path in reversed(list(enumerate(paths, start=1)))
    ]


def seen(lines):
    return [
        (line.path, change_count_of(line))
        if isinstance(line, ChangeSummary)
        else line[3]
        for line in lines
    ]


def test_changes_are_not_summarized_if_they_fit_within_the_line_limit():
    few = changes("/a", "/b")
    assert summarize_changes("v2", few, lines_max=2) == few


def test_only_changes_in_the_busiest_directory_are_collapsed_into_a_summary():
    many = changes("/config/a", *[f"/queue/{n}" for n in range(50)], "/b/1", "/b/2")
    lines = summarize_changes("v2", many, lines_max=4)
    assert seen(lines) == ["/b/2", "/b/1", ("/queue", 50), "/config/a"]
    assert change_or_summary_json("v2", lines[2], text_max=9) == {
        "folded": True,
        "root": "v2",
        "path": "/queue",
        "from": 2,
        "to": 51,
        "time": 1051,
        "count": 50,
        "actions": {"deleted": 25, "set": 25},
    }


def test_changes_in_many_directories_are_summarized_under_their_parent():
    many = changes("/c/a", *[f"/a/{n % 20}/{n}" for n in range(100)], "/x")
    assert seen(summarize_changes("v2", many, lines_max=3)) == [
        "/x",
        ("/a", 100),
        "/c/a",
    ]
    assert seen(summarize_changes("v2", many, lines_max=1)) == [("/", 102)]


@pytest.mark.parametrize("root", ["v2", "v3"])
def test_summary_of_deeply_nested_changes_stays_within_the_maximum_line_count(root):
    many = changes(*[f"/{n}/{'a/' * n}b" for n in range(99)])
    lines = summarize_changes(root, many, lines_max=2)
    assert len(lines) <= 2
    assert sum(map(change_count_of, lines)) == 99


def test_v3_parent_directory_keeps_its_trailing_slash():
    paths = {"a": "", "a/b": "a/", "a/b/": "a/", "/": "", "/a": "/", "a//b": "a//"}
    assert {path: parent_directory("v3", path) for path in paths} == paths
    assert parent_directory("v2", "/a") == parent_directory("v2", "/") == "/"


@pytest.mark.parametrize("seed", range(20))
def test_collapsing_changes_into_summary_lines_accounts_for_every_change(seed):
    random = Random(seed)
    root = random.choice(["v2", "v3"])
    paths = [
        "/" * (root == "v2") + "/".join(random.choices("abc", k=random.randint(1, 5)))
        for _ in range(random.randint(0, 200))
    ]
    lines_max = random.randint(1, 20)
    lines = summarize_changes(root, changes(*paths), lines_max=lines_max)
    assert len(lines) <= lines_max
    assert sum(map(change_count_of, lines)) == len(paths)
    for line in lines:
        if isinstance(line, ChangeSummary):
            below = [path for path in paths if path.startswith(line.path)]
            assert change_count_of(line) <= len(below)
            assert change_count_of(line) <= line.last + 1 - line.first
