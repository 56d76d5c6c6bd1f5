"""The Keys screen states exactly what a key is, when it expires and what is deleted."""

import json
import re

import pytest
from playwright.sync_api import expect

from tests.browser.data import delete, put, put_v3, write
from tests.browser.visit import (
    allow_changes,
    click,
    keys_link,
    run_command,
    shown_command,
    sign_in,
)
from tests.support.ttls import LONG_TTL


@pytest.fixture(scope="module")
def member(make_members):
    (member,) = make_members(1, ui="edit")
    return member


@pytest.fixture
def edit(visit, member):
    """Return a function that opens a fragment for editing, and returns the panel."""

    def edit(fragment):
        opened = visit(member.url, fragment)
        opened.may_write = True
        opened.expected.append("40[34]|412")
        allow_changes(opened.page)
        return opened.page.locator("main#keys article")

    return edit


@pytest.mark.exhaustive
def test_copied_commands_address_this_member(visit, member, tmp_path, monkeypatch):
    put(member, "/copied/key", "of v2")
    put_v3(member, {"copied/key": "of v3"})
    opened = visit(member.url)
    for api, path, part, output in (
        ("v3", "copied/key", " get ", "of v3"),
        ("v3", "copied/", " get ", "copied/key"),
        ("v2", "/copied", " ls ", "/copied/key"),
    ):
        command = shown_command(opened.go(keys_link(api, path)), part)
        assert member.url in command
        monkeypatch.setenv("KVCTL_API", "2" if api == "v3" else "3")
        assert output in run_command(command, tmp_path)


@pytest.mark.parametrize(
    ("name", "shown", "typed"),
    [
        ("na  me", "na  me", "na  me"),
        ("na\nme", "na«U+000A»me", "na%0Ame"),
        ("na\xa0me", "na«U+00A0»me", "na%C2%A0me"),
    ],
)
def test_confirmation_names_exactly_what_it_deletes(member, edit, name, shown, typed):
    put(member, "/twins/na me", "kept")
    put(member, f"/twins/{name}/key", "1")
    panel = edit("#/keys/twins")
    expect(panel.get_by_role("cell").get_by_role("link")).to_have_count(2)
    assert panel.locator("a.dir").inner_text() == shown
    panel.locator("a.dir").click()
    click(panel, "Delete")
    assert panel.locator("form b").all_inner_texts() == [f"/twins/{shown}", typed]
    expect(panel.get_by_label("to confirm")).to_be_focused()
    panel.page.keyboard.type(typed)
    click(panel, "Delete")
    expect(panel.get_by_role("cell").get_by_role("link")).to_have_text(["na me"])


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    ("names", "contents"),
    [
        ([f"sub/{number}" for number in range(30)], "30 keys and 1 subdirectory."),
        (["_hidden"], "1 key."),
    ],
)
def test_deleting_a_v2_directory_counts_all_its_keys(member, edit, names, contents):
    for name in names:
        put(member, f"/counted/{name}", "1")
    panel = edit("#/keys/counted")
    click(panel, "Delete")
    expect(panel).to_contain_text(f"Deletes /counted and its contents: {contents}")
    panel.get_by_label("to confirm").fill("counted")
    click(panel, "Delete")
    expect(panel.page).to_have_url(re.compile("#/keys/$"))
    assert member.fetch("/v2/keys/counted")[0] == 404


def test_v2_directory_that_has_grown_is_not_deleted(member, edit):
    put(member, "/grown/old", "1")
    panel = edit("#/keys/grown")
    click(panel, "Delete")
    expect(panel).to_contain_text("1 key.")
    panel.get_by_label("to confirm").fill("grown")
    panel.page.route("**/v2/export/**", lambda _: None)
    with panel.page.expect_request("**/v2/export/**"):
        click(panel, "Delete")
    put(member, "/grown/new", "1")
    panel.page.unroute("**/v2/export/**")  # releases the request
    expect(panel.get_by_role("button", name="Delete anyway")).to_be_visible()
    assert member.fetch("/v2/keys/grown/new")[0] == 200


@pytest.mark.exhaustive
@pytest.mark.parametrize("is_noticed", [True, False])
def test_key_that_replaces_a_v2_directory_is_not_deleted(member, edit, is_noticed):
    path = f"/replaced{is_noticed}"
    write(member, "PUT", f"/v2/keys{path}?dir=true")
    panel = edit(f"#/keys{path}")
    click(panel, "Delete")
    expect(panel).to_contain_text("0 keys.")
    panel.get_by_label("to confirm").fill(path[1:])
    if not is_noticed:
        panel.page.route("**/v2/**", lambda _: None)
        with panel.page.expect_request("**/v2/**"):
            click(panel, "Delete")
    delete(member, path)
    put(member, path, "new")
    panel.page.unroute("**/v2/**")  # releases the requests
    expect(panel.get_by_role("alert")).to_contain_text("Another client modified this")
    expect(panel.locator("form")).to_contain_text(f"Deletes {path}.")
    assert member.fetch(f"/v2/keys{path}")[0] == 200
    click(panel, "Delete anyway")
    expect(panel.page).to_have_url(re.compile("#/keys/$"))


