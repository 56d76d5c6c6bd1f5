"""The search and the layout of the built manual, in a real browser."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.sizes import sized

pytestmark = pytest.mark.slow

DOCS = Path(__file__).parents[2] / "docs"
# Queries for which the title of a guide among the first results has these words.
TOPICS = {
    "throughput": "performance|throughput",
    "latency": "performance|latency",
    "failover": "availability|failover",
    "high availability": "high availability",
    "quorum": "availability|quorum",
    "RBAC": "access control|RBAC",
    "enable authentication": "access control|authentication",
    "mTLS": "TLS",
    "client certificate": "TLS|certificate",
    "WAL": "WAL|tuning",
    "fsync": "fsync|tuning",
    "CPU": "CPU|tuning",
    "Kubernetes": "Kubernetes",
    "twistd": "twistd",
}
# Queries that have one right result, with the start of its anchor.
EXACT = {
    "listen-peer-urls": "confval-listen-peer-urls",
    "--data-dir": "confval-data-dir",
    "--name": "confval-name",
    "database space exceeded": "message-",
    "too many requests": "message-",
    "user name is empty": "message-",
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


def search(browser, manual, query):
    """Return the title and the link of each result, in order."""
    with browser.new_page() as page:
        page.goto(f"{(manual / 'search.html').as_uri()}?q={query}")
        page.get_by_text("Search finished").wait_for()
        return page.eval_on_selector_all(
            "ul.search > li > a",
            "links => links.map(link => [link.innerText, link.getAttribute('href')])",
        )


@pytest.mark.exhaustive
@pytest.mark.parametrize("query", TOPICS)
def test_documentation_search_starts_with_a_guide_on_the_topic(browser, manual, query):
    first = search(browser, manual, query)[:3]

    assert any(
        re.search(TOPICS[query], title, re.IGNORECASE) and "python-api" not in link
        for title, link in first
    ), first


@pytest.mark.exhaustive
@pytest.mark.parametrize("query", EXACT)
def test_documentation_search_ranks_an_option_or_error_first(browser, manual, query):
    _, link = search(browser, manual, query)[0]

    assert link.partition("#")[2].startswith(EXACT[query])


@pytest.mark.exhaustive
@pytest.mark.parametrize("query", ["snapshot", "Raft", "admission"])
def test_documentation_search_ranks_design_pages_last(browser, manual, query):
    results = search(browser, manual, query)
    # Sphinx appends the index entries of options to the results, whatever their score.
    links = [link for _, link in results if "#confval-" not in link]
    is_design = [link.startswith("design/") for link in links]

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
    files = sorted(manual.rglob("*.html"))[:: sized(1, small=4)]
    problems = {}
    with browser.new_page(java_script_enabled=False) as page:
        for file in files:
            page.goto(file.as_uri())
            if found := layout_problems(page):
                problems[str(file.relative_to(manual))] = found

    assert files
    assert not problems, str(problems)


@pytest.mark.exhaustive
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
        page.goto((manual / "operations/troubleshooting.html").as_uri())
        page.add_style_tag(content=style)

        assert set(layout_problems(page)) == widths
