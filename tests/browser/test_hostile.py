"""Browser tests that hostile key names and values can neither run code nor hide."""

import json
import re
import subprocess
from urllib.parse import quote

import pytest
from playwright.sync_api import expect

from tests.browser.data import put, put_v3

MARKUP = "<img src=x onerror=hacked=1><script>hacked=1</script>"
NAMES = {
    "markup": MARKUP.replace("/", "\u2215"),
    "quotes": "\"'`${hacked=1}&amp;&#60;",
    "a long name": "n" * 4000,
    "right to left": "a\u202ecba\u2067b",
    "control characters": "a\x01\x1b[31m\x7f\tb",
    "line ends": "a\nb\r\nc",
    "a percent sign": "a%2Fb%zz%",
    "what addresses mean": "a?b=c#d&e;f+g h",
    "a property of objects": "__proto__",
    "another one": "constructor",
    "no letters": "\U0001f511\u200b\ufeff",
}
V3_ONLY = {
    "lone bytes": "a\udcff\udc80b",
    "an option": "--endpoints=http://elsewhere",
    "dots": "a/../b/./c",
    "slashes": "//a///b",
    "a null byte": "a\0b",
}


@pytest.fixture(scope="module")
def member(make_members):
    (member,) = make_members(1)
    for number, name in enumerate(NAMES.values()):
        put(member, f"/names/{name}", f"v2 value {number}")
    names = (*NAMES.values(), *V3_ONLY.values())
    put_v3(member, {name: f"v3 value {at}" for at, name in enumerate(names)})
    put(member, "/values/markup", MARKUP)
    put(member, "/values/json", json.dumps({MARKUP: [MARKUP, None]}))
    return member


def link(name: str) -> str:
    return quote(name, safe="", errors="surrogateescape")


def links(root: str) -> list[str]:
    """Return a hand-written link to every test key of a store."""
    if root == "v2":
        return [f"#/keys/names/{link(name)}" for name in NAMES.values()]
    return [
        "#/v3/" + "/".join(link(part) for part in name.split("/"))
        for name in (*NAMES.values(), *V3_ONLY.values())
    ]


@pytest.mark.exhaustive
@pytest.mark.parametrize("root", ["v2", "v3"])
def test_keys_with_special_characters_in_their_names_open_by_direct_link(
    visit, member, root
):
    page = visit(member.url).page
    for number, link in enumerate(links(root)):
        page.goto(f"{member.url}/ui/{link}")
        shown = page.locator("main#keys .lines")
        expect(shown).to_have_text(f"{root} value {number}")
    assert page.evaluate("typeof hacked") == "undefined"


@pytest.mark.exhaustive
def test_long_name_does_not_push_adjacent_cells_out_of_view(visit, member):
    put(member, f"/a long name {'n' * 200}/key", "1")
    page = visit(member.url, "#/keys/").page
    row = page.get_by_role("treeitem", name="a long name")
    row.click()
    count = row.locator(".end")
    expect(count).to_be_in_viewport(ratio=1)
    page.goto(f"{member.url}/ui/#/events?root=v2")
    busiest = page.locator(".busy li").filter(has_text="a long name")
    expect(busiest.locator("span")).to_be_in_viewport(ratio=1)


@pytest.mark.exhaustive
@pytest.mark.parametrize("root", ["v2", "v3"])
def test_keys_with_special_characters_in_their_names_are_listed_with_working_links(
    visit, member, root
):
    """Hidden v2 keys, which start with an underscore, are not listed."""
    top = "#/keys/names" if root == "v2" else "#/v3/"
    page = visit(member.url, top).page
    found = page.get_by_role("table", name="Entries").get_by_role("link")
    listed = len(NAMES) - 1 if root == "v2" else len(NAMES) + len(V3_ONLY)
    expect(found).to_have_count(listed)
    values = set()
    for item in [one.get_attribute("href") or "" for one in found.all()]:
        page.goto(f"{member.url}/ui/{item}")
        expect(page.locator("main#keys article header")).to_be_visible()
        if root == "v3" and item.endswith("/"):
            continue
        shown = page.locator("main#keys .lines")
        expect(shown).to_have_text(re.compile(f"{root} value"))
        page.wait_for_function(
            "known => { const lines = document.querySelector('#keys .lines'); "
            "return lines && !known.includes(lines.innerText) }",
            arg=list(values),
        )
        values.add(shown.inner_text())
    assert page.evaluate("typeof hacked") == "undefined"


@pytest.mark.exhaustive
@pytest.mark.parametrize("name", ["markup", "json"])
def test_html_in_a_value_is_displayed_as_plain_text(visit, member, name):
    page = visit(member.url, f"#/keys/values/{name}").page
    expect(page.locator("main#keys")).to_contain_text("<img src=x onerror=hacked=1>")
    assert page.locator("main img, main script").count() == 0
    assert page.evaluate("typeof hacked") == "undefined"


@pytest.mark.exhaustive
def test_key_nested_thousands_of_directories_deep_can_be_opened(visit, member):
    key = "d/" * 100_000
    put_v3(member, {f"{key}x": "deep"})
    page = visit(member.url, f"#/v3/{key}x").page
    expect(page.locator("main#keys .lines")).to_have_text("deep")


@pytest.mark.exhaustive
def test_json_value_nested_thousands_of_levels_deep_is_displayed_and_diffed(
    visit, member
):
    put(member, "/values/deep", "[" * 50_000 + "]" * 50_000)
    page = visit(member.url, "#/keys/values/deep").page
    expect(page.locator("main#keys .sheet-head").first).to_contain_text("100 kB")
    put(member, "/values/deep", "[" * 60_000 + "]" * 60_000)
    expect(page.locator("main#keys .sheet-head").first).to_contain_text("120 kB")


def last_argument(command: str) -> bytes:
    """Run a shell command against a stub program, and return its last argument."""
    program = """see() { while [ $# -gt 0 ]; do [ "$1" = -- ] && ended=1
        [ "${1#-}" = "$1" ] || [ -n "$ended" ] || [ $# -gt 1 ] || exit 1
        last=$1; shift; done; printf %s "$last"; }; """
    _, _, arguments = command.partition(" ")
    run = subprocess.run(
        ["bash", "-c", f"{program} see {arguments}"], capture_output=True, check=True
    )
    return run.stdout


@pytest.mark.parametrize("root", ["v2", "v3"])
def test_copyable_shell_command_quotes_any_key_name_safely(visit, member, root):
    """A key name must not inject a second command when pasted into a terminal."""
    page = visit(member.url).page
    names = (*NAMES.values(), *V3_ONLY.values())
    names = [f"/names/{name}" for name in NAMES.values()] if root == "v2" else names
    for number, (name, item) in enumerate(zip(names, links(root), strict=True)):
        page.goto(f"{member.url}/ui/{item}")
        expect(page.locator("main#keys .lines")).to_have_text(f"{root} value {number}")
        if "\0" in name:  # Arguments cannot contain NUL, so there is no command.
            continue
        command = page.locator("main#keys aside code.copy").first.evaluate(
            "code => [...code.childNodes].map(node => node.data ?? '').join('')"
        )
        assert all(part.isprintable() for part in command), command
        assert last_argument(command) == name.encode("utf-8", "surrogateescape")


def test_html_in_user_data_is_displayed_as_plain_text_on_every_screen(visit, member):
    page = visit(member.url, "#/events?root=v2").page
    put(member, f"/names/{NAMES['markup']}", MARKUP)
    expect(page.locator("main#events")).to_contain_text("onerror=hacked=1")
    assert page.evaluate("typeof hacked") == "undefined"
