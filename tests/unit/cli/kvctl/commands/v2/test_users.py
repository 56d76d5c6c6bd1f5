"""Tests for the requests and output of ``kvctl user`` and ``kvctl auth``."""

import json

import pytest

from tests.unit.cli.kvctl.fake_transport import run

GONE = (404, {"message": "auth: User ann does not exist."})
NO_ROLE = (404, {"message": "auth: Role r does not exist."})
ANN = {"user": "ann", "roles": None}


def body(result, at=-1):
    return json.loads(result.sent[at][2])


def test_user_list_prints_only_names():
    users = [{"user": "ann", "roles": [{"role": "r"}]}, {"user": "bo"}]
    assert run("user list", {"users": users}).out == "ann\nbo\n"
    assert run("user list", {"users": None}).out == ""


@pytest.mark.parametrize(
    ("roles", "shown"),
    [
        (None, ""),
        ([], ""),
        (["r", "s"], "r s"),
        # etcdctl prints an extra space for each role object.
        ([{"role": "r"}], " r"),
        ([{"role": "r", "permissions": {}}, {"role": "s"}], "  r s"),
    ],
)
def test_user_get_shows_the_user_with_its_roles(roles, shown):
    result = run("user get ann", {"user": "ann", "roles": roles})
    assert result.out == f"User: ann\nRoles: {shown}\n"
    assert result.sent == [("GET", "/v2/auth/users/ann", "")]


@pytest.mark.parametrize(
    ("response", "message"),
    [
        (GONE, "User ann does not exist."),
        ((401, {"message": "Insufficient credentials"}), "Insufficient credentials"),
        ((404, b"404 page\n"), "the endpoint does not serve the v2 API"),
        ((400, b"Not here"), "HTTP status 400 Bad Request"),
        ((400, {}), "HTTP status 400 Bad Request"),
        ((400, {"message": 5}), "HTTP status 400 Bad Request"),
        (
            {"user": "ann", "roles": "r"},
            "response field roles is not of type list: 'r'",
        ),
        (
            {"user": "ann", "roles": [1]},
            "response field roles is not a list of strings: [1]",
        ),
        (
            {"user": "ann", "roles": [{"role": "r"}, "s"]},
            "response field roles is not a list of objects: [{'role': 'r'}, 's']",
        ),
    ],
)
def test_user_get_failure_reports_the_reason(response, message):
    result = run("user get ann", response)
    assert (result.status, result.out, result.err) == (1, "", f"{message}\n")


@pytest.mark.parametrize(
    ("line", "stdin", "name", "password"),
    [
        ("user add ann:pw", b"", "ann", "pw"),
        ("user add ann:p:w", b"", "ann", "p:w"),
        ("user add ann", b"typed\nmore\n", "ann", "typed"),
        ("user add ann", b"typed", "ann", "typed"),
        ("user add ann", b" t y \r\n", "ann", "t y"),
    ],
)
def test_a_user_is_added_with_the_password_that_was_given_or_typed(
    line, stdin, name, password
):
    result = run(line, GONE, (201, ANN), stdin=stdin)
    assert (result.status, result.out) == (0, f"User {name} created\n")
    assert result.sent[1][:2] == ("PUT", f"/v2/auth/users/{name}")
    assert body(result) == {"user": name, "password": password, "roles": None}


@pytest.mark.parametrize(
    ("line", "stdin"), [("user add ann:", b""), ("user add ann", b"")]
)
def test_empty_password_is_validated_by_the_server(line, stdin):
    words = "Cannot create user ann with an empty password"
    result = run(line, GONE, (400, {"message": words}), stdin=stdin)
    assert (result.status, result.err) == (1, f"{words}\n")
    assert body(result) == {"user": "ann", "roles": None}


@pytest.mark.parametrize("found", [ANN, NO_ROLE])
def test_user_add_does_not_replace_the_password_of_an_existing_user(found):
    result = run("user add ann:other", found)
    assert (result.status, result.err) == (1, "user ann already exists\n")
    assert [method for method, _, _ in result.sent] == ["GET"]


