"""The Cluster screen stays true while members restart, leave and join."""

import json

import pytest
from playwright.sync_api import expect

from tests.support.polling import until
from tests.support.servers import Implementation, call_v3, cluster, kill_all


@pytest.fixture(scope="module")
def members(make_members):
    return make_members(3, **{"election-timeout": 2000})


def api(member, endpoint):
    return json.loads(member.fetch(f"/ui/api/{endpoint}")[2])


def leader_last(members):
    leader = members[0].leader_name()
    return sorted(members, key=lambda member: member.name == leader)


def events_of(page):
    return page.locator(".cluster-events li")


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
        # It samples once a second, and then copies the leader's times.
        until(lambda member=member: uptime_of(member) > 2.5)
    page.goto(f"{leader.url}/ui/#/cluster")
    expect(election.get_by_role("link")).to_have_attribute("href", link)


def uptime_of(member):
    rows = api(member, "cluster")["members"]
    return next(row["uptime"] for row in rows if row["name"] == member.name)


def test_removal_of_the_leader_and_a_new_learner_are_listed(visit, members, tmp_path):
    shown, other, leader = leader_last(members)
    opened = visit(shown.url, "#/cluster")
    opened.expected.append("ERR_|Failed to fetch|400")
    page = opened.page
    expect(page.locator(".health")).to_have_text("3 of 3 healthy")
    leader_id = int(api(leader, "me")["member_id"], 16)
    call_v3(shown, "cluster/member/remove", ID=str(leader_id))
    removal = f"{leader.name} was removed from the cluster."
    expect(events_of(page).filter(has_text=removal)).to_have_count(1)
    expect(page.locator("h1")).to_have_text("Both members are healthy.")

    (new,) = cluster(Implementation.KVD, tmp_path, 1, name="m4")
    url = new.options["initial-advertise-peer-urls"]
    call_v3(shown, "cluster/member/add", peerURLs=[url], isLearner=True)
    address = url.removeprefix("http://")
    expect(page.locator("h1")).to_have_text(f"{address} has never been started.")
    expect(page.locator(".advice")).to_contain_text(f"{address} was added and has")
    assert not api(shown, "clients")["missing"]
    peers = [
        f"{it.name}={it.options['initial-advertise-peer-urls']}"
        for it in (shown, other, new)
    ]
    new.options["initial-cluster"] = ",".join(peers)
    new.options["initial-cluster-state"] = "existing"
    try:
        new.start()
        about_new = events_of(page).filter(has_text="m4").locator("span")
        expect(about_new.last).to_have_text("m4 was added to the cluster.")
        expect(about_new.filter(has_text="joined the cluster")).to_have_count(1)
        expect(about_new.filter(has_text="reachable")).to_have_count(0)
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
