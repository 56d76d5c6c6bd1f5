"""Browser tests for the web UI while members are down, frozen or out of disk space."""

import json
import os
import re
import signal

import pytest
from playwright.sync_api import expect

from tests.browser.data import put, put_v3, start_without_health, write
from tests.browser.visit import wait_for_status_polls
from tests.support.servers import HOST, STALL_TOLERANT, free_ports, kill_all

# True once an election would have had more than its normal time.
HAS_BEEN_LEADERLESS = """() => {
  fetch("api/status").then((response) => response.json()).then(({ time, health }) => {
    window.isLong = health.since && time - health.since > 6000;
  });
  return window.isLong;
}"""
# Collects each headline that the Cluster screen shows from now on, with its advice.
RECORD_TEXTS = """() => {
  window.texts = new Set();
  const main = document.querySelector("main");
  const record = () => {
    const shown = [...main.querySelectorAll("h1, .advice li")];
    texts.add(shown.map((it) => it.textContent).join(" "));
  };
  const options = { subtree: true, childList: true, characterData: true };
  new MutationObserver(record).observe(main, options);
}"""


@pytest.fixture(scope="module")
def members(make_members):
    """Three members. Each test must leave them healthy."""
    return make_members(3, **STALL_TOLERANT)


def leader_first(members):
    leader = members[0].leader_name()
    return sorted(members, key=lambda member: member.name != leader)


def test_ui_shows_member_loss_quorum_loss_and_recovery(visit, members):
    leader, stays, other = leader_first(members)
    put(leader, "/config", "kept")
    put_v3(leader, {"config": "also kept"})
    opened = visit(stays.url, "#/cluster")
    page = opened.page
    cluster = page.locator("main#cluster")
    expect(page.locator(".health")).to_have_text("3 of 3 healthy")
    expect(cluster.locator("h1")).to_be_visible()

    leader.kill()
    expect(page.locator(".health")).to_have_text("2 of 3 healthy")
    expect(page.locator(".health")).to_have_class("health warning")
    expect(cluster).to_contain_text(f"{leader.name}")
    assert not opened.accessibility()

    other.kill()
    expect(page.locator(".health")).to_have_class("health critical")
    expect(cluster).to_contain_text(f"{stays.name} cannot reach")
    expect(cluster).to_contain_text(other.name)
    assert not opened.accessibility()
    opened.go("#/keys/config")
    expect(page.locator("main#keys")).to_contain_text("kept")
    expect(page.locator("main#keys")).to_contain_text("has no quorum")
    opened.go("#/v3/config")
    expect(page.locator("main#keys .lines")).to_have_text("also kept")
    expect(page.locator(".freshness")).to_contain_text("No leader")
    expect(page.locator(".health")).to_have_text("No leader")
    for screen in ("Events", "Clients", "Leases"):
        page.get_by_role("link", name=screen, exact=True).click()
        expect(page.locator(".other-members a")).to_have_count(2)

    for item in (leader, other):
        item.start()
    expect(page.locator(".health")).to_have_text("3 of 3 healthy")


@pytest.mark.exhaustive
def test_watch_without_a_leader_is_not_reported_as_a_silent_member(visit, members):
    """A member without a leader sends no heartbeats."""
    shown, *others = members
    page = visit(shown.url).page
    page.clock.install()
    kill_all(others)
    try:
        page.goto(f"{shown.url}/ui/#/leases")
        with page.expect_response("**/v3/watch"):
            page.reload()
        expect(page.locator(".no-leader")).to_be_visible()
        watches = []
        page.on("request", lambda it: "v3/watch" in it.url and watches.append(it))
        for _ in range(4):
            page.clock.fast_forward(6000)
            wait_for_status_polls(page, 1)
        wait_for_status_polls(page, 2)
        assert not watches
        expect(page.get_by_role("alert")).to_have_count(0)
    finally:
        for member in others:
            member.start()
    expect(page.locator(".health")).to_have_text("3 of 3 healthy")


@pytest.mark.exhaustive
def test_ui_reports_a_frozen_peer_and_the_loss_of_the_member_serving_the_ui(
    visit, members
):
    """The page keeps its content and links to the other members."""
    shown, second, third = members
    opened = visit(shown.url, "#/keys/")
    opened.expected.append("ERR_|Failed to fetch|503")
    page = opened.page
    expect(page.locator(".health")).to_have_text("3 of 3 healthy")

    os.kill(second.pid, signal.SIGSTOP)
    try:
        expect(page.locator(".health")).to_have_text("2 of 3 healthy")
    finally:
        os.kill(second.pid, signal.SIGCONT)
    expect(page.locator(".health")).to_have_text("3 of 3 healthy")

    shown.kill()
    strip = page.get_by_role("status").filter(has_text="unreachable")
    expect(strip).to_contain_text(f"{shown.name} has been unreachable for")
    expect(strip.get_by_role("link", name=third.name)).to_have_attribute(
        "href", f"{third.url}/ui/#/keys/"
    )
    expect(page.locator("main#keys")).to_be_visible()
    shown.start()
    expect(strip).to_have_count(0)


