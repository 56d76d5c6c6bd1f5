"""The search of the built manual, in a real browser."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

DOCS = Path(__file__).parents[2] / "docs"
FIRST_RESULTS = {
    "throughput": "reference/performance",
    "latency": "reference/performance",
    "failover": "operations/high-availability",
    "high availability": "operations/high-availability",
    "quorum": "operations/high-availability",
    "RBAC": "operations/access-control",
    "mTLS": "operations/tls",
    "mutual TLS": "operations/tls",
    "client certificate": "operations/tls",
    "twistd": "operations/running-a-member",
    "listen-peer-urls": "reference/configuration",
    "WAL": "operations/tuning",
    "fsync": "operations/tuning",
    "CPU": "operations/tuning",
    "Kubernetes": "operations/helm",
}


@pytest.fixture(scope="module")
def manual():
    """The output of ``make docs``, which is built or updated if necessary."""
    directory = DOCS / "_build" / "html"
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


@pytest.mark.parametrize("query", ["snapshot", "Raft", "admission"])
def test_documentation_search_ranks_design_pages_last(browser, manual, query):
    with browser.new_page() as page:
        page.goto(f"{(manual / 'search.html').as_uri()}?q={query}")
        page.get_by_text("Search finished").wait_for()
        links = page.locator("ul.search > li > a").all()
        is_design = [link.get_attribute("href").startswith("design/") for link in links]

    assert set(is_design) == {False, True}
    assert is_design == sorted(is_design)
