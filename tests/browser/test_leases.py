"""Browser tests for a cluster without the v2 API, and for the Leases screen."""

import json
import re
from base64 import b64encode
from contextlib import ExitStack

import pytest
from playwright.sync_api import expect

from kvd.client.sync import Client
from tests.browser.data import put_v3, write
from tests.conformance.programs import LONG_TIMEOUTS
from tests.support.ttls import LONG_TTL
from tests.unit.cli.kvctl.conftest import run_kvctl


@pytest.fixture(scope="module")
def member(make_members):
    return make_members(1, **{"enable-v2": False, "bcrypt-cost": 4, "ui": "edit"})[0]


def kvctl(member, line):
    words = ("--api", "3", "--endpoints", member.url, *LONG_TIMEOUTS, *line.split())
    assert run_kvctl(*words).status == 0


def test_leases_screen_shows_a_lock_passing_to_its_waiter(visit, member):
    for lease_id in (0xB1, 0xA2):
        grant = {"ID": lease_id, "TTL": LONG_TTL}
        write(member, "POST", "/v3/lease/grant", json.dumps(grant))
    request = {"name": b64encode(b"/locks/report").decode(), "lease": 0xB1}
    write(member, "POST", "/v3/lock/lock", json.dumps(request))
    kvctl(member, "put /locks/report/a2 <b>host-2</b> --lease a2")
    opened = visit(member.url, "#/leases")
    page = opened.page
    cells = page.get_by_role("region", name="Locks").get_by_role("cell")
    expect(cells).to_have_text(["/locks/report", "b1", "a2 <b>host-2</b>", "1", "2"])
    rows = page.get_by_role("region", name="Leases").get_by_role("row")
    expect(rows).to_have_count(3)
    expect(rows.last).to_contain_text("9 hours")
    assert not opened.accessibility()

    kvctl(member, "lease revoke b1")
    expect(cells).to_have_text(["/locks/report", "a2 <b>host-2</b>", "", "0", "3"])
    page.get_by_label("Filter by key or lease ID").fill("nothing")
    expect(rows).to_have_count(0)
    page.get_by_label("Filter by key or lease ID").fill("report")
    cells.nth(1).get_by_role("link").click()
    expect(page.locator("#keys .lines")).to_have_text("<b>host-2</b>")


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    ("prefixes", "holding"),
    [
        (["slot-2-"] * 3, 2),
        (["slot-3-", "slot-2-"], 1),
        (["read-", "read-", "", "read-"], 2),
        (["", "read-"], 1),
        (["read-"] * 7 + [""] * 6, 7),
    ],
)
def test_shared_lock_shows_the_holders_that_the_client_reports(
    visit, member, prefixes, holding
):
    with Client(member.url) as client, ExitStack() as leases:
        for number, prefix in enumerate(prefixes):
            lease = leases.enter_context(client.lease(ttl=900))
            client.put(f"/shared/{prefix}{lease.id:x}", f"host-{number}", lease=lease)
        names = [contender.name for contender in client.contenders("/shared")]
        assert sum(it.is_holder for it in client.contenders("/shared")) == holding
        page = visit(member.url, "#/leases").page
        row = page.get_by_role("region", name="Locks").get_by_role("row")
        cells = row.filter(has_text="/shared").get_by_role("cell")
        expect(cells.nth(3)).to_have_text(str(len(names) - holding))
        for column, shown in (1, names[:holding]), (2, names[holding:]):
            text = cells.nth(column).inner_text()
            assert re.findall(r"host-\d+", text) == shown[:5]
            assert ("more" in text) == (len(shown) > 5)


def test_plain_key_below_a_lock_is_neither_holder_nor_waiter(visit, member):
    with Client(member.url) as client, client.lease(ttl=900) as lease:
        client.put("/plain/config", "")
        client.put(f"/plain/{lease.id:x}", "", lease=lease)
        client.put("/plain/later", "")
        page = visit(member.url, "#/leases?match=/plain").page
        cells = page.get_by_role("region", name="Locks").get_by_role("cell")
        blocked = "Blocked by /plain/config, which is not a contender"
        expect(cells).to_have_text(["/plain", blocked, f"{lease.id:x}", "1", ""])
        client.delete("/plain/config")
        # The watch must notice that, long before the periodic reload.
        expect(cells.nth(1)).to_have_text(f"{lease.id:x}", timeout=45_000)
        expect(cells.nth(3)).to_have_text("0")


@pytest.mark.exhaustive
def test_leases_screen_and_edit_switch_fit_a_phone(visit, member):
    write(member, "POST", "/v3/lease/grant", json.dumps({"ID": 0xC3, "TTL": LONG_TTL}))
    kvctl(member, "put /locks/phone/c3 host-3 --lease c3")
    page = visit(member.url, "#/leases", viewport={"width": 390, "height": 740}).page
    for name in "Locks", "Leases":
        table = page.get_by_role("region", name=name)
        expect(table).to_contain_text("c3")
        assert table.evaluate("(it) => it.scrollWidth <= it.clientWidth")
    kvctl(member, "lease revoke c3")
    switch = page.get_by_role("button", name="Read-only").bounding_box()
    assert switch["y"] < page.locator(".find").bounding_box()["y"] + 10


@pytest.mark.exhaustive
@pytest.mark.parametrize("place", [".tree .ttl", ".facts"])
def test_ttl_of_a_renewed_key_does_not_count_down_to_zero(visit, member, place):
    with Client(member.url) as client, client.lease(ttl=LONG_TTL) as lease:
        client.put("renewed", "", lease=lease)
        page = visit(member.url).page
        page.clock.install()
        page.goto(f"{member.url}/ui/#/v3/renewed")
        page.reload()
        shown = page.locator(place).filter(has_text="hours")
        expect(shown.last).to_contain_text("9 hours")
        # To the page, the lease then looks as if it had been renewed.
        with page.expect_response("**/lease/timetolive"):
            page.clock.fast_forward("04:00:00")
        expect(shown.last).to_contain_text("9 hours")


def test_signing_in_as_a_v3_user_opens_the_list_of_v3_keys(visit, member):
    put_v3(member, {"greeting": "hello"})
    kvctl(member, "user add root:secret")
    kvctl(member, "auth enable")
    opened = visit(member.url)
    opened.expected.append("401")
    page = opened.page
    page.get_by_label("User name").fill("root")
    page.get_by_label("Password").fill("secret")
    page.keyboard.press("Enter")
    expect(page.get_by_role("table", name="Entries")).to_contain_text("hello")
    page.get_by_role("link", name="History").first.click()
    expect(page.locator("#history")).to_contain_text("greeting")


def test_restricted_user_sees_only_the_locks_that_it_may_read(visit, member):
    """This test relies on the previous one, which enables authentication."""
    for line in (
        "role add locks",
        "role grant-permission locks read /locks/ --prefix",
        "user add ann:secret",
        "user grant-role ann locks",
        "put /private/a2 x --lease a2",
    ):
        kvctl(member, f"--user root:secret {line}")
    page = visit(member.url, "#/leases").page
    page.get_by_role("button", name="Sign in").click()
    page.get_by_label("User name").fill("ann")
    page.get_by_label("Password").fill("secret")
    page.keyboard.press("Enter")
    expect(page.get_by_role("region", name="Locks")).to_contain_text("host-2")
    expect(page.get_by_role("region", name="Leases")).to_contain_text("9 hours")
    expect(page.locator("#leases")).not_to_contain_text("private")
    page.get_by_role("searchbox").fill("private")
    expect(page.get_by_text("None that you may read.")).to_have_count(2)
