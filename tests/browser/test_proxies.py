"""Browser tests for the web UI behind a path prefix."""

import pytest
from playwright.sync_api import expect

from tests.browser.data import put
from tests.browser.prefix import PrefixProxy
from tests.browser.visit import run_command, shown_command

CONFIG = "/service/orders/config"


@pytest.fixture(scope="module")
def member(make_members):
    (member,) = make_members(1, ui="edit")
    put(member, CONFIG, '{"workers": 4}')
    return member


@pytest.fixture
def behind(member):
    """Return a function that starts a reverse proxy with a path prefix."""
    made = []

    def behind(**options):
        made.append(PrefixProxy(member.port, "/teams/orders", **options))
        return made[-1].url

    yield behind
    for item in made:
        item.close()


def test_all_screens_work_under_a_path_prefix(visit, behind):
    page = visit(behind(), f"#/keys{CONFIG}").page
    expect(page.locator("main#keys")).to_contain_text('"workers": 4')
    expect(page.locator("#keys .aside")).to_contain_text(
        "/teams/orders/v2/keys/service"
    )
    for screen, word in (("Cluster", "The only member is healthy"), ("Events", CONFIG)):
        page.get_by_role("link", name=screen, exact=True).click()
        expect(page.locator(f"main#{screen.lower()}")).to_contain_text(word)


@pytest.mark.exhaustive
def test_copied_commands_address_the_path_prefix(visit, behind, tmp_path):
    url = behind()
    opened = visit(url, f"#/keys{CONFIG}")
    command = shown_command(opened.page, " get ")
    assert url in command
    assert "workers" in run_command(command, tmp_path)
    assert url in shown_command(opened.go("#/events"), " watch ")


@pytest.mark.exhaustive
def test_root_url_redirects_to_the_ui_under_the_path_prefix(visit, behind):
    url = behind()
    page = visit(url).page
    page.goto(f"{url}/")
    assert page.url.startswith(f"{url}/ui/")


@pytest.mark.exhaustive
def test_editing_works_when_a_proxy_rewrites_the_host_header(visit, behind):
    """The browser marks the request as same-origin."""
    opened = visit(behind(host="upstream"), f"#/keys{CONFIG}")
    opened.may_write = True
    page = opened.page
    page.get_by_role("button", name="Read-only").click()
    page.get_by_role("button", name="Enable editing").click()
    page.get_by_role("button", name="Edit").click()
    page.get_by_label("Value").fill('{"workers": 8}')
    page.get_by_role("button", name="Review").click()
    page.get_by_role("button", name="Save").click()
    expect(page.locator("main#keys")).to_contain_text('"workers": 8')
