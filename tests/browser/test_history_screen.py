"""The History screen finds a change in a busy store, and says how far it has looked."""

import json
import re
from datetime import UTC, datetime, timedelta

import pytest
from playwright.sync_api import expect

from tests.browser.data import (
    call,
    compact,
    delete_key,
    delete_many,
    encode,
    prefix_range,
    put_often,
    put_v3,
    revision_of,
)
from tests.browser.visit import (
    allow_changes,
    click,
    run_command,
    sign_in,
    wait_until_watching,
)
from tests.support.polling import until
from tests.support.servers import call_v3
from tests.support.sizes import sized

UNDO = "Undo revision…"
PHONE = {"width": 360, "height": 740}


@pytest.fixture(scope="module")
def member(make_members):
    return make_members(1, ui="edit")[0]


def rows(page):
    return page.locator(".revisions summary")


def listed_revisions(page):
    expect(page.locator(".extent")).to_contain_text(re.compile(r"Searched.*\.$|Older"))
    expect(page.locator(".extent")).not_to_contain_text("so far")
    texts = rows(page).locator(".index").all_text_contents()
    return [int(text.replace(",", "")) for text in texts]


def turn_page(page, name):
    first = rows(page).first.text_content()
    page.get_by_role("link", name=name, exact=True).click()
    expect(rows(page).first).not_to_have_text(first)


def enable_auth(member, **permissions):
    """Add root, and users with their permissions. Return the headers of each user."""
    for user, grants in {"root": [], **permissions}.items():
        call(member, "auth/role/add", {"name": user})
        for kind, keys in grants:
            permission = keys | {"permType": kind}
            call(member, "auth/role/grant", {"name": user, "perm": permission})
        call(member, "auth/user/add", {"name": user, "password": "secret"})
        call(member, "auth/user/grant", {"user": user, "role": user})
    call(member, "auth/enable", {})

    def log_in(user):
        login = call_v3(member, "auth/authenticate", name=user, password="secret")
        return {"Authorization": login["token"]}

    return {user: log_in(user) for user in ("root", *permissions)}


def put_as(member, headers, pairs):
    puts = [
        {"request_put": {"key": encode(key), "value": encode(value)}}
        for key, value in pairs.items()
    ]
    call(member, "kv/txn", {"success": puts}, headers)


def test_directory_shows_a_change_after_many_writes_elsewhere(visit, member):
    put_v3(member, {"/app/limit": "100", "/app/color": "red"})
    put_v3(member, {"/app/limit": "1"})
    put_often(member, "/elsewhere", 1200)
    opened = visit(member.url, "#/v3//app/")
    page = opened.page

    page.locator("article").get_by_role("link", name="History").click()

    expect(rows(page)).to_contain_text(["/app/limit", "and 1 more"])
    expect(page.locator(".extent")).to_contain_text("back to the first revision")
    page.keyboard.press("j")
    page.keyboard.press("Enter")
    expect(page.locator("del")).to_have_text("100")
    expect(page.locator("ins")).to_have_text("1")
    expect(page.get_by_role("button", name=UNDO)).to_have_count(0)
    assert not opened.accessibility()
    put_v3(member, {"/app/limit": "2"})
    page.reload()
    expect(page.locator("ins")).to_have_text("1")
    expect(rows(page)).to_have_count(2)


def test_pages_list_the_revisions_that_kvctl_lists(visit, member, tmp_path):
    put_v3(member, {"wide/limit": "first"})
    for _ in range(55):
        put_v3(member, {f"wide/hb/{number}": "" for number in range(100)})
    put_often(member, "wide/busy", 50)
    command = f"kvctl --endpoints {member.url} history --prefix wide/ --limit 9999"
    changes = json.loads(run_command(f"{command} -w json", tmp_path))["changes"]
    page = visit(member.url, "#/history?below=wide/").page

    first = listed_revisions(page)
    turn_page(page, "Older")
    second = listed_revisions(page)
    expect(rows(page).filter(has_text="and 99 more")).to_have_count(50)
    turn_page(page, "Older")
    last = listed_revisions(page)

    expected = dict.fromkeys(int(change["revision"]) for change in changes)
    assert first + second + last == [*expected]
    expect(rows(page).last).to_contain_text("wide/limit")
    expect(page.get_by_role("button", name="Older")).to_be_disabled()
    turn_page(page, "Newer")
    assert listed_revisions(page) == second
    turn_page(page, "Newest")
    assert listed_revisions(page) == first