def test_user_who_cannot_list_hidden_keys_confirms_them_separately(visit, make_members):
    (member,) = make_members(1, ui="edit")
    put(member, "/team/dir/_hidden", "1")
    grants = {"kv": {"read": ["/team/*"], "write": ["/team/*"]}}
    for path, body in (
        ("roles/team", {"role": "team", "permissions": grants}),
        ("users/anna", {"user": "anna", "password": "secret", "roles": ["team"]}),
        ("users/root", {"user": "root", "password": "secret"}),
        ("enable", {}),
    ):
        write(member, "PUT", f"/v2/auth/{path}", json.dumps(body), {})
    opened = visit(member.url, "#/keys/team/dir")
    opened.may_write = True
    opened.expected.append("40[134]")
    sign_in(opened.page, "anna")
    allow_changes(opened.page)
    panel = opened.page.locator("article")
    click(panel, "Delete")
    expect(panel).to_contain_text("0 keys, and any hidden keys")
    panel.get_by_label("to confirm").fill("dir")
    click(panel, "Delete", "Delete anyway")
    expect(opened.page).to_have_url(re.compile("#/keys/team$"))
    click(panel, "New key")
    panel.get_by_label("Path").fill("/other/key")
    click(panel, "Review", "Save")
    expect(panel.get_by_role("alert")).to_have_text(re.compile("^Permission denied"))


@pytest.mark.exhaustive
def test_key_expires_with_its_directory(member, edit):
    write(member, "PUT", f"/v2/keys/brief?dir=true&ttl={LONG_TTL}")
    put(member, "/brief/sub/key", "1")
    panel = edit("#/keys/brief//sub/key")
    expect(panel).to_contain_text("Expires with /brief in 9 hours")
    expect(panel.locator("h1")).to_have_text("/brief/sub/key")
    write(member, "PUT", "/v2/keys/brief?dir=true&prevExist=true&ttl=1")
    changes = panel.locator(".changes li")
    expect(changes.first).to_contain_text("The directory /brief expired")
    expect(changes).to_have_count(2)


@pytest.mark.exhaustive
def test_listing_and_review_show_the_ttl_of_a_directory_above(member, edit):
    write(member, "PUT", f"/v2/keys/outer?dir=true&ttl={LONG_TTL}")
    put(member, "/outer/inner/key", "1", ttl=10 * LONG_TTL)
    panel = edit("#/keys/outer/inner")
    expect(panel.get_by_role("row", name="key")).to_contain_text("9 hours")
    click(panel, "New key")
    panel.get_by_label("Path").fill("/outer/missing/new")
    click(panel, "Review")
    expect(panel.locator(".edit")).to_contain_text("Expires with /outer in 9 hours")
    expect(panel).not_to_contain_text("TTL: none")


@pytest.mark.exhaustive
def test_deletion_of_an_open_v2_key_is_listed_once(member, edit):
    put(member, "/once", "first")
    panel = edit("#/keys/once")
    expect(panel).to_contain_text("1 change among")
    delete(member, "/once")
    put(member, "/once", "second")
    expect(panel.locator(".changes li").first).to_contain_text("second")
    expect(panel).to_contain_text("3 changes among")


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    ("button", "path", "ttl"),
    [("New directory", "/made", str(LONG_TTL)), ("New key", "/svc/", "")],
)
def test_v2_directory_can_be_created(member, edit, button, path, ttl):
    panel = edit("#/keys/")
    click(panel, button)
    panel.get_by_label("Path").fill(path)
    panel.get_by_label("TTL").fill("99999999999")
    click(panel, "Review")
    expect(panel.get_by_role("alert")).to_contain_text("The TTL can be at most")
    panel.get_by_label("TTL").fill(ttl)
    click(panel, "Review", "Save")
    expect(panel).to_contain_text("has no visible keys")
    expect(panel).to_be_focused()
    node = json.loads(member.fetch(f"/v2/keys{path}")[2])["node"]
    assert (node["dir"], "ttl" in node) == (True, bool(ttl))


@pytest.mark.exhaustive
def test_rejected_creation_leaves_no_lease(member, edit):
    put_v3(member, {"taken/key": "1"})
    panel = edit("#/v3/taken/")
    click(panel, "New key")
    panel.get_by_label("Path").fill("taken/new")
    panel.get_by_label("TTL").fill(str(LONG_TTL))

    def take_the_path(route):
        put_v3(member, {"taken/new": "1"})
        route.continue_()

    panel.page.route("**/lease/grant", take_the_path)
    click(panel, "Review", "Save")
    expect(panel).to_contain_text("already exists")
    assert "leases" not in json.loads(member.fetch("/v3/lease/leases", "POST", "{}")[2])


@pytest.mark.exhaustive
def test_deleting_the_last_v3_key_leads_to_a_directory_that_exists(member, edit):
    put_v3(member, {"last/one/two/key": "1", "last/other": "1"})
    panel = edit("#/v3/last/one/two/key")
    click(panel, "Delete", "Delete")
    expect(panel.page).to_have_url(re.compile("#/v3/last/$"))


@pytest.mark.exhaustive
def test_history_compares_long_values(member, edit):
    for end in ("old", "new"):
        put_v3(member, {"long": "line\n" * 5000 + end})
    expect(edit("#/v3/long").locator(".changes del")).to_have_text("old")
