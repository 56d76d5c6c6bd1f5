"""Tests for the requests and output of ``kvctl role``."""

import json
import shlex

import pytest

from kvd.cli.kvctl.commands.v2.accounts import validate_permission_path
from kvd.cli.kvctl.errors import CommandError
from tests.unit.cli.kvctl.fake_transport import run

NONE = {"kv": {"read": None, "write": None}}
R = {"role": "r", "permissions": NONE}
GONE = (404, {"message": "auth: Role r does not exist."})


def role_document(read, write):
    return {"role": "r", "permissions": {"kv": {"read": read, "write": write}}}


def test_role_list_prints_role_names():
    assert run("role list", {"roles": [R, {"role": "root"}]}).out == "r\nroot\n"
    assert run("role list", {"roles": None}).out == ""
    result = run("role list", (401, {"message": "Insufficient credentials"}))
    assert (result.status, result.err) == (1, "Insufficient credentials\n")


def test_role_get_shows_key_patterns():
    result = run("role get r", role_document(["/a", "/b*"], ["/w"]))
    assert result.out == "Role: r\nKV Read:\n\t/a\n\t/b*\nKV Write:\n\t/w\n"
    for document in (R, {"role": "r"}, role_document([], [])):
        assert run("role get r", document).out == "Role: r\nKV Read:\nKV Write:\n"


@pytest.mark.parametrize(
    ("response", "message"),
    [
        (GONE, "Role r does not exist."),
        ({"permissions": 5}, "response field permissions is not of type object: 5"),
        ({"permissions": {"kv": []}}, "response field kv is not of type object: []"),
        (role_document("/a", None), "response field read is not of type list: '/a'"),
        (
            role_document(None, [1]),
            "response field write is not a list of strings: [1]",
        ),
    ],
)
def test_role_get_failure_reports_the_reason(response, message):
    result = run("role get r", response)
    assert (result.status, result.out, result.err) == (1, "", f"{message}\n")


@pytest.mark.parametrize("found", [GONE, (401, {"message": "no"}), (503, b""), b""])
def test_role_add_fails_only_if_role_exists_or_server_rejects_it(found):
    result = run("role add r", found, (201, R))
    assert (result.status, result.out) == (0, "Role r created\n")
    assert result.sent[1][:2] == ("PUT", "/v2/auth/roles/r")
    assert json.loads(result.sent[1][2]) == R
    result = run("role add r", R)
    assert (result.status, result.err) == (1, "role r already exists\n")
    result = run("role add r", found, (409, {"message": "No"}))
    assert (result.status, result.out, result.err) == (1, "", "No\n")


def test_role_remove_deletes_the_role():
    assert run("role remove r", b"").out == "Role r removed\n"
    assert run("role remove r", GONE).err == "Role r does not exist.\n"


@pytest.mark.parametrize(
    ("flag", "patterns"),
    [
        ("--read", (["/a"], None)),
        ("--write", (None, ["/a"])),
        ("--readwrite", (["/a"], ["/a"])),
        ("--rw", (["/a"], ["/a"])),
    ],
)
@pytest.mark.parametrize("verb", ["grant", "revoke"])
def test_role_grant_and_revoke_send_permissions(verb, flag, patterns):
    result = run(f"role {verb} r --path /a {flag}", R, role_document(*patterns))
    assert (result.status, result.out) == (0, "Role r updated\n")
    (read, write), (method, target, body) = patterns, result.sent[1]
    assert (method, target) == ("PUT", "/v2/auth/roles/r")
    assert json.loads(body) == {
        "role": "r",
        "permissions": NONE,
        verb: {"kv": {"read": read, "write": write}},
    }


@pytest.mark.parametrize(
    ("verb", "done"), [("grant", "granted"), ("revoke", "revoked")]
)
def test_grant_or_revoke_that_changes_nothing_prints_role_unchanged(verb, done):
    result = run(f"role {verb} r --path /a --read", R, R)
    assert result.out == f"Role unchanged; already {done}\nRole r updated\n"
    # A change from null to an empty list counts as a change.
    result = run(f"role {verb} r --path /a --read", R, role_document([], []))
    assert result.out == "Role r updated\n"


@pytest.mark.parametrize(
    "responses", [[GONE], [R, (409, {"message": "auth: Role r does not exist."})]]
)
def test_rejected_role_change_prints_error(responses):
    result = run("role grant r --path /a --rw", *responses)
    assert (result.status, result.out) == (1, "")
    assert result.err == "Role r does not exist.\n"


@pytest.mark.parametrize(
    ("path", "right"),
    [
        ("a", "/a"),
        ("*", "/*"),
        ("//a//b/", "/a/b/"),
        ("/a/../../b/./c/", "/b/c/"),
        ("/..", "/"),
        ("//", "/"),
        ("/a/.", "/a"),
    ],
)
def test_non_canonical_permission_path_is_rejected(path, right):
    with pytest.raises(CommandError) as failed:
        validate_permission_path(path)
    assert shlex.split(str(failed.value))[-1] == f"--path={right}"
    assert validate_permission_path(right) == right


@pytest.mark.parametrize("path", ["/", "/a", "/a/", "/a*", "/*", "/é", "/\udcff"])
def test_canonical_permission_path_is_accepted(path):
    assert validate_permission_path(path) == path


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("role list all", "unexpected extra argument"),
        ("role add", "Missing argument"),
        ("role get a b", "unexpected extra argument"),
        ("role remove", "Missing argument"),
        ("role grant a", "with --path"),
        ("role revoke r --read", "with --path"),
        (
            "role grant r --path /a",
            "give exactly one of --read, --write or --readwrite",
        ),
        (
            "role grant r --path /a --read --rw",
            "give exactly one of --read, --write or --readwrite",
        ),
        ("role grant --path /a --read", "Missing argument"),
    ],
)
def test_invalid_role_arguments_send_no_request(line, message):
    result = run(line)
    assert (result.status, result.out) == (1, "")
    assert message in result.err
    assert result.sent == []