def test_huge_revision_is_one_row_that_opens_in_parts(visit, member):
    delete_many(member, "huge", 4000)
    page = visit(member.url, "#/history?below=huge/").page
    expect(rows(page)).to_have_count(33)
    expect(rows(page).first).to_contain_text(re.compile(r"delete.*and 2,...\+ more"))
    rows(page).first.click()
    expect(page.locator(".opened li")).to_have_count(20)
    click(page, "More keys")
    expect(page.locator(".opened del")).to_have_text(["old"] * 100)


def test_new_changes_wait_until_they_are_requested(visit, member):
    put_v3(member, {"still/old": "1"})
    page = visit(member.url, "#/history?below=still/").page
    expect(rows(page)).to_have_count(1)
    put_v3(member, {"still/new": "1"})
    button = page.get_by_role("button", name="Show new changes")
    expect(button).to_be_visible()
    expect(rows(page)).to_have_count(1)
    button.click()
    expect(rows(page)).to_contain_text(["still/new", "still/old"])
    expect(button).to_have_count(0)


def test_key_has_no_changes_of_the_keys_that_extend_its_name(visit, member):
    put_v3(member, {"wk/config": "1"})
    put_v3(member, {"wk/config2": "1"})
    page = visit(member.url, "#/v3/wk/config").page
    page.locator("article").get_by_role("link", name="History").click()
    expect(rows(page).locator(".keys")).to_have_text(["wk/config"])
    page.get_by_label("Exact key").click()
    expect(rows(page).locator(".keys")).to_have_text(["wk/config2", "wk/config"])

    page.go_back()
    page.get_by_role("link", name="Watch").click()
    expect(page.locator(".extent")).to_contain_text("Watching since")
    put_v3(member, {"wk/config2": "2"})
    put_v3(member, {"wk/config": "last"})
    expect(page.locator(".log")).to_contain_text("last")
    expect(page.locator(".log")).not_to_contain_text("config2")


def test_times_are_in_the_zone_of_the_browser_and_include_their_second(visit, member):
    def put_in_a_second_of_its_own(key):
        put_v3(member, {key: ""})
        listing = call_v3(member, "kvd/changes", key=encode(key), limit=1)
        second = int(listing["changes"][0]["time_ms"]) // 1000
        until(lambda: datetime.now(UTC).timestamp() > second + 1)
        local = datetime.fromtimestamp(second, UTC) + timedelta(hours=5, minutes=30)
        return local.strftime("%FT%T").removesuffix(":00")

    _, second, _ = (put_in_a_second_of_its_own(f"timed/{name}") for name in "abc")
    opened = visit(member.url, "#/history?below=timed/", timezone_id="Asia/Kolkata")
    page, keys = opened.page, rows(opened.page).locator(".keys")

    page.get_by_label("From").fill(second)
    expect(keys).to_have_text(["timed/c", "timed/b"])
    page.get_by_label("To", exact=True).fill(second)
    expect(keys).to_have_text(["timed/b"])
    page.reload()
    expect(page.get_by_label("To", exact=True)).to_have_value(second)
    page.get_by_label("To", exact=True).fill("2001-01-01T00:00")
    expect(page.get_by_role("alert")).to_contain_text("is later than")
    click(page, "Clear")
    expect(keys).to_have_count(3)
    expect(page.get_by_label("From")).to_have_value("")


def test_final_newline_is_no_line_of_a_created_or_deleted_value(visit, member):
    put_v3(member, {"file/mode": "safe\n"})
    put_v3(member, {"file/mode": "safe"})
    put_v3(member, {"file/mode": "fast\n"})
    delete_key(member, "v3", "file/mode")
    diffs = visit(member.url, "#/v3/file/mode").page.locator(".changes .diff")
    expect(diffs.first.locator("del")).to_have_text(["fast"])
    expect(diffs.last.locator("ins")).to_have_text(["safe"])
    # Between two values, the newline is a difference.
    expect(diffs.nth(2).locator("del")).to_have_count(1)


@pytest.mark.parametrize(
    ("keys", "watched"),
    [
        (prefix_range("teams/a"), "teams/a/"),
        ({"key": "AA==", "range_end": "AA=="}, "''"),
    ],
)
def test_commands_name_only_readable_keys(visit, make_members, keys, watched):
    (member,) = make_members(1)
    users = enable_auth(member, anna=[("READ", keys)])
    put_as(member, users["root"], {"teams/a/key": "1", "teams/b/key": "2"})
    opened = visit(member.url, "#/v3/")
    opened.expected.append("401")
    page = opened.page
    sign_in(page, "anna")
    commands = page.locator("aside code")
    expect(commands).to_contain_text([f"--keys-only {watched}", "export"])
    page.get_by_role("link", name="Events", exact=True).click()
    expect(commands).to_have_text(re.compile(rf"watch --prefix --rev \d+ {watched}"))


