"""
Fixtures that open the web UI of real members in Debian's Chromium.

Members start once per module and the browser once per process. Each test has its own
browser profile. After each test, every page is checked for unexpected requests and
console errors; see :class:`tests.browser.visit.Visit`.
"""

import shutil
from collections.abc import Callable, Iterator
from contextlib import closing

import pytest
from playwright.sync_api import Browser, sync_playwright

from tests.browser.link import Link
from tests.browser.visit import Visit
from tests.integration.conftest import require
from tests.support.servers import (
    CHEAP_PASSWORDS,
    Implementation,
    Server,
    cluster,
    kill_all,
    start_all,
)

_HAS_FAILED = pytest.StashKey[bool]()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item, call):
    """Record a test failure, so that teardown takes a screenshot."""
    report = yield
    if report.failed:
        item.stash[_HAS_FAILED] = True
    return report


@pytest.fixture(scope="session")
def browser() -> Iterator[Browser]:
    path = shutil.which("chromium")
    require(path is not None, "chromium")
    with sync_playwright() as playwright:
        # As root, Chromium needs --no-sandbox, which Playwright passes by default.
        browser = playwright.chromium.launch(executable_path=path)
        yield browser
        browser.close()


@pytest.fixture
def visit(request, browser, tmp_path) -> Iterator[Callable[..., Visit]]:
    """
    Return a function that opens a member's web UI, with Playwright context options.
    """
    visits: list[Visit] = []

    def open_page(url: str, hash: str = "", **options: object) -> Visit:
        made = Visit(browser.new_context(locale="en-GB", **options), url)
        visits.append(made)
        made.go(hash)
        return made

    yield open_page
    failed = request.node.stash.get(_HAS_FAILED, False)
    problem = ""
    for number, visit in enumerate(visits):
        problem = problem or visit.problem()
        visit.close(tmp_path / f"page{number}.png" if failed or problem else None)
    assert failed or not problem, problem


@pytest.fixture(scope="module")
def make_members(tmp_path_factory) -> Iterator[Callable[..., list[Server]]]:
    """Return a function that starts clusters, which are killed after the module."""
    made: list[Server] = []

    def make(size: int, **options: object) -> list[Server]:
        directory = tmp_path_factory.mktemp("cluster")
        servers = cluster(
            Implementation.KVD, directory, size, **CHEAP_PASSWORDS | options
        )
        made.extend(servers)
        start_all(servers)
        return servers

    yield make
    kill_all(made)


@pytest.fixture
def link(member) -> Iterator[Link]:
    """A link to the test module's member."""
    with closing(Link(member.port)) as link:
        yield link
