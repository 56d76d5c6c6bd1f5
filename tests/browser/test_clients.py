"""Browser tests for the Clients screen."""

from __future__ import annotations

from playwright.sync_api import expect


def test_clients_screen_lists_the_browsers_own_address_as_a_client(visit, make_members):
    (member,) = make_members(1, **{"enable-v2": False})
    opened = visit(member.url, "#/clients")
    page = opened.page
    rows = page.get_by_role("region", name="Heaviest clients").get_by_role("row")
    page.get_by_label("Sort by").select_option("requests_per_second")
    expect(rows.nth(1)).to_contain_text("address 127.")
    assert not opened.accessibility()
