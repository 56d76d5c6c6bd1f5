"""Browser tests for the Clients screen."""

from __future__ import annotations

from playwright.sync_api import expect

from tests.browser.data import put
from tests.support.servers import STALL_TOLERANT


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
    expect(first.locator("[data-name=Member]")).to_have_text(used.name)
    expect(first.locator("[data-name=Written]")).to_contain_text("MB")
    used.kill()
    expect(page.locator("main")).to_contain_text(f"of {used.name} are unavailable")
