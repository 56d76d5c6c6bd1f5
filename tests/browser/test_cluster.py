"""Browser tests for the Cluster screen."""

import re

import pytest
from playwright.sync_api import Page, expect

from kvd import __version__
from tests.browser.data import put, start_without_health
from tests.support.servers import Server, kill_all


@pytest.fixture(scope="module")
def members(make_members):
    """Three members that keep their leader while the browser loads the machine."""
    return make_members(3, **{"election-timeout": 5000})


def state_history(page: Page, member: Server):
    """Locate a member's state history on the page."""
    return page.get_by_role("img", name=re.compile(f"^{member.name} "))


def test_cluster_screen_shows_summary_histories_charts_and_member_table(visit, members):
    put(members[0], "/written", "1")
    leader = members[0].leader_name()
    opened = visit(members[0].url, "#/cluster")
    page = opened.page
    headline = page.get_by_role("heading", level=1)
    expect(headline).to_have_text("All 3 members are healthy.")
    for member in members:
        expect(state_history(page, member)).to_be_visible()
    for chart in (
        "Requests",
        "Request latency",
        "Writes",
        "fsync latency",
        "Replication lag",
        "Event loop lag",
    ):
        expect(page.get_by_role("img", name=f"{chart}, ")).to_be_visible()
    table = page.get_by_role("region", name="Members")
    expect(table.get_by_role("row")).to_have_count(4)
    expect(table.get_by_role("row", name=leader)).to_contain_text("leader")
    expect(table.get_by_role("cell", name=__version__)).to_have_count(3)
    expect(page.locator(".facts")).to_contain_text(re.compile(r"Live data\d+ bytes of"))
    expect(page.get_by_label("Warnings and cluster events")).to_contain_text(
        f"{leader} became leader in term"
    )
    page.get_by_text("Show chart data as a table").click()
    expect(page.get_by_role("region", name="Metrics over time")).to_be_visible()
    assert not opened.accessibility()


@pytest.mark.exhaustive
def test_time_range_is_selected_by_link_keyboard_shortcut_or_mouse_drag(visit, members):
    page = visit(members[0].url, "#/cluster").page
    times = page.get_by_role("navigation", name="Time range")
    times.get_by_role("link", name="6 hours").click()
    expect(page).to_have_url(re.compile("last=6h$"))
    page.keyboard.press("1")
    expect(times.locator("[aria-current]")).to_have_text("10 min")
    chart = page.locator("figure.chart").first
    expect(chart).to_be_visible()
    box = chart.bounding_box()
    assert box is not None
    for share, act in ((0.3, page.mouse.down), (0.8, page.mouse.up)):
        page.mouse.move(box["x"] + share * box["width"], box["y"] + box["height"] / 2)
        act()
    expect(page).to_have_url(re.compile(r"from=[^&]+Z&to=[^&]+Z$"))
    expect(times.locator("[aria-current]")).to_have_count(0)
    page.go_back()
    expect(times.locator("[aria-current]")).to_have_text("10 min")


@pytest.mark.exhaustive
def test_restarted_member_shows_its_earlier_downtime_as_recorded_by_its_peers(
    visit, members
):
    """The history comes from the other members."""
    member = members[2]
    page = visit(members[0].url, "#/cluster").page
    running = re.compile("follower|leader")
    expect(state_history(page, member)).to_have_attribute("aria-label", running)
    member.kill()
    expect(page.locator(".health")).to_have_text("2 of 3 healthy")
    # Wait for the outage to be noticed, or the state history would not show it.
    silence = re.compile("unreachable")
    expect(state_history(page, member)).to_have_attribute("aria-label", silence)
    member.start()
    expect(page.locator(".health")).to_have_text("3 of 3 healthy")
    own = visit(member.url, "#/cluster").page
    expect(state_history(own, member)).to_have_attribute(
        "aria-label",
        re.compile("(follower|leader) .* unreachable .* follower"),
    )
    event_list = own.get_by_label("Warnings and cluster events")
    expect(event_list).to_contain_text(f"{member.name} became unreachable")


@pytest.mark.exhaustive
def test_member_started_without_a_quorum_shows_the_cluster_status(visit, members):
    put(members[0], "/written", "1")
    kill_all(members)
    start_without_health(members[0])
    opened = visit(members[0].url, "#/cluster")
    opened.expected.append("503")
    page = opened.page
    headline = page.get_by_role("heading", level=1)
    expect(headline).to_have_text("m1 cannot reach m2 and m3, so it has no quorum.")
    opened.go("#/keys/written")
    expect(page.locator("#keys")).to_contain_text("found a leader")
    members[1].start()
    expect(page.locator("#keys .lines")).to_have_text("1")
