"""The clients and kvctl behind a host's Basic guard, and its avatars as kvd users."""

import asyncio
import json
from base64 import b64encode
from contextlib import closing
from http.client import HTTPConnection
from urllib.request import Request

import pytest

from kvd.cli.kvctl.connection.transport import (
    BlockingTransport,
    ClientRequest,
    TransportSettings,
)
from kvd.cli.kvctl.errors import ErrorResponse
from kvd.client import aio, sync
from kvd.client.v3 import AuthenticationFailed, PermissionDenied
from kvd.net.client_protocol import credential_headers
from kvd.net.endpoint import parse_endpoint
from tests.conformance.programs import LONG_TIMEOUTS
from tests.support.guarded_site import PASSWORDS, enable_auth, guarded_site
from tests.support.polling import WAIT_TIMEOUT_SECONDS, until
from tests.support.servers import HOST
from tests.support.urls import open_url
from tests.unit.cli.kvctl.conftest import run_kvctl


@pytest.fixture(scope="module")
def unprotected(tmp_path_factory):
    with guarded_site(tmp_path_factory.mktemp("site")) as site:
        yield site


@pytest.fixture(scope="module")
def protected(tmp_path_factory):
    with guarded_site(tmp_path_factory.mktemp("site"), audit_log="audit") as site:
        enable_auth(site)
        yield site


@pytest.mark.parametrize("guard", PASSWORDS)
class TestGuard:
    @pytest.fixture(params=["unprotected", "protected"])
    def url(self, request, guard):
        return request.getfixturevalue(request.param).mount(guard)

    def test_blocking_client_locks_and_watches(self, url, guard):
        with (
            sync.Client([url], auth=("anna", PASSWORDS[guard])) as client,
            client.watch("anna/a") as changes,
            client.lock("anna/lock"),
        ):
            client.put("anna/a", "1")
            assert changes.next(timeout=WAIT_TIMEOUT_SECONDS)

    def test_asyncio_client_sends_concurrent_requests(self, url, guard):
        async def write():
            async with aio.Client([url], auth=("anna", PASSWORDS[guard])) as client:
                await asyncio.gather(*(client.put("anna/b", "1") for _ in range(3)))

        asyncio.run(write())

    @pytest.mark.parametrize("command", ["put anna/c 1", "member list", "status"])
    def test_kvctl_command_succeeds(self, url, guard, command):
        flags = ("--endpoints", url, "-u", f"anna:{PASSWORDS[guard]}", *LONG_TIMEOUTS)
        result = run_kvctl(*flags, *command.split(), environ={"KVCTL_API": "3"})
        assert result.status == 0, result


@pytest.mark.parametrize("auth", [None, ("anna", "wrong")])
def test_denial_by_a_guard_names_the_fix(unprotected, auth):
    url = unprotected.mount("basic")
    with (
        sync.Client([url], auth=auth) as client,
        pytest.raises(AuthenticationFailed, match="auth="),
    ):
        client.get("a")
    flags = ["-u", ":".join(auth)] if auth else []
    assert (
        "--user"
        in run_kvctl("--endpoints", url, *LONG_TIMEOUTS, *flags, "get", "a").err
    )


def test_kvctl_needs_only_the_mount_point_if_the_advertised_url_is_unreachable(
    tmp_path,
):
    with guarded_site(tmp_path, advertise_client_urls=f"http://{HOST}:1") as site:
        flags = (
            "--endpoints",
            site.mount("basic"),
            "-u",
            "anna:secret",
            *LONG_TIMEOUTS,
        )
        for command in "set /a 1", "member list", "cluster-health":
            result = run_kvctl("--api", "2", *flags, *command.split())
            assert result.status == 0, result


def test_advertised_url_cannot_obtain_the_password_by_a_challenge(unprotected):
    seconds = WAIT_TIMEOUT_SECONDS
    settings = TransportSettings(seconds, seconds, 1000, auth=("anna", "secret"))
    request = ClientRequest("GET", "/version", anonymous=True)
    with (
        closing(BlockingTransport(settings)) as transport,
        pytest.raises(ErrorResponse, match="--endpoints"),
    ):
        transport.send(parse_endpoint(unprotected.mount("basic")), request, None)


def test_avatar_has_its_users_roles_and_audit_records(protected):
    auth = ("anna", PASSWORDS["avatar"])
    with sync.Client([protected.mount("avatar")], auth=auth) as client:
        client.put("anna/audited", "1")
        with pytest.raises(PermissionDenied):
            client.put("other", "1")
    read_log = (protected.location.directory / "audit").read_text
    until(lambda: "anna/audited" in read_log(), read_log)
    (line,) = (line for line in read_log().splitlines() if "anna/audited" in line)
    assert json.loads(line)["user"] == "anna"


@pytest.mark.parametrize("name", ["Grpc-Metadata-Token", "Grpc-Metadata-Authorization"])
@pytest.mark.parametrize(("guard", "status"), [("avatar", 403), ("basic", 200)])
def test_avatar_outranks_the_token_of_root(protected, name, guard, status):
    root = json.dumps({"name": "root", "password": "secret"})
    _, _, login = protected.fetch("/v3/auth/authenticate", "POST", root)
    headers = credential_headers(("anna", PASSWORDS[guard]), "")
    headers[name] = json.loads(login)["token"]
    with closing(HTTPConnection(HOST, protected.location.peer_port)) as connection:
        connection.request("POST", f"/{guard}/v3/kv/put", '{"key":"YQ=="}', headers)
        assert connection.getresponse().status == status


def test_write_through_a_mount_is_stamped_with_the_avatars_user(protected):
    url, auth = protected.mount("avatar"), ("anna", PASSWORDS["avatar"])
    with sync.Client([url], auth=auth) as client:
        client.put("anna/stamped", "1")
    query = {"key": b64encode(b"anna/stamped").decode(), "limit": 1}
    request = Request(f"{url}/v3/kvd/changes", json.dumps(query).encode())
    password = b64encode(":".join(auth).encode()).decode()
    request.add_header("Authorization", f"Basic {password}")
    request.add_header("Content-Type", "application/json")
    with open_url(request) as response:
        (change,) = json.load(response)["changes"]
    assert change["user"] == "anna"