def test_open_histories_end_at_a_compaction_without_a_reload(visit, make_members):
    (member,) = make_members(1, ui="edit")
    for value in ("one", "two", "three"):
        put_v3(member, {"dir/key": value})
    key = visit(member.url, "#/v3/dir/key").page
    opened = visit(member.url, "#/history?below=dir/")
    opened.expected.append("400")
    page = opened.page
    allow_changes(key)
    expect(key.get_by_role("button", name=UNDO)).to_have_count(3)
    expect(rows(page)).to_have_count(3)

    compact(member, revision_of(member))

    expect(key.locator(".changes ins")).to_have_text(["three"])
    expect(key.locator(".changes")).to_contain_text("before this change was compacted")
    expect(key.get_by_role("button", name=UNDO)).to_have_count(0)
    expect(rows(page)).to_have_count(0)
    expect(page.locator(".extent")).to_contain_text("a compaction at revision 4")
    opened.go("#/history?below=dir/&rev=2")
    expect(page.locator(".extent")).to_contain_text("a compaction at revision 4")
    expect(page.locator(".pages")).to_contain_text("kvctl history prints the commands")
    opened.go("#/history?below=dir/&to=1000")
    expect(page.get_by_role("alert")).to_contain_text("does not reach back")
    opened.go("#/history?below=dir/key&exact=true&open=4")
    allow_changes(page)
    expect(page.locator(".opened")).to_contain_text("before this change was compacted")
    expect(page.get_by_role("button", name=UNDO)).to_have_count(0)


def test_events_shows_no_past_even_at_a_compacted_revision(visit, member):
    for value in ("one", "two"):
        put_v3(member, {"past/key": value})
    revision = revision_of(member)
    compact(member, revision)
    page = visit(member.url, "#/events?root=v3&below=past/").page
    expect(page.locator("#events")).to_contain_text("Waiting for changes under past/")
    expect(page.locator(".extent")).to_contain_text(
        re.compile(f"Watching since .*, from revision {revision + 1:,}")
    )
    put_v3(member, {"past/new": ""})
    expect(page.locator(".act + *")).to_have_text(["past/new"])


def test_events_says_that_it_drops_rows_and_leads_to_them(visit, member):
    page = visit(member.url, "#/events?root=v3&below=flood/").page
    wait_until_watching(page)
    put_v3(member, {"flood/limit": "first"})
    for _ in range(41):
        put_v3(member, {f"flood/hb/{number}": "" for number in range(125)})

    expect(page.locator(".extent")).to_contain_text("newest 5,000 of 5,126 events")
    page.get_by_role("link", name="Earlier changes in History").click()
    expect(rows(page).last).to_contain_text("flood/limit")


def test_event_with_long_values_leads_to_their_difference(visit, member):
    put_v3(member, {"long/key": "line\n" * 5000 + "old"})
    page = visit(member.url, "#/events?root=v3&below=long/").page
    wait_until_watching(page)
    put_v3(member, {"long/key": "line\n" * 5000 + "new"})
    page.get_by_role("gridcell", name="long/key").click()
    page.get_by_role("link", name="Show or undo in History").click()
    expect(page.locator("ins")).to_have_text("new")


def test_key_page_reaches_and_restores_a_version_of_any_age(visit, member):
    for value in ("wanted", "bad"):
        put_v3(member, {"aged": value})
    put_often(member, "aged", 50)
    opened = visit(member.url, "#/v3/aged")
    opened.may_write = True
    panel = opened.page.locator("article")
    allow_changes(opened.page)
    panel.get_by_role("link", name="Older").click()
    expect(panel.locator(".changes ins")).to_have_text(["bad", "wanted"])
    panel.get_by_role("button", name="Restore").last.click()
    click(panel, "Review", "Save")
    expect(panel.locator(".lines")).to_have_text("wanted")