@pytest.mark.parametrize("found", [ANN, NO_ROLE])
def test_user_passwd_changes_the_password(found):
    result = run("user passwd ann", found, ANN, stdin=b"new\n")
    assert (result.status, result.out) == (0, "Password updated\n")
    assert [method for method, _, _ in result.sent] == ["GET", "PUT"]
    assert body(result) == {"user": "ann", "password": "new", "roles": None}


@pytest.mark.parametrize(
    ("response", "message"),
    [
        (GONE, "User ann does not exist."),
        ((404, b""), "the endpoint does not serve the v2 API"),
        ((401, {"message": "Insufficient credentials"}), "Insufficient credentials"),
    ],
)
def test_passwd_does_not_create_a_missing_user(response, message):
    result = run("user passwd ann", response, stdin=b"new\n")
    assert (result.status, result.err) == (1, f"{message}\n")
    assert [method for method, _, _ in result.sent] == ["GET"]


@pytest.mark.parametrize(
    ("line", "before"),
    [("user passwd ann", [ANN]), ("user grant ann --roles r", [])],
)
def test_non_json_response_is_an_error(line, before):
    result = run(line, *before, b"<html>", stdin=b"new\n")
    assert result.status == 1
    assert result.err == "the response is not valid JSON: b'<html>'\n"


@pytest.mark.parametrize("verb", ["grant", "revoke"])
def test_roles_flag_is_not_split_on_commas(verb):
    result = run(f"user {verb} ann --roles r,s --roles t", ANN)
    assert result.out == "User ann updated\n"
    assert body(result) == {"user": "ann", "roles": None, verb: ["r,s", "t"]}
    result = run(f"user {verb} ann --roles r", (409, {"message": "No"}))
    assert (result.status, result.out, result.err) == (1, "", "No\n")


def test_user_remove_deletes_the_user():
    result = run("user remove 'a c?'", b"")
    assert result.out == "User a c? removed\n"
    assert result.sent == [("DELETE", "/v2/auth/users/a%20c%3F", "")]
    assert run("user remove ann", GONE).err == "User ann does not exist.\n"


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("user list all", "unexpected extra argument"),
        ("user add", "Missing argument"),
        ("user get", "Missing argument"),
        ("user remove a b", "unexpected extra argument"),
        ("user passwd", "Missing argument"),
        ("user grant ann", "name the roles with --roles"),
        ("user revoke a", "name the roles with --roles"),
        ("user grant --roles r", "Missing argument"),
        ("auth enable all", "unexpected extra argument"),
        ("auth disable all", "unexpected extra argument"),
    ],
)
def test_invalid_user_arguments_send_no_request(line, message):
    result = run(line)
    assert (result.status, result.out) == (1, "")
    assert message in result.err
    assert result.sent == []


@pytest.mark.parametrize(
    ("line", "method", "message"),
    [
        ("auth enable", "PUT", "Authentication Enabled"),
        ("auth disable", "DELETE", "Authentication Disabled"),
    ],
)
def test_auth_enable_and_disable_send_the_expected_request(line, method, message):
    result = run(line, b"")
    assert (result.status, result.out) == (0, f"{message}\n")
    assert result.sent == [(method, "/v2/auth/enable", "")]
    result = run(line, (409, {"message": "auth: already so"}))
    assert (result.status, result.out, result.err) == (1, "", "already so\n")


@pytest.mark.parametrize(
    "line",
    ["user list", "user get ann", "user add a:b", "role list", "auth enable"],
)
def test_status_401_without_a_username_prints_a_hint(line):
    result = run(line, (401, {"message": "Insufficient credentials"}))
    assert (result.status, "--user" in result.hint) == (1, True)
    assert run(line, (400, {"message": "none"})).hint == ""
