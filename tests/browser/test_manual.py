"""The search of the built manual, in a real browser."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

DOCS = Path(__file__).parents[2] / "docs"
FIRST_RESULTS = {
    "throughput": "benchmark",
    "latency": "benchmark",
    "failover": "high-availability",
    "high availability": "high-availability",
    "quorum": "high-availability",
    "RBAC": "authentication",
    "mTLS": "tls",
    "WAL": "tuning",
    "fsync": "tuning",
    "CPU": "tuning",
    "Kubernetes": "helm",
}


@pytest.fixture(scope="module")
def manual(tmp_path_factory):
    directory = tmp_path_factory.mktemp("manual")
    subprocess.run([sys.executable, "-m", "sphinx", "-q", DOCS, directory], check=True)
    return directory


@pytest.mark.parametrize("query", FIRST_RESULTS)
def test_documentation_search_ranks_the_expected_page_first_for_each_term(
    browser, manual, query
):
    with browser.new_page() as page:
        page.goto(f"{(manual / 'search.html').as_uri()}?q={query}")
        link = page.locator("ul.search li a").first.get_attribute("href")

    assert link.partition(".html")[0] == FIRST_RESULTS[query]
