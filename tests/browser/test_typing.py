"""An edit changes no byte that the user did not touch, in a value or in a name."""

import random
import re
from urllib.parse import quote

import pytest
from playwright.sync_api import expect

from tests.browser.data import put, put_v3, read_key, set_key
from tests.browser.visit import allow_changes, click, keys_link

LINE_ENDS = ["\n", "\r\n", "\r"]
SELECT = "(field, [start, end]) => field.setSelectionRange(start, end)"
APPLY_EDITS = """async (cases) => {
    const { applyEdit, toEditable, toStored } = await import("./lib/line-ends.js");
    return cases.map(([stored, edits]) => {
        const original = toEditable(stored);
        const apply = (value, edit) => applyEdit(value, edit, original);
        return toStored(edits.reduce(apply, original));
    });
}"""


@pytest.fixture(scope="module")
def member(make_members):
    return make_members(1, ui="edit")[0]


@pytest.fixture
def edit(visit, member):
    """Return a function that opens a path for editing, and returns the panel."""

    def edit(api, path):
        opened = visit(
            member.url, keys_link(api, quote(path, errors="surrogateescape"))
        )
        opened.may_write = True
        allow_changes(opened.page)
        return opened.page.locator("#keys article")

    return edit


def save(panel):
    click(panel, "Review", "Save")
    expect(panel.get_by_role("button", name="Edit")).to_be_visible()


def shown(units):
    """Return the text that a textarea has for stored characters and line ends."""
    return "".join("\n" if unit in LINE_ENDS else unit for unit in units)


def random_edits(seed):
    """
    Return a value, edits of it, and a pattern for what must be stored after them.

    The model is a list of characters and line ends. A typed line end may be any.
    """
    rng = random.Random(seed)
    stored = "".join(rng.choices(["a", "b", "é", " ", *LINE_ENDS], k=rng.randrange(30)))
    units = re.findall(r"\r\n|.", stored, re.DOTALL)
    original, edits = shown(units), []
    patterns = [re.escape(unit) for unit in units]
    for _ in range(rng.randrange(1, 8)):
        start = rng.randint(0, len(units))
        end = start + rng.choice([0, 0, 1, 1, 4])
        typed = rng.choices("ab\n", k=rng.choice([0, 1, 1, 3]))
        result = [*units[:start], *typed, *units[end:]]
        if shown(result) == original:
            continue  # The editor takes that for an undo.
        units = result
        patterns[start:end] = [r"(\r\n|\n|\r)" if it == "\n" else it for it in typed]
        edits.append({"text": shown(units), "caret": start + len(typed)})
    return stored, edits, "".join(patterns)


@pytest.mark.exhaustive
def test_random_edits_keep_every_line_end_that_they_do_not_touch(visit, member):
    cases = [random_edits(seed) for seed in range(3000)]
    page = visit(member.url).page

    results = page.evaluate(APPLY_EDITS, [case[:2] for case in cases])

    for seed, (case, result) in enumerate(zip(cases, results, strict=True)):
        assert re.fullmatch(case[2], result), (seed, case, result)


@pytest.mark.exhaustive
def test_pasted_text_and_undo_keep_the_ends_of_known_lines(visit, member):
    mixed = "a\r\nb\nc\rd\r\n"
    cases = [
        (mixed, ["A\nb\nc\nD\n"], "A\r\nb\nc\rD\r\n"),
        (mixed, ["new\na\nb\nd\n"], "new\r\na\r\nb\nd\r\n"),
        (mixed, ["c\na\nb\nd\n"], "c\ra\r\nb\nd\r\n"),
        (mixed, ["", "a\nb\nc\nd\n"], mixed),
        (mixed, ["a\nb\nc\nd\n!", "a\nb\nd\n!", "a\nb\nc\nd\n!"], mixed + "!"),
        ("a\r\n", ["", "x\ny\n"], "x\r\ny\r\n"),
        ("a\rb", ["a\nb\n"], "a\rb\n"),
    ]
    edits = [(stored, [{"text": it} for it in texts]) for stored, texts, _ in cases]

    results = visit(member.url).page.evaluate(APPLY_EDITS, edits)

    assert results == [expected for _, _, expected in cases]


