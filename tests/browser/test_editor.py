"""Browser tests that the editor shows and saves exactly the intended bytes."""

from itertools import count

import pytest
from playwright.sync_api import expect

from tests.browser.data import delete_key, put_leased, read_key, set_key
from tests.browser.visit import allow_changes, click, keys_link

BOTH_APIS = pytest.mark.parametrize("api", ["v2", "v3"])
PATHS = (f"/key{number}" for number in count())


@pytest.fixture(scope="module")
def member(make_members):
    return make_members(1, ui="edit")[0]


@pytest.fixture
def panel(visit, member):
    opened = visit(member.url)
    opened.may_write = True
    opened.expected.append("404|412")
    allow_changes(opened.page)
    return opened.page.locator("#keys article")


@pytest.fixture
def open_versions(member, panel):
    """Return a function that writes and opens a new key, and returns its path."""

    def open_versions(api, *values):
        path = next(PATHS)
        for value in values:
            set_key(member, api, path, value)
        panel.page.goto(f"{member.url}/ui/{keys_link(api, path)}")
        expect(panel.locator("h1")).to_contain_text(path)
        expect(panel.locator(".changes li")).to_have_count(len(values))
        return path

    return open_versions


def save(panel):
    click(panel, "Review", "Save")
    expect(panel.get_by_role("button", name="Edit")).to_be_visible()


@BOTH_APIS
def test_restore_saves_the_bytes_of_the_old_version(member, panel, open_versions, api):
    for old, current in (
        ("a\nb\n", "a\r\nc\r\n"),
        ("\ufeff\na\r\nb\ré", "a\n"),
        ("", "\0\udcff" if api == "v3" else "\0"),
        ("\0\r\n\udcff" if api == "v3" else "\0\r\n", "text"),
        ("long\r\n" * 3000, "text"),
        ("\0" * 20_000, "text"),
    ):
        path = open_versions(api, old, current)
        click(panel, "Restore")
        save(panel)
        assert read_key(member, api, path) == old


@pytest.mark.exhaustive
def test_review_says_that_a_deleted_key_returns_without_its_lease(member, panel):
    put_leased(member, "leased", 1)
    delete_key(member, "v3", "leased")
    panel.page.goto(f"{member.url}/ui/#/v3/leased")
    click(panel, "Restore", "Review")
    expect(panel).to_contain_text("TTL: none.")


def test_edit_of_an_old_version_keeps_its_line_endings(member, panel, open_versions):
    path = open_versions("v3", "a\r\n", "b\n")
    click(panel, "Restore")
    panel.get_by_label("Value").fill("a\nc\n")
    save(panel)
    assert read_key(member, "v3", path) == "a\r\nc\r\n"


@pytest.mark.exhaustive
def test_review_shows_every_difference(panel, open_versions):
    for current, new, removed, added in (
        ("a\r\nb", "a\nb", ["a«CR»"], ["a"]),
        ("\ta", " a ", ["→\ta"], [" a·"]),
        ("a\u200b", "a\xa0", ["a«U+200B»"], ["a«U+00A0»"]),
        ("[\r\n1]", "[\n2]", ["[«CR»", "1]"], ["[", "2]"]),
        (r'["\u0041",1]', '["A",2]', [r'["\u0041",1]'], ['["A",2]']),
        ("[0,1]", "[0, 2]", ["[0,1]"], ["[0, 2]"]),
        ("[0,1]", "[0,2]", ["  1"], ["  2"]),
    ):
        open_versions("v3", new, current)
        click(panel, "Restore", "Review")
        expect(panel.locator(".edit .diff")).to_be_visible()
        assert panel.locator("del").all_text_contents() == removed
        assert panel.locator("ins").all_text_contents() == added


@pytest.mark.exhaustive
def test_review_distinguishes_binary_values_of_one_size(panel, open_versions):
    open_versions("v3", "\0a", "\0b")
    click(panel, "Restore", "Review")
    expect(panel).to_contain_text("The first difference is at offset 1.")


@pytest.mark.exhaustive
def test_editor_takes_the_focus_and_keeps_it_in_a_conflict(
    member, panel, open_versions
):
    path = open_versions("v3", "")
    panel.page.keyboard.press("e")
    expect(panel.get_by_label("Value")).to_be_focused()
    panel.page.keyboard.type("lo")
    set_key(member, "v3", path, "theirs")
    expect(panel).to_contain_text("Another client modified this key")
    panel.page.keyboard.type("gc/?")
    expect(panel.get_by_label("Value")).to_have_value("logc/?")
    expect(panel.get_by_role("button", name="Review")).to_have_count(0)
    expect(panel.get_by_role("heading", level=2)).to_have_count(2)


@pytest.mark.exhaustive
def test_format_json_changes_only_white_space(member, panel, open_versions):
    members = ['"a": 12345678901234567890', '"a": 1.0E2', r'"1": "\u00e9\/ ,{\""']
    path = open_versions("v3", "{" + ",".join(members) + "}\r\n")
    click(panel, "Edit", "Format JSON")
    save(panel)
    expected = "{\r\n  " + ",\r\n  ".join(members) + "\r\n}\r\n"
    assert read_key(member, "v3", path) == expected
    click(panel, "Edit")
    panel.get_by_label("Value").fill("[1 2]")
    expect(panel.get_by_role("button", name="Format JSON")).to_be_disabled()


@pytest.mark.exhaustive
@BOTH_APIS
def test_duplicate_copies_the_exact_bytes(member, panel, open_versions, api):
    for value in ("a\r\nb\né\r", "\0\udcff" if api == "v3" else "\0"):
        path = open_versions(api, value)
        click(panel, "Duplicate")
        save(panel)
        assert read_key(member, api, f"{path}-copy") == value


@BOTH_APIS
def test_duplicate_never_overwrites(member, panel, open_versions, api):
    set_key(member, api, "/taken", "kept")
    source = open_versions(api, "kept")
    click(panel, "Duplicate")
    panel.get_by_label("Value").fill("changed")
    for path in ("/taken", source):
        panel.get_by_label("Path").fill(path)
        click(panel, "Review")
        expect(panel.get_by_role("alert")).to_have_text("This key already exists.")
        expect(panel.get_by_role("button", name="Save")).to_have_count(0)
        click(panel, "Back")


@pytest.mark.exhaustive
def test_v2_value_that_json_cannot_carry_is_never_copied(panel, open_versions):
    open_versions("v2", "a\ufffd", "b\ufffd")
    for name in ("Duplicate", "Restore"):
        expect(panel.get_by_role("button", name=name)).to_have_count(0)
