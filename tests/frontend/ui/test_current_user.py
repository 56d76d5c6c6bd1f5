"""Tests which API the web UI opens on."""

import pytest

from tests.frontend.ui.page import UiPort
from tests.frontend.ui.test_permissions import as_user, guarded, users  # noqa: F401


@pytest.mark.parametrize(
    ("apis_with_keys", "home"),
    [("", "v3"), ("v2", "v2"), ("v3", "v3"), ("v2 v3", "v3")],
)
def test_web_ui_opens_on_v2_or_v3_depending_on_which_store_has_keys(
    page, apis_with_keys, home
):
    if "v2" in apis_with_keys:
        page.put("/a", "1")
    if "v3" in apis_with_keys:
        page.put_v3("a", "1")
    assert page.api("me")["home"] == home


def test_web_ui_opens_on_v3_for_a_v3_user(users):  # noqa: F811
    assert users.api("me", **as_user("bob"))["home"] == "v3"
    assert users.api("me")["home"] == "v2"  # the only keys that a guest may read
    users.delete_now("/v2")
    assert users.api("me")["home"] == "v3"  # which asks the guest to sign in


@pytest.mark.parametrize("user", ["ann", "root"])
def test_web_ui_opens_on_v2_for_a_v2_user(guarded, user):  # noqa: F811
    assert guarded.api("me", **as_user(user))["home"] == "v2"


def test_web_ui_serves_no_v2_keys_while_v2_is_disabled():
    page = UiPort(enable_v2=False)
    page.put_now("/left", "over")
    me = page.api("me")
    assert (me["roots"], me["home"]) == (["v3"], "v3")
    for name in ("children", "key", "value", "events", "search", "stream"):
        response = page.request_api(name, path="/left", below="/", for_="left")
        assert response.status == 404