@pytest.mark.exhaustive
def test_long_time_range_shows_a_new_leader_without_a_periodic_reload(visit, members):
    leader, shown, _ = leader_first(members)
    page = visit(shown.url, "#/cluster?last=1d").page
    headline = page.locator(".headline")
    expect(headline).to_contain_text(f"{leader.name} has been the leader")
    wait_for_status_polls(page, 2)  # The first status causes a reload.
    # No periodic reload is ever due, and the status keeps the title that it has.
    page.evaluate(
        """() => {
          const [start, { now }] = [Date.now(), Date];
          Date.now = () => start + ((now() - start) % 3000);
        }"""
    )
    health = json.loads(shown.fetch("/ui/api/status")[2])["health"]
    page.route(
        "**/api/status",
        lambda route: route.fulfill(json=route.fetch().json() | {"health": health}),
    )
    member_id = json.loads(shown.fetch("/ui/api/me")[2])["member_id"]
    request = json.dumps({"targetID": str(int(member_id, 16))})
    write(leader, "POST", "/v3/maintenance/transfer-leadership", request)
    expect(headline).to_contain_text(f"{shown.name} has been the leader")
    page.unroute_all(behavior="ignoreErrors")


@pytest.mark.exhaustive
def test_recovery_and_a_pause_raise_no_false_alarm(visit, make_members):
    # The shared members have failed so often that they count as flapping.
    leader, shown, other = leader_first(make_members(3, **STALL_TOLERANT))
    opened = visit(shown.url, "#/cluster")
    opened.expected.append("ERR_|Failed to fetch")
    page = opened.page
    headline = page.locator("h1")
    kill_all([leader, other])
    page.wait_for_function(HAS_BEEN_LEADERLESS, polling=500)
    page.evaluate(RECORD_TEXTS)
    other.start()
    expect(headline).to_have_text(f"{leader.name} is unreachable.")
    for text in page.evaluate("[...texts]"):
        assert "no leader for" not in text
        assert "force-new-cluster" not in text or "so it has no quorum" in text
    leader.start()
    expect(headline).to_have_text("All 3 members are healthy.")

    page.evaluate("texts.clear()")
    os.kill(shown.pid, signal.SIGSTOP)
    try:
        expect(page.locator(".gone-strip")).to_contain_text(
            re.compile(r"for ([3-9]|\d\d) s")
        )
    finally:
        os.kill(shown.pid, signal.SIGCONT)
    wait_for_status_polls(page, 3)
    expect(headline).to_have_text("All 3 members are healthy.")
    assert "no quorum" not in page.evaluate("[...texts].join()")


@pytest.mark.exhaustive
def test_remote_visitor_gets_no_link_to_a_loopback_url_or_a_socket(visit, members):
    urls = ["http://127.0.0.1:1", "http://[::1]:1", "unix://kvd:1", "http://m4.test:1"]
    peers = [{"name": url, "url": url, "is_reachable": True} for url in urls]
    status = json.loads(members[0].fetch("/ui/api/status")[2]) | {"peers": peers}
    remote = "http://m1.test"
    opened = visit(members[0].url)
    opened.expected.append("ERR_|Cross-Origin-Opener-Policy")
    page = opened.page
    page.goto("about:blank")
    opened.url = remote
    opened.requests.clear()

    def forward(route):
        url = route.request.url.replace(remote, members[0].url)
        route.fulfill(response=route.fetch(url=url))

    page.route(f"{remote}/**", forward)
    page.route("**/api/status", lambda route: route.fulfill(json=status))
    opened.go()
    expect(page.locator(".health")).to_be_visible()
    page.route("**/api/status", lambda route: route.abort())
    expect(page.locator(".gone-strip a")).to_have_text(urls[-1:])
    page.unroute_all(behavior="ignoreErrors")


@pytest.mark.exhaustive
def test_member_that_was_added_but_not_started_is_shown_as_never_started(
    visit, make_members
):
    (first,) = make_members(1)
    page = visit(first.url, "#/cluster").page
    expect(page.get_by_role("heading", level=1)).to_contain_text("The only member")
    (port,) = free_ports(1)
    added = json.dumps({"name": "m2", "peerURLs": [f"http://{HOST}:{port}"]})
    write(first, "POST", "/v2/members", added, {"Content-Type": "application/json"})
    headline = page.get_by_role("heading", level=1)
    expect(headline).to_contain_text("has never been started")
    expect(page.get_by_role("region", name="Members")).to_contain_text(HOST)


@pytest.mark.exhaustive
def test_ui_reports_a_full_disk(visit, make_members):
    """The test simulates a full disk with an impossibly large reserve."""
    (member,) = make_members(1)
    member.stop()
    member.options["disk-reserve-bytes"] = 10**15
    start_without_health(member)
    page = visit(member.url, "#/cluster").page
    expect(page.locator("main#cluster")).to_contain_text("rejecting writes")
    expect(page.locator(".health")).not_to_contain_text("1 of 1 healthy")
    expect(page.locator(".health")).to_have_class("health critical")