@pytest.mark.parametrize("api", ["v2", "v3"])
def test_typing_changes_only_the_touched_bytes_of_a_value(member, edit, api):
    set_key(member, api, "/mixed", "\ufeffA\r\nH: X\r\n\r\n\nbody\rb\nend\n")
    panel = edit(api, "/mixed")
    click(panel, "Edit")
    field, keyboard = panel.get_by_label("Value"), panel.page.keyboard
    field.evaluate(SELECT, [15, 16])
    keyboard.press("Delete")  # For a moment, a CR precedes an LF.
    keyboard.type("c")
    field.evaluate(SELECT, [8, 8])
    keyboard.press("Delete")  # the first of two empty lines
    field.evaluate(SELECT, [6, 7])
    keyboard.type("Y")
    save(panel)
    assert read_key(member, api, "/mixed") == "\ufeffA\r\nH: Y\r\n\nbody\rc\nend\n"


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    ("api", "directory"), [("v2", "/n/a\nb\r/"), ("v3", "/n/a\nb\r\udcff«U+000A»/")]
)
def test_new_key_and_duplicate_keep_the_name_of_their_directory(
    member, edit, api, directory
):
    set_key(member, api, f"{directory}old", "1")
    panel = edit(api, directory)
    click(panel, "New key")
    panel.page.keyboard.type("new")
    panel.get_by_label("Value").fill("2")
    save(panel)
    assert read_key(member, api, f"{directory}new") == "2"
    click(panel, "Duplicate")
    panel.page.keyboard.type("2")
    save(panel)
    assert read_key(member, api, f"{directory}new-copy2") == "2"


@pytest.mark.exhaustive
def test_path_filter_keeps_a_line_break_in_its_prefix(visit, member):
    put_v3(member, {"e\nf/one": "1", "e\nf/two": "2"})
    page = visit(member.url, "#/history?below=e%0Af/").page
    page.get_by_label("Key or prefix").press("End")
    page.keyboard.type("t")
    expect(page.locator(".act + *")).to_have_text(["e«U+000A»f/two"])


@pytest.mark.exhaustive
def test_doubled_slash_is_stored_only_on_request(member, edit):
    panel = edit("v3", "")
    click(panel, "New key")
    panel.page.keyboard.type("/app/config")
    save(panel)
    assert read_key(member, "v3", "/app/config") == ""
    panel.locator("h1").get_by_role("link", name="app").click()
    click(panel, "New key")
    panel.page.keyboard.type("/meant\n")
    expect(panel.get_by_role("alert")).to_contain_text("two slashes in a row")
    panel.get_by_label("Keep the doubled slash").check()
    save(panel)
    assert read_key(member, "v3", "/app//meant") == ""
    click(panel, "Duplicate")
    save(panel)
    assert read_key(member, "v3", "/app//meant-copy") == ""


@pytest.mark.exhaustive
def test_one_tab_leads_to_the_button_that_confirms(member, edit):
    put_v3(member, {"deep/down/key": "1"})
    panel = edit("v3", "deep/down/key")
    for steps, name in (
        (["Edit", "Review"], "Save"),
        (["Back", "Cancel", "Delete"], "Delete"),
    ):
        click(panel, *steps)
        expect(panel.locator(".edit")).to_be_focused()
        panel.page.keyboard.press("Tab")
        expect(panel.get_by_role("button", name=name)).to_be_focused()


@pytest.mark.exhaustive
def test_confirmation_of_a_deletion_shows_one_count(member, edit):
    put(member, "/counted/sub/a", "1")
    put(member, "/counted/sub/b", "1")
    panel = edit("v2", "/counted")
    click(panel, "Delete")
    expect(panel).to_contain_text("2 keys and 1 subdirectory")
    expect(panel.page.locator("main")).not_to_contain_text("1 entry")

    put_v3(member, {"counted/a": "1", "counted/b": "1"})
    panel.page.goto(f"{member.url}/ui/#/v3/counted/")
    click(panel, "Delete")
    put_v3(member, {"counted/c": "1"})
    expect(panel.locator("form")).to_contain_text("3 keys")
    expect(panel.page.locator("main")).not_to_contain_text("2 keys")
