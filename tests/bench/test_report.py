"""The performance page and its chart show the published results."""

import html
import shutil

import pytest

from bench.failover import CASES
from bench.report import (
    CHART,
    FAILOVER,
    NOTABLE_TOOLS,
    PAGE,
    PUBLISHED,
    SINGLE,
    TOOLS,
    V2,
    Results,
    fill_tables,
)
from bench.tools.command import ROWS

OUTDATED = "run python -m bench publish"


def test_performance_page_shows_the_published_results():
    page = PAGE.read_text()
    results = Results.read()
    assert page.count(".. table::") == len(results.tables())
    assert fill_tables(page, results) == page, OUTDATED


def test_chart_was_drawn_from_the_published_results():
    chart = html.unescape(CHART.read_text())
    assert Results.read().describe_chart() in chart, OUTDATED


def test_results_against_different_etcd_releases_are_rejected(tmp_path):
    shutil.copytree(PUBLISHED, tmp_path, dirs_exist_ok=True)
    file = tmp_path / "sizing-small-keys.json"
    file.write_text(file.read_text().replace(Results.read().etcd, "3.0.0"))
    with pytest.raises(ValueError, match="one etcd release"):
        Results.read(tmp_path)


def test_v2_table_names_its_own_etcd_release(tmp_path):
    shutil.copytree(PUBLISHED, tmp_path, dirs_exist_ok=True)
    published = Results.read()
    for file in tmp_path.glob("v2*.json"):
        file.write_text(file.read_text().replace(published.etcd_v2, "3.0.0"))
    tables = Results.read(tmp_path).tables()
    assert "etcd 3.0.0" in tables[V2][0]
    assert f"etcd {published.etcd}" in tables[SINGLE][0]


def test_every_failover_case_is_published():
    results = Results.read()
    names = {case.name.removeprefix("failover with ") for case in CASES}
    assert set(results.failovers) == names
    assert len(results.tables()[FAILOVER]) == 1 + len(names)


def test_every_tool_with_a_goal_or_of_note_is_published():
    names = {row.name for row in ROWS if row.goal is not None} | NOTABLE_TOOLS
    assert {name for name, *_ in Results.read().tables()[TOOLS][1:]} == names
