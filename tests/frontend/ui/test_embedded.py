"""The page below a path of another site: every address is relative to where it is."""

from __future__ import annotations

import pytest

from tests.client_port import read_answers
from tests.embedding.test_mounted import MountedMember
from tests.frontend.ui.page import add_page


@pytest.fixture
def outer():
    outer = MountedMember(place="/some/prefix")
    add_page(outer.port)
    return outer


def get(outer, target, head=""):
    said = outer.ask(f"GET {target} HTTP/1.1\r\nHost: k\r\n{head}\r\n".encode())
    (answer,) = read_answers(said)
    return answer


@pytest.mark.parametrize("target", ["", "/", "/ui"])
def test_a_browser_is_sent_to_the_page_below_the_same_path(outer, target):
    answer = get(outer, f"/some/prefix{target}", "Accept: text/html\r\n")
    assert (answer.status, answer["Location"]) == (302, "/some/prefix/ui/")


def test_the_page_and_its_api_come_along(outer):
    outer.put("a", b"1")
    page = get(outer, "/some/prefix/ui/")
    assert page.status == 200
    assert b'="/' not in page.body  # no address that begins at the top
    assert page["Access-Control-Allow-Origin"] is None
    assert b'"name":"a"' in get(outer, "/some/prefix/ui/api/children").body
    found = get(outer, "/some/prefix/ui/api/search?for=a")
    assert found.body.startswith(b"event: hit\n")
    assert found["Access-Control-Allow-Origin"] is None
