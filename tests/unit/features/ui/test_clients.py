"""Who may see the heaviest clients in the web UI."""

from tests.unit.features.ui.page import as_user


def statuses(page, *names):
    logins = [{}, *map(as_user, names)]
    return [page.request_api("clients", **one).status for one in logins]


def test_web_ui_lists_clients_to_anyone_while_auth_is_disabled(page):
    page.admission.track_connection("10.0.0.7").watchers = 3
    (row,) = page.api("clients")["clients"]
    assert (row["name"], row["watchers"]) == ("address 10.0.0.7", 3)


def test_with_v2_auth_the_web_ui_lists_clients_only_to_root(guarded):
    assert statuses(guarded, "ann", "root") == [401, 403, 200]


def test_with_v3_auth_the_web_ui_lists_clients_only_to_root(users):
    assert statuses(users, "bob", "root") == [401, 403, 200]