def test_review_shows_a_later_change_before_the_user_confirms(visit, member):
    """The busy key between the deleted ones must not need to be listed in full."""
    put_v3(member, {"again/a": "1", "again/z": "1"})
    call(member, "kv/deleterange", prefix_range("again"))
    deletion = revision_of(member)
    put_v3(member, {"again/z": "2"})
    delete_key(member, "v3", "again/z")
    for _ in range(40):
        put_v3(member, {f"again/busy/{number}": "" for number in range(125)})
    opened = visit(member.url, f"#/history?below=again/&rev={deletion}&open={deletion}")
    allow_changes(opened.page)
    expect(opened.page.locator(".opened li")).to_have_count(2)
    listings = opened.count_requests("kvd/changes")

    click(opened.page, UNDO)

    dialog = opened.page.get_by_role("dialog")
    conflicts = dialog.get_by_role("listitem")
    expect(conflicts).to_have_text(["again/z was written, and deleted again."])
    expect(dialog.get_by_role("button", name="Undo")).to_have_count(0)
    assert opened.count_requests("kvd/changes") - listings <= 4


def test_restricted_user_sees_only_readable_keys_and_which_deny_an_undo(
    visit, make_members
):
    (member,) = make_members(1, ui="edit")
    users = enable_auth(
        member,
        anna=[("READWRITE", prefix_range("a")), ("READ", {"key": encode("limit")})],
    )
    put_as(member, users["anna"], {"a/own": "1"})
    put_as(member, users["root"], {"secret/alone": "hidden"})
    put_as(member, users["root"], {"a/key": "1", "limit": "1", "secret/too": "hidden"})
    put_as(member, users["anna"], {"a/own": "2"})
    opened = visit(member.url, "#/history", viewport=PHONE)
    opened.expected.append("401")
    page = opened.page
    sign_in(page, "anna")

    expect(rows(page).locator(".who")).to_have_text(["anna", "root", "anna"])
    expect(rows(page).locator(".who").first).to_be_in_viewport(ratio=1)
    page.get_by_label("User").fill("root")
    expect(rows(page).locator(".keys")).to_have_text(["a/keyand 1 more"])
    allow_changes(page)
    rows(page).click()
    expect(page.locator(".opened a.mono")).to_have_text(["a/key", "limit"])
    click(page, UNDO)
    dialog = page.get_by_role("dialog")
    expect(dialog.get_by_role("alert")).to_contain_text("may not write these keys")
    expect(dialog.get_by_role("listitem")).to_have_text(["limit"])
    assert not re.search("secret/|hidden<", page.locator("main").inner_html())
    click(dialog, "Close")
    page.get_by_label("Key or prefix").fill("secret/")
    expect(page.get_by_role("alert")).to_contain_text("anna can only read a/* limit")

    page.get_by_role("link", name="Events").click()
    expect(page.locator(".extent")).to_contain_text("Watching since")
    put_as(member, users["root"], {"a/live": "1"})
    for cell in ("root", "6"):
        row = page.get_by_role("row", name="a/live")
        shown = row.get_by_role("gridcell", name=cell, exact=True)
        expect(shown).to_be_in_viewport(ratio=1)


def test_restricted_user_undoes_an_old_change_while_the_leader_changes(
    visit, make_members
):
    members = make_members(3, ui="edit")
    leader_name = members[0].leader_name()
    leader, follower, _ = sorted(members, key=lambda it: it.name != leader_name)
    team = [("READWRITE", prefix_range(prefix)) for prefix in ("app", "flags")]
    users = enable_auth(leader, anna=team, deploy=team)
    put_as(leader, users["anna"], {"app/limit": "100", "flags/new": "off"})
    put_as(leader, users["deploy"], {"app/limit": "1", "flags/new": "on"})
    put_often(leader, "other/key", sized(100_000, small=1200), users["root"])
    opened = visit(follower.url, "#/history?below=app/")
    opened.may_write = True
    opened.expected.append("401|50[34]")
    page = opened.page

    def kill_leader(route):
        leader.kill()
        route.continue_()

    page.route("**/kvd/changes", kill_leader, times=1)
    sign_in(page, "anna")
    allow_changes(page)
    rows(page).filter(has_text="deploy").click()
    click(page, UNDO)
    dialog = page.get_by_role("dialog")
    expect(dialog.locator("ins")).to_have_text(["100", "off"])
    dialog.get_by_label("Undo only the keys that are listed here").check()
    click(dialog, "Undo")
    expect(dialog).to_contain_text("undid revision")
    click(dialog, "Close")

    expect(rows(page).locator(".who")).to_have_text(["anna", "deploy", "anna"])
    assert follower.leader_name() not in {"", leader_name}
    for key, value in (("app/limit", "100"), ("flags/new", "off")):
        page.goto(f"{follower.url}/ui/#/v3/{key}")
        expect(page.locator(".lines")).to_have_text(value)
