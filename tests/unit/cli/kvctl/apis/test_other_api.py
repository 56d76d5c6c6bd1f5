"""Tests that the hint about the other API sends no request that would be denied."""

import pytest

from kvd.cli.kvctl.apis.other_api import missing_key_hint
from tests.unit.cli.kvctl.fake_transport import Terminal, make_context

NO_V2_USERS = {"enabled": False}
FOUND = {
    "2": {"header": {}, "count": "1"},
    "3": {"action": "get", "node": {"key": "/web/a", "value": "1"}},
}
"""The other API's response, for each API that the command selects."""


def hint_and_targets(api, key, login, *responses):
    """Return the hint on a terminal, and the target of each request."""
    flags = "--cert ann.pem --key ann.key" if login == "certificate" else ""
    context = make_context(f"--api {api} {flags} get {key}", *responses)
    context.streams = context.streams._replace(err=Terminal())
    if login == "password":
        context.transport.auth = ("ann", "sesame")
    hint = missing_key_hint(context, context.cluster, key)
    return hint, [target for _, target, _ in context.transport.sent]


@pytest.mark.parametrize("login", ["none", "password", "certificate"])
@pytest.mark.parametrize("api", ["2", "3"])
def test_other_api_is_not_read_while_v2_has_its_own_users(api, login):
    hint, targets = hint_and_targets(api, "/a", login, {"enabled": True}, FOUND[api])
    assert hint == ""
    assert set(targets) <= {"/v2/auth/enable"}


@pytest.mark.parametrize("login", ["password", "certificate"])
@pytest.mark.parametrize(
    ("api", "key"), [("3", "web/a"), ("2", "web/a"), ("2", "/web")]
)
def test_user_does_not_read_a_key_that_needs_another_grant(api, key, login):
    assert hint_and_targets(api, key, login, NO_V2_USERS, FOUND[api]) == ("", [])


@pytest.mark.parametrize(
    ("api", "key", "login"),
    [
        ("3", "/web/a", "password"),
        ("3", "/web/a", "certificate"),
        ("3", "web/a", "none"),
        ("2", "web/a", "none"),
    ],
)
def test_hint_is_given_if_the_same_grant_covers_both_apis(api, key, login):
    hint, _ = hint_and_targets(api, key, login, NO_V2_USERS, FOUND[api])
    assert hint.startswith("this key exists in the v")
