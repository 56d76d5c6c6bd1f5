"""The search and the layout of the built manual, in a real browser."""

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
    "enable authentication": "operations/access-control",
    "python client certificate": "python/client",
    "mTLS": "operations/tls",
    "mutual TLS": "operations/tls",
    "client certificate": "operations/tls",
    "listen-peer-urls": "reference/configuration",
    "--data-dir": "reference/configuration",
    "--name": "reference/configuration",
    "database space exceeded": "operations/troubleshooting",
    "too many requests": "operations/troubleshooting",
    "WAL": "operations/changing-a-cluster",
    "fsync": "operations/tuning",
    "CPU": "operations/tuning",
    "Kubernetes": "operations/helm",
}
DESKTOP = {"width": 1280, "height": 800}
PHONE = {"width": 390, "height": 800}
# The theme hides the overflow of the page, and scrolls that of each table.
OVERFLOWING = """elements => elements
    .filter(element => element.scrollWidth > element.clientWidth + 1)
    .map(element => element.innerText.slice(0, 60))"""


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


def test_documentation_search_for_twistd_starts_with_its_two_guides(browser, manual):
    with browser.new_page() as page:
        page.goto(f"{(manual / 'search.html').as_uri()}?q=twistd")
        page.get_by_text("Search finished").wait_for()
        links = page.locator("ul.search > li > a").all()[:3]
        found = {link.get_attribute("href").partition(".html")[0] for link in links}

    assert found >= {"operations/running-a-member", "tutorials/three-machines"}


@pytest.mark.parametrize("query", ["snapshot", "Raft", "admission"])
def test_documentation_search_ranks_design_pages_last(browser, manual, query):
    with browser.new_page() as page:
        page.goto(f"{(manual / 'search.html').as_uri()}?q={query}")
        page.get_by_text("Search finished").wait_for()
        links = page.locator("ul.search > li > a").all()
        is_design = [link.get_attribute("href").startswith("design/") for link in links]

    assert set(is_design) == {False, True}
    assert is_design == sorted(is_design)


@pytest.mark.parametrize("module", ["sync", "aio", "v2", "v3"])
def test_python_reference_starts_with_the_client_and_hides_internal_types(
    browser, manual, module
):
    with browser.new_page(java_script_enabled=False) as page:
        page.goto((manual / f"reference/python-api/client-{module}.html").as_uri())
        signatures = page.locator("dt.sig").all_text_contents()

    assert f"kvd.client.{module}.Client(" in signatures[0]
    assert not [
        text for text in signatures if "Proxy" in text or "ClientSession" in text
    ]


def layout_problems(page):
    """Return the start of the text of whatever is too wide, by the window's width."""
    problems = {}
    for size, selector in (
        (DESKTOP, "html, .content, .table-wrapper, td, th"),
        (PHONE, "html, .content"),
    ):
        page.set_viewport_size(size)
        if found := page.eval_on_selector_all(selector, OVERFLOWING):
            problems[size["width"]] = found
    return problems


def test_manual_fits_the_window_and_shows_all_table_columns_on_a_desktop(
    browser, manual
):
    files = sorted(manual.rglob("*.html"))
    problems = {}
    with browser.new_page(java_script_enabled=False) as page:
        for file in files:
            page.goto(file.as_uri())
            if found := layout_problems(page):
                problems[str(file.relative_to(manual))] = found

    assert len(files) > 60
    assert not problems, str(problems)


@pytest.mark.parametrize(
    ("style", "widths"),
    [
        ("h1 { min-width: 1500px }", {390, 1280}),
        ("h1 { min-width: 500px }", {390}),
        ("table { min-width: 1000px }", {1280}),
    ],
)
def test_layout_check_of_the_manual_detects_wide_content(
    browser, manual, style, widths
):
    with browser.new_page() as page:
        page.goto((manual / "operations/tls.html").as_uri())
        page.add_style_tag(content=style)

        assert set(layout_problems(page)) == widths
