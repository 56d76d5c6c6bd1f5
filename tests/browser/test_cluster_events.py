"""The Cluster screen stays true while members restart, leave and join."""

import json
import re

import pytest
from playwright.sync_api import expect

from tests.support.polling import until
from tests.support.servers import Implementation, call_v3, cluster, kill_all, try_v3

TIMEOUTS = {"election-timeout": 2000}
PROMOTE = "cluster/member/promote"


@pytest.fixture(scope="module")
def members(make_members):
    return make_members(3, **TIMEOUTS)


def api(member, endpoint):
    return json.loads(member.fetch(f"/ui/api/{endpoint}")[2])


def leader_last(members):
    leader = members[0].leader_name()
    return sorted(members, key=lambda member: member.name == leader)


def events_of(page):
    return page.locator(".cluster-events li")


@pytest.mark.exhaustive
def test_election_keeps_its_time_after_all_members_have_restarted(visit, members):
    *followers, leader = leader_last(members)
    term = api(leader, "cluster")["leader"]["term"]
    page = visit(leader.url, "#/cluster").page
    election = events_of(page).filter(has_text=f"became leader in term {term}")
    # The link of an event has its time.
    link = election.get_by_role("link").get_attribute("href")
    page.goto("about:blank")
    for member in (*followers, leader):
        member.stop()
        member.start()
        member.wait_ready()
        wait_for_event(member, f"became leader in term {term}")
    page.goto(f"{leader.url}/ui/#/cluster")
    expect(election.get_by_role("link")).to_have_attribute("href", link)


def wait_for_event(member, text):
    until(lambda: any(text in it["text"] for it in api(member, "cluster")["events"]))


def add_learner(members, directory):
    """Add the learner m4 to a cluster, and return it without starting it."""
    (new,) = cluster(Implementation.KVD, directory, 1, name="m4")
    url = new.options["initial-advertise-peer-urls"]
    call_v3(members[0], "cluster/member/add", peerURLs=[url], isLearner=True)
    new.options["initial-cluster"] = ",".join(
        f"{it.name}={it.options['initial-advertise-peer-urls']}"
        for it in (*members, new)
    )
    new.options["initial-cluster-state"] = "existing"
    return new


def id_of(member):
    return str(int(api(member, "me")["member_id"], 16))


@pytest.mark.exhaustive
def test_removal_of_the_leader_and_a_new_learner_are_listed(visit, members, tmp_path):
    shown, other, leader = leader_last(members)
    opened = visit(shown.url, "#/cluster")
    opened.expected.append("ERR_|Failed to fetch|400")
    page = opened.page
    expect(page.locator(".health")).to_have_text("3 of 3 healthy")
    expect(page.locator(".state-history .lead").first).to_be_visible()
    call_v3(shown, "cluster/member/remove", ID=id_of(leader))
    removal = f"{leader.name}, a voting member, was removed from the cluster."
    expect(events_of(page).filter(has_text=removal)).to_have_count(1)
    expect(page.locator("h1")).to_have_text("Both members are healthy.")

    new = add_learner([shown, other], tmp_path)
    address = new.options["initial-advertise-peer-urls"].removeprefix("http://")
    expect(page.locator("h1")).to_have_text(f"{address} has never been started.")
    expect(page.locator(".advice")).to_contain_text(f"{address} was added and has")
    wait_for_event(shown, f"{address} was added")
    assert not api(shown, "clients")["missing"]
    try:
        new.start()
        about_new = events_of(page).filter(has_text="m4").locator("span")
        expect(about_new.last).to_have_text("m4 was added to the cluster as a learner.")
        expect(about_new.filter(has_text="joined the cluster")).to_have_count(1)
        expect(about_new.filter(has_text="reachable")).to_have_count(0)
        row = page.get_by_role("img", name=re.compile("^m4 "))
        expect(row).to_have_attribute("aria-label", re.compile("unstarted .* learner"))
        expect(row.locator(".gone")).to_have_count(0)
        expect(page.locator(".health")).to_have_text("3 of 3 healthy")
        expect(page.locator("h1")).to_have_text("All 3 members are healthy.")

        on_learner = visit(new.url, "#/leases")
        on_learner.expected.append("400")
        notice = on_learner.page.get_by_role("alert")
        expect(notice).to_contain_text("This member is a learner")
        expect(notice.get_by_role("link")).to_have_text(
            [it.name for it in members if it is not leader]
        )
        on_learner.page.goto("about:blank")

        shown.kill()
        expect(page.locator(".gone-strip a")).to_have_text([other.name, "m4"])
    finally:
        kill_all([new])


def test_promotion_and_former_member_outlast_a_rolling_restart(
    visit, make_members, tmp_path
):
    leader, removed, other = leader_last(make_members(3, **TIMEOUTS))[::-1]
    until(lambda: "follower" in str(api(leader, "cluster")["state_histories"]))
    new = add_learner([leader, removed, other], tmp_path)
    try:
        new.start()
        wait_for_event(leader, "m4 joined")
        until(lambda: "members" in try_v3(leader, PROMOTE, ID=id_of(new)))
        removed_id = id_of(removed)
        removed.kill()
        wait_for_event(leader, f"{removed.name} became unreachable")
        call_v3(leader, "cluster/member/remove", ID=removed_id)
        wait_for_event(leader, "was removed")
        for member in (leader, other, new):
            member.stop()
            member.start()
            member.wait_ready()
            wait_for_event(member, "was removed")
        opened = visit(leader.url, "#/cluster?last=1d")
        page, events = opened.page, events_of(opened.page).locator("span")
        for text in (
            "m4 was added to the cluster as a learner.",
            "m4 was promoted to a voting member.",
            f"{removed.name} became unreachable.",
            f"{removed.name}, a voting member, was removed from the cluster.",
        ):
            expect(events.filter(has_text=text)).to_have_count(1)
        row = page.locator(".plot").filter(has_text="removed")
        expect(row.locator("b")).to_have_text(removed.name)
        expect(row.locator(".gone")).to_have_count(1)
        until(
            lambda: (
                events.all_text_contents()
                == [it["text"] for it in api(leader, "cluster?from=1")["events"]]
            )
        )
        assert not opened.accessibility()
        page.set_viewport_size({"width": 390, "height": 740})
        rows = page.get_by_role("region", name="Members").get_by_role("row")
        assert rows.last.bounding_box()["height"] < 40
        page.goto("about:blank")
    finally:
        kill_all([new])
