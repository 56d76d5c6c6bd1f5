"""What a template reads of the documents that ``kvctl apply`` has stored."""

import json

import pytest

from tests.unit.cli.kvctl.transfer.files import enable_v3_auth

DOCUMENT = """
limits: {/login: {rate: 5}, /none: {}}
networks: {10.0.0.0/8: {rate: 7}}
routes: {/api: a, /api/v2: b}
allow: {}
"""


@pytest.fixture
def apply(transfers):
    def run(text):
        line = "--api 3 apply - /app/ --format yaml --prune"
        assert transfers.run(line, text.encode()).status == 0

    run(DOCUMENT)
    return run


@pytest.fixture
def render(transfers, apply, tmp_path):
    def run(expression, prefix="/app"):
        (tmp_path / "t").write_text(f"{{{{ {expression} | tojson }}}}")
        return transfers.run(f"--api 3 render {tmp_path}/t - --prefix {prefix}")

    return run


def test_tree_is_the_document(render):
    assert json.loads(render("tree('/app')").out) == {
        "limits": {"/login": {"rate": "5"}, "/none": {}},
        "networks": {"10.0.0.0/8": {"rate": "7"}},
        "routes": {"/api": "a", "/api/v2": "b"},
        "allow": {},
    }


@pytest.mark.parametrize("slash", ["/", "%2F"])
@pytest.mark.parametrize(
    ("expression", "expected"),
    [
        ("value('/app/limits/|login/rate', 100)", "5"),
        ("value('/app/limits/|login', 'none')", "none"),
        ("tree('/app/limits/|login', 'none')", {"rate": "5"}),
        ("tree('/app/limits/|none', 'none')", {}),
        ("items('/app/networks/10.0.0.0|8', 'none')", [["rate", "7"]]),
    ],
)
def test_slash_in_a_name_may_be_spelled_either_way(render, slash, expression, expected):
    assert json.loads(render(expression.replace("|", slash)).out) == expected


def test_items_reports_the_empty_object_that_it_omits(render):
    result = render("items('/app/limits')")
    assert json.loads(result.out) == [["/login/rate", "5"]]
    assert "skipping /app/limits/%2Fnone, which is an empty object" in result.err


@pytest.mark.parametrize("prefix", ["/app", "/app/allow"])
@pytest.mark.parametrize("function", ["items", "tree"])
def test_removal_of_the_last_entry_reaches_a_template(apply, render, prefix, function):
    expression = f"{function}('/app/allow', 'default') | length"
    apply("allow: {ann: 1}")
    assert render(expression, prefix)[:2] == (0, "1")
    apply("allow: {}")
    assert render(expression, prefix)[:2] == (0, "0")


def test_wiped_prefix_is_no_empty_object(apply, render):
    apply("allow: text")
    assert "--allow-empty" in render("items('/app/allow', [])", "/app/allow").err


def test_user_who_cannot_read_the_placeholder_needs_allow_empty(transfers, render):
    enable_v3_auth(transfers.member, ann="/app/allow/")
    transfers.auth = "ann", "pw"
    assert "--allow-empty" in render("items('/app/allow')", "/app/allow").err
