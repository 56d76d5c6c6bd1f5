"""Names so long that a list of them would be tens of megabytes."""

import pytest

from tests.frontend.ui.page import messages
from tests.turns import TURN_MAX_MS, turn_ms

ANSWER_MAX = 5 << 20  # six characters of JSON for one of a name
LONG = "\x01" * 60_000
DEEP = "a/" * 500_000


def rows_of(page, name, **params):
    said = page.ask_api(name, **params)
    assert len(said.body) < ANSWER_MAX
    return page.api(name, **params)


def walk(page, **params):
    """All pages of a directory; returns the names, and the number of pages."""
    names, pages, after, more = [], 0, "", True
    while more:
        told = rows_of(page, "children", after=after, **params)
        more, rows = told["more"], told["children"]
        names += [row["name"] for row in rows]
        after = names[-1] + ("/" if params["root"] == "v3" and rows[-1]["dir"] else "")
        pages += 1
    return names, pages


def test_a_page_of_a_directory_is_shorter(page):
    names = [f"{number:03}{LONG}" for number in range(50)]
    for name in names:
        page.put_now(f"/d/{name}", "v")
        page.put_v3(f"d/{name}/x", "v")
    assert walk(page, root="v2", of="/d") == (names, 10)
    assert walk(page, root="v3", of="d/") == (names, 10)


def test_fewer_changes_are_told(page):
    for number in range(50):
        page.clock.advance(1)
        page.put_now(f"/{number:03}{LONG}", "v")
    seen, before, more = [], 0, True
    while more:
        told = rows_of(page, "events", before=before)
        more = told["more"]
        seen += [change["index"] for change in told["changes"]]
        before = seen[-1]
    assert seen == list(range(50, 0, -1))


def test_fewer_changes_of_one_key_are_told(page):
    for _ in range(50):
        page.put_v3(LONG, "v")
    assert len(rows_of(page, "key", root="v3", path=LONG)["changes"]) == 5


def test_a_file_has_a_name_that_browsers_take(page):
    page.put_v3(f"{LONG}.pem", "v")
    said = page.ask_api("value", root="v3", path=f"{LONG}.pem")
    assert (
        said["Content-Disposition"] == f"attachment; filename*=UTF-8''{'%01' * 96}.pem"
    )


def test_a_search_finds_less(page):
    for number in range(50):
        page.put_v3(f"{number:03}{LONG}", "v")
    said = page.ask_api("search", root="v3", for_="0")
    assert len(said.body) < 2 * ANSWER_MAX
    event, end = messages(said.body)[-1]
    assert (event, end["more"]) == ("end", True)


@pytest.mark.parametrize(
    "query",
    [f"key?path=b{DEEP}", f"children?of=b{DEEP}", "search?for=a", "events?below="],
    ids=lambda query: query.replace(DEEP, "~"),
)
def test_a_key_of_half_a_million_directories(page, query):
    page.put_v3(DEEP[2:], "v")
    page.api("events")  # takes what was noted
    target = f"/ui/api/{query}&root=v3"
    assert turn_ms(lambda: page.get(target)) < TURN_MAX_MS
