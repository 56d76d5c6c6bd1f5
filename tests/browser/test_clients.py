"""Browser tests for the Clients screen."""

import re
from contextlib import closing
from http.client import HTTPConnection

import pytest
from playwright.sync_api import expect

from kvd.testing.servers import FORM
from tests.browser.data import put
from tests.support.servers import HOST, STALL_TOLERANT


def test_clients_screen_lists_the_browsers_own_address_as_a_client(visit, make_members):
    (member,) = make_members(1, **{"enable-v2": False})
    opened = visit(member.url, "#/clients")
    page = opened.page
    rows = page.get_by_role("region", name="Heaviest clients").get_by_role("row")
    page.get_by_label("Sort by").select_option("requests_per_second")
    expect(rows.nth(1)).to_contain_text("address 127.")
    assert not opened.accessibility()
    page.set_viewport_size({"width": 390, "height": 740})
    expect(page.locator("[data-name=Written]").first).to_be_in_viewport(ratio=1)


@pytest.mark.exhaustive
def test_quota_warning_leads_to_a_v2_writer_at_another_member(visit, make_members):
    options = {"quota-backend-bytes": 8_000_000, **STALL_TOLERANT}
    shown, used = make_members(2, **options)
    for number in range(14):
        put(used, f"/{number}", "x" * 500_000)
    page = visit(shown.url, "#/cluster").page
    expect(page.locator("h1")).to_contain_text("of quota-backend-bytes")
    assert float(page.get_by_label("Quota used").get_attribute("value")) > 0.8
    page.get_by_role("link", name="Show who writes most").click()
    first = (
        page.get_by_role("region", name="Heaviest clients").get_by_role("row").nth(1)
    )
    expect(first.locator("[data-name=Members]")).to_contain_text(used.name)
    expect(first.locator("[data-name=Written]")).to_contain_text("MB")
    used.kill()
    expect(page.locator("main")).to_contain_text(f"of {used.name} are unavailable")


def write_from(address, member, size):
    connection = HTTPConnection(HOST, member.port, source_address=(address, 0))
    with closing(connection):
        connection.request("PUT", "/v2/keys/key", f"value={'x' * size}", FORM)
        assert connection.getresponse().status in {200, 201}


@pytest.mark.exhaustive
def test_writes_of_a_client_are_summed_over_the_members(visit, make_members):
    members = make_members(2, **STALL_TOLERANT)
    for member in members:
        write_from("127.0.0.5", member, 200_000)
    write_from("127.0.0.6", members[0], 300_000)
    page = visit(members[0].url, "#/clients?sort=written_bytes").page
    names = page.locator("[data-name=Client]")
    expect(names.nth(0)).to_have_text("address 127.0.0.5")
    expect(names.nth(1)).to_have_text("address 127.0.0.6")
    expect(page.locator("[data-name=Members]").first).to_have_text("m1, m2")
    expect(page.locator("[data-name=Written]").first).to_contain_text(
        re.compile(r"40\d kB")
    )
    expect(page.locator("main")).to_contain_text(
        re.compile(r"since each member started: m1 at \d.*, m2 at \d")
    )
