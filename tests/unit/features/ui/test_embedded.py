"""Tests for the web UI when it is mounted under a path prefix of another site."""

import pytest

from tests.support.client_port import parse_responses
from tests.unit.embedding.mounted_helpers import MountedMember
from tests.unit.features.ui.page import add_page


@pytest.fixture
def outer():
    outer = MountedMember(place="/some/prefix")
    add_page(outer.port)
    return outer


def get(outer, target, head=""):
    output = outer.fetch(f"GET {target} HTTP/1.1\r\nHost: k\r\n{head}\r\n".encode())
    (response,) = parse_responses(output)
    return response


@pytest.mark.parametrize("target", ["", "/", "/ui"])
def test_browser_redirect_keeps_the_path_prefix(outer, target):
    response = get(outer, f"/some/prefix{target}", "Accept: text/html\r\n")
    assert (response.status, response["Location"]) == (302, "/some/prefix/ui/")


def test_ui_files_and_api_work_under_a_path_prefix(outer):
    page = get(outer, "/some/prefix/ui/")
    assert page.status == 200
    assert b'="/' not in page.body  # no absolute URLs
    assert page["Access-Control-Allow-Origin"] is None
    found = get(outer, "/some/prefix/ui/api/me")
    assert b'"member":"default"' in found.body
    assert found["Access-Control-Allow-Origin"] is None
