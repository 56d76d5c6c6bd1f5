"""Checks that etcdctl and kvctl print the same output against both etcd and kvd."""

import base64
import json
from http.client import HTTPConnection

import pytest

from tests.conformance.cli_matrix import CliMatrix, CommandCase
from tests.conformance.misbehaving import misbehaving_server
from tests.conformance.programs import PROGRAMS, require_etcdctl
from tests.support.polling import WAIT_TIMEOUT_SECONDS
from tests.support.servers import Implementation, Server
from tests.support.tls_members import CertificateDirectory, tls_cluster

pytestmark = pytest.mark.oracle

KEYS = [
    CommandCase("ls"),
    CommandCase("ls /"),
    CommandCase("-o json ls /"),
    CommandCase("-o extended ls /"),
    CommandCase("get /", 1),
    CommandCase("get", 1),
    CommandCase("get /none", 4),
    CommandCase("get /none/of/these", 4),
    CommandCase("ls /none", 4),
    CommandCase("set /a 1"),
    CommandCase("set a 2"),
    CommandCase("set /a/ 3"),
    CommandCase("set //a/./b/../ 4"),
    CommandCase("get /a"),
    CommandCase("get a"),
    CommandCase("get --quorum /a"),
    CommandCase("get -q --sort /a"),
    CommandCase("-o extended get /a"),
    CommandCase("-o json get /a"),
    CommandCase("-o json get /none", 4),
    CommandCase("-o extended set /a 5"),
    CommandCase("-o json set /a 6"),
    CommandCase("set", 1),
    CommandCase("set /a", 1),
    CommandCase("set /a", stdin=b"from standard input\n"),
    CommandCase("set /a ''"),
    CommandCase("get /a"),
    CommandCase("set /a -1"),
    CommandCase("set -- /a -x"),
    CommandCase("set /a -- --ttl"),
    CommandCase("set /a --ttl 100000 ten"),
    CommandCase("-o json get /a"),
    CommandCase("-o extended set --ttl 0x186a0 /a hex"),
    CommandCase("set /a 'with  spaces & <signs>; ?=#% + \"quotes\" \\ '"),
    CommandCase("-o json get /a"),
    CommandCase("set '/k ?&=#%+;\"<>' odd"),
    CommandCase("get '/k ?&=#%+;\"<>'"),
    CommandCase("set /ü/€ 'ä 𝄞'"),
    CommandCase("get /ü/€"),
    CommandCase("-o json ls -r /ü"),
    CommandCase("set /a", stdin=b"line\r\nline\ttab\x01\x7f\n"),
    CommandCase("get /a"),
    CommandCase("-o json get /a"),
    CommandCase("set /a/b under-a-file", 4),
    CommandCase("set / root", 4),
    CommandCase("set /a one --swap-with-value wrong", 4),
    CommandCase("set /a two"),
    CommandCase("set /a three --swap-with-value two"),
    CommandCase("set /a four --swap-with-index 1", 4),
    CommandCase("set /a four --swap-with-value x --swap-with-index 1", 4),
    CommandCase("set --swap-with-value three /none four", 4),
    CommandCase("-o json set --swap-with-value three /a four"),
    CommandCase("mk /a five", 4),
    CommandCase("mk /b 1"),
    CommandCase("mk /b", 1),
    CommandCase("mk", 1),
    CommandCase("mk /c 1 --ttl 100000"),
    CommandCase("-o json get /c"),
    CommandCase("mk --in-order /queue one"),
    CommandCase("mk --in-order /queue", stdin=b"two"),
    CommandCase("-o json mk --in-order=true /queue three --ttl 100000"),
    CommandCase("-o json mk /queue --in-order=true 5"),
    CommandCase("mk --in-order /a six", 4),
    CommandCase("-o json ls --sort /queue"),
    CommandCase("update /a seven"),
    CommandCase("update /a", 1),
    CommandCase("update /a", stdin=b"piped"),
    CommandCase("update", 1),
    CommandCase("update /none x", 4),
    CommandCase("update --ttl 100000 /a eight"),
    CommandCase("-o json update /a nine"),
    CommandCase("mkdir /d"),
    CommandCase("mkdir /d", 4),
    CommandCase("mkdir", 1),
    CommandCase("mkdir /d/e/f --ttl 100000"),
    CommandCase("-o json mkdir /d/g"),
    CommandCase("-o extended mkdir /d/h"),
    CommandCase("mkdir /a", 4),
    CommandCase("mkdir /a/b", 4),
    CommandCase("mkdir /", 4),
    CommandCase("setdir /d", 4),
    CommandCase("setdir /new"),
    CommandCase("-o json setdir /newer --ttl 100000"),
    CommandCase("setdir", 1),
    CommandCase("updatedir /d --ttl 100000"),
    CommandCase("-o json updatedir /d"),
    CommandCase("-o extended updatedir /d --ttl 200000"),
    CommandCase("updatedir /none", 4),
    CommandCase("updatedir", 1),
    CommandCase("get /d", 1),
    CommandCase("set /d x", 4),
    CommandCase("update /d x", 4),
    CommandCase("set /d/_hidden 1"),
    CommandCase("set /d/x 1"),
    CommandCase("set /d/e/y 1"),
    CommandCase("ls --sort /"),
    CommandCase("ls --sort /d"),
    CommandCase("ls --sort -p /d"),
    CommandCase("ls --sort -r /d"),
    CommandCase("ls -r -p --sort --quorum /"),
    CommandCase("ls /d --sort -p -r"),
    CommandCase("ls /a"),
    CommandCase("ls -p /a"),
    CommandCase("ls /d/_hidden"),
    CommandCase("-o json ls --sort -r /d"),
    CommandCase("-o extended ls --sort -r /d"),
    CommandCase("rm", 1),
    CommandCase("rm /none", 4),
    CommandCase("rm /d", 4),
    CommandCase("rm --dir /d", 4),
    CommandCase("rm --dir /d/g"),
    CommandCase("rm --dir /b"),
    CommandCase("rm /a --with-value wrong", 4),
    CommandCase("rm /a --with-index 1", 4),
    CommandCase("rm /a --with-value nine"),
    CommandCase("set /a again"),
    CommandCase("-o extended rm /a"),
    CommandCase("set /a again"),
    CommandCase("-o json rm /a"),
    CommandCase("set /a again"),
    CommandCase("-o json rm /a --with-value again"),
    CommandCase("set /a again"),
    CommandCase("-o extended rm /a --with-value again"),
    CommandCase("rm / --recursive", 4),
    CommandCase("rmdir", 1),
    CommandCase("rmdir /d", 4),
    CommandCase("rmdir /d/h"),
    CommandCase("rmdir /c"),
    CommandCase("rmdir /none", 4),
    CommandCase("-o json rm --recursive /d"),
    CommandCase("rm -r /queue"),
    CommandCase("rm -r=true /new"),
    CommandCase("-o extended rmdir /newer"),
]

WATCHES = [
    CommandCase("set /w/a 1"),
    CommandCase("set /w/a 2"),
    CommandCase("mkdir /w/d"),
    CommandCase("rm /w/a"),
    CommandCase("watch", 1),
    CommandCase("watch --after-index {after0} -r /w"),
    CommandCase("watch /w/a --after-index {after1}"),
    CommandCase("watch -r --after-index {after2} /w"),  # skips the directory event
    CommandCase("-o extended watch --after-index {after0} /w/a"),
    CommandCase("-o json watch --after-index={after3} /w/a"),
    CommandCase("exec-watch", 1),
    CommandCase("exec-watch /w", 1),
    CommandCase("--debug watch --after-index {after0} /w/a"),
]

USAGE = [
    CommandCase("zz", 3),
    CommandCase("help zz", 3),
    CommandCase("zz --help", 3),
    CommandCase("--x", 1),
    CommandCase("-", 3),
    CommandCase("-=", 1),
    CommandCase("--timeout 1 get /a", 1),
    CommandCase("--timeout", 1),
    CommandCase("--no-sync=maybe ls", 1),
    CommandCase("ls --x", 1),
    CommandCase("set -x /a", 1),
    CommandCase("set --ttl ten /a b", 1),
    CommandCase("set --ttl", 1),
    CommandCase("set --ttl 99999999999999999999 /a b", 1),
    CommandCase("set --swap-with-index 1.5 /a b", 1),
    CommandCase("ls --sort=perhaps", 1),
    CommandCase("---ls", 1),
    CommandCase("ls ---sort", 1),
    CommandCase("rmdir -r /a", 1),
    CommandCase("watch --after-index '' /a", 1),
    CommandCase("watch /foo/bar --forever --index 12", 1),  # from etcd's guide
    CommandCase("member zz", 3),
    CommandCase("member help zz", 3),
    CommandCase("member --x list", 1),
    CommandCase("member list --x", 1),
    CommandCase("auth zz", 3),
    CommandCase("role grant --path", 1),
]

HELP = [
    CommandCase(""),
    CommandCase("help ''"),
    CommandCase("help"),
    CommandCase("--help"),
    CommandCase("-h"),
    CommandCase("-h zz"),
    CommandCase("help set"),
    CommandCase("set --help"),
    CommandCase("set -h /a b"),
    CommandCase("set /a b --help"),
    CommandCase("help help"),
    CommandCase("-- ls --help"),
    CommandCase("member"),
    CommandCase("member --help"),
    CommandCase("member -h add"),
    CommandCase("member add --help"),
    CommandCase("help member"),
    CommandCase("role"),
    CommandCase("user passwd -h"),
]

ENDPOINTS = [
    CommandCase("--endpoints {server} set /a 1"),
    CommandCase("--endpoints={server} get /a"),
    CommandCase("--endpoint {server} get /a"),
    CommandCase("--peers {server} get /a"),
    CommandCase("-C {server} get /a"),
    CommandCase("--endpoints {server}/ get /a"),
    CommandCase("--no-sync --endpoints {server}/ get /a"),
    CommandCase("--no-sync --endpoints {server} get /a"),
    CommandCase("--endpoints {dead},{server} get /a"),
    CommandCase("--no-sync --endpoints {dead},{server},{dead} get /a"),
    CommandCase("--endpoints {dead} get /a", 2),
    CommandCase("--no-sync --endpoints {dead} get", 1),
    CommandCase("--no-sync --endpoints {dead} get /a", 4),
    CommandCase("--no-sync --endpoints {dead},{dead} set /a 2", 4),
    CommandCase("--no-sync --endpoints {dead} mk /a 2", 4),
    CommandCase("--no-sync --endpoints {dead} rm /a", 4),
    CommandCase("--no-sync --endpoints {dead} watch /a", 4),
    CommandCase("--endpoints {dead},{dead} ls", 2),
    CommandCase("--endpoints :1 get /a", 1),
    CommandCase("--endpoints 'http://a b' get /a", 1),
    CommandCase("--endpoints http://127.0.0.1:x get /a", 1),
    CommandCase("--endpoints {server}, get /a"),
    CommandCase("--endpoints {server}/else get /a", 4),
    CommandCase("--no-sync --endpoints {server}/else get /a", 4),
    CommandCase("--endpoints {server} --total-timeout 0 get /a", 2),
    CommandCase("--no-sync --endpoints {server} --total-timeout 0 get /a", 4),
    CommandCase("--endpoints {server} --timeout 0 get /a"),
    CommandCase("--endpoints {server} --cert-file /none get /a", 1),
    CommandCase("--endpoints {server} --key-file /none get /a", 1),
    CommandCase("--endpoints {server} --ca-file /none get /a", 1),
    CommandCase("--endpoints {server} --cert-file /none --key-file /none get /a", 1),
    CommandCase("--endpoints {server} --username root:pw get /a"),
    CommandCase("--endpoints {server} -u root get /a", stdin=b"pw\n"),
    CommandCase("--endpoints {server} -u root get /a"),
]

DEBUG = [
    CommandCase("--debug set '/a b' 'x&y \"z\" ä'"),
    CommandCase("--debug --no-sync get --sort '/a b'"),
    CommandCase("--debug ls -r -q"),
    CommandCase("--debug mk --ttl 500 /m 1"),
    CommandCase("--debug mk --in-order /o 1"),
    CommandCase("--debug mkdir /p"),
    CommandCase("--debug setdir --ttl 500 /q"),
    CommandCase("--debug updatedir --ttl 500 /q"),
    CommandCase("--debug update /m 2"),
    CommandCase("--debug set --swap-with-value 2 --swap-with-index 1 /m 2", 4),
    CommandCase("--debug rm -r --dir --with-value x --with-index 5 /p", 4),
    CommandCase("--debug rmdir /p"),
    CommandCase("--debug --endpoints {dead} ls", 2),
]


ODD = [
    *(
        CommandCase(f"--no-sync --endpoints {{odd}}/{how} get /a", status)
        for how, status in {
            "500": 4,
            "502": 4,
            "503": 4,
            "599": 4,
            "404": 4,
            "401": 4,
            "403": 4,
            "418": 4,
            "200": 0,
            "201": 0,
            "204": 4,
            "empty": 4,
            "text": 4,
            "list": 4,
            "half": 4,
            "numbers": 4,
            "surrogate": 0,
            "raw": 0,
            "more": 0,
            "closes": 4,
            "cut": 4,
            "chunked": 0,
            "torn": 4,
            "old": 0,
            "garbage": 4,
        }.items()
    ),
    CommandCase("--no-sync --endpoints {odd}/500,{odd}/500 get /a", 4),
    CommandCase("--no-sync --endpoints {odd}/500 set /a 1", 4),
    CommandCase("--no-sync --endpoints {odd}/503 mk /a 1", 4),
    CommandCase("--no-sync --endpoints {odd}/502 rm /a", 4),
    CommandCase("--no-sync --endpoints {odd}/500,{server} ls"),
    CommandCase("--endpoints {odd}/500 get /a", 4),
    CommandCase("--endpoints {odd}/404 get /a", 4),
    CommandCase("--endpoints {odd}/text get /a", 4),
    CommandCase("--endpoints {odd}/closes get /a", 4),
    CommandCase("--timeout 50ms --no-sync --endpoints {odd}/never get /a", 4),
    CommandCase("--timeout 50ms --endpoints {odd}/never get /a", 4),
    CommandCase("--total-timeout 50ms --endpoints {odd}/never get /a", 2),
    CommandCase("--total-timeout 50ms --no-sync --endpoints {odd}/never set /a 1", 4),
    CommandCase("--total-timeout 50ms --no-sync --endpoints {odd}/silent get /a", 4),
    CommandCase("--timeout 50ms --no-sync --endpoints {odd}/never rm /a", 4),
]


ENVIRONMENT = [
    CommandCase("set /a 1", environ="ENDPOINTS={server}"),
    CommandCase("get /a", environ="ENDPOINT={server}"),
    CommandCase("get /a", environ="PEERS={dead},{server}"),
    CommandCase("--endpoints {server} get /a", environ="ENDPOINTS={dead}"),
    CommandCase("--peers {server} get /a", environ="PEERS={dead}"),
    CommandCase("get /a", environ="USERNAME=root:pw"),
    CommandCase("get /a", stdin=b"pw", environ="USERNAME=root"),
    CommandCase("get /a", 1, environ="CERT_FILE=/none"),
    CommandCase("--key-file /other get /a", 1, environ="CERT_FILE=/none"),
    CommandCase("get /a", 1, environ="KEY_FILE=/none"),
    CommandCase("get /a", 1, environ="CA_FILE=/none"),
    CommandCase("get /a", environ="INSECURE_DISCOVERY=1"),
]

USERS = [
    CommandCase("get /a", 4),
    CommandCase("set /a 1", 4),
    CommandCase("ls", 4),
    CommandCase("watch /a", 4),
    CommandCase("-u root:pw set /a 1"),
    CommandCase("-u root:pw get /a"),
    CommandCase("--username root get /a", stdin=b"pw\nrest"),
    CommandCase("--username root get /a", stdin=b"pw\r\n"),
    CommandCase("-u root set /a", stdin=b"pw\nthe rest is\nthe value"),
    CommandCase("-u root set /a", 1, stdin=b"pw\n"),
    CommandCase("--username root get /a", 4),
    CommandCase("-u root:wrong get /a", 4),
    CommandCase("-u :pw get /a", 4),
    CommandCase("-u nobody:pw get /a", 4),
    CommandCase("-u 'ann::p w' set /ann/1 x"),
    CommandCase("-u 'ann::p w' get /ann/1", 4),
    CommandCase("-u 'ann::p w' set /a x", 4),
    CommandCase("get /a", environ="USERNAME=root:pw"),
    CommandCase("-u ann:no get /a", 4, environ="USERNAME=root:pw"),
    CommandCase("-u root:pw --debug get /a"),
]


# The commands from etcd's v2 guides (etcdctl/READMEv2.md and Documentation/v2), in
# order. Keys that the guides assume to exist are created first.
GUIDE = [
    CommandCase('set /foo/bar "Hello world"'),
    CommandCase('set /foo/bar "Hello world" --ttl 60'),
    CommandCase('set /foo/bar "Goodbye world" --swap-with-value "Hello world"'),
    CommandCase('set /foo/bar "Goodbye world" --swap-with-index {after3}'),
    CommandCase('mk /foo/new_bar "Hello world"'),
    CommandCase('mk --in-order /fooDir "Hello world"'),
    CommandCase("mkdir /fooDir", 4),
    CommandCase('update /foo/bar "Hola mundo"'),
    CommandCase("setdir /mydir"),
    CommandCase("get /foo/bar"),
    CommandCase("-o extended get /foo/bar"),
    CommandCase("set /adir/key1 a"),
    CommandCase("ls --sort"),
    CommandCase("ls /adir"),
    CommandCase("ls --recursive --sort"),
    CommandCase("ls -p --sort"),
    CommandCase("mkdir /path/to/dir"),
    CommandCase("rmdir /path/to/dir"),
    CommandCase("mkdir /path/to/dir"),
    CommandCase("rm /path/to/dir --dir"),
    CommandCase("mkdir /path/to/dir"),
    CommandCase("rm /path/to/dir --recursive"),
    CommandCase('rm /foo/bar --with-value "Hello world"', 4),
    CommandCase("rm /foo/bar --with-index 12", 4),
    CommandCase("rm /foo/bar"),
    CommandCase("watch /foo/bar --after-index {after0}"),
    CommandCase("set my-key to-a-value", environ="ENDPOINT={server}"),
    CommandCase("set my-key to-a-value", environ="ENDPOINT={dead},{server},{dead}"),
    CommandCase("--endpoint {server} my-key to-a-value", 3),
    CommandCase("--endpoint {dead},{server} set my-key to-a-value"),
    CommandCase("set my-key to-a-value", environ="USERNAME=root:password"),
    CommandCase("-C {server} member list"),
    CommandCase("-C {server},{dead} member list"),
    CommandCase("cluster-health"),
    CommandCase("member update {member} http://127.0.0.1:12380"),
    CommandCase("member remove a8266ecf031671f3", 1),
    CommandCase("user list"),
    CommandCase("user add myusername", stdin=b"password\n"),
    CommandCase("role list"),
    CommandCase("role add myrolename"),
    CommandCase("user grant myusername -roles myrolename"),
    CommandCase("role grant myrolename -path '/foo/*' -read"),
    CommandCase("role grant myrolename -path '/foo/bar' -write"),
    CommandCase("role grant myrolename -path '/pub/*' -readwrite"),
    CommandCase("role grant myrolename -path '/pub*' -readwrite"),
    CommandCase("role get myrolename"),
    CommandCase("user get myusername"),
    CommandCase("user passwd myusername", stdin=b"secret\n"),
    CommandCase("user add root", stdin=b"rootpw\n"),
    CommandCase("role add guest"),  # etcd would create it with every key.
    CommandCase("auth enable"),
    CommandCase("-u root:rootpw role get guest"),
    CommandCase("-u myusername:secret get foo/new_bar"),
    CommandCase("-u myusername get foo/new_bar", stdin=b"secret\n"),
    CommandCase("-u myusername:secret get my-key", 4),
    CommandCase("-u root:rootpw role revoke myrolename -path '/foo/bar' -write"),
    CommandCase("-u root:rootpw user revoke myusername -roles myrolename"),
    CommandCase("-u root:rootpw role remove myrolename"),
    CommandCase("-u root:rootpw user remove myusername"),
    CommandCase("-u root:rootpw auth disable"),
    CommandCase("user remove root"),
    CommandCase("role remove guest"),
]

_OURS = "--ca-file {ca} --cert-file {cert} --key-file {key}"
TLS = [
    CommandCase(f"{_OURS} set /a sealed"),
    CommandCase(f"{_OURS} get /a"),
    CommandCase(f"{_OURS} --no-sync get /a"),
    CommandCase(f"{_OURS} --debug get /a"),
    CommandCase(f"{_OURS} --endpoints {{server}},{{dead}} ls"),
    CommandCase("get /a", environ="CA_FILE={ca} CERT_FILE={cert} KEY_FILE={key}"),
    CommandCase(
        "--ca-file {other}/ca.pem --cert-file {cert} --key-file {key} get /a", 4
    ),
    CommandCase("--cert-file {cert} --key-file {key} get /a", 4),
    CommandCase("get /a", 4),
    CommandCase(f"{_OURS} --cert-file /none get /a", 1),
    CommandCase("--ca-file {ca} --cert-file {cert} --key-file /none get /a", 1),
]

# The server rejects the client only after the handshake, and may close the connection
# before the client reads the alert.
UNWELCOME = [
    CommandCase("--ca-file {ca} get /a"),
    CommandCase(
        "--ca-file {ca} --cert-file {other}/client-bert.pem "
        "--key-file {other}/client-bert.key get /a",
    ),
]


@pytest.fixture(scope="module")
def started(oracle, tmp_path_factory):
    require_etcdctl()
    instance = CliMatrix.lone(tmp_path_factory.mktemp("four"))
    try:
        instance.start()
        yield instance
    finally:
        instance.kill()


@pytest.fixture
def four(started):
    """The four servers, with all keys deleted."""
    started.reset()
    return started


def test_key_commands_print_the_same_as_etcdctl(four):
    four.agree(KEYS)


def test_watching_from_a_past_index_prints_the_same_as_etcdctl(four):
    four.agree(WATCHES)


def test_usage_errors_have_the_exit_status_of_etcdctl(four):
    four.agree(USAGE)


def test_help_is_shown_in_the_same_cases_as_etcdctl(four):
    four.agree(HELP, lambda text: str(bool(text)))


def test_endpoints_are_validated_like_etcdctl(four):
    four.agree(ENDPOINTS)


def test_debug_curl_output_matches_etcdctl(four):
    four.agree(DEBUG)


def test_kvctl_key_commands_handle_invalid_server_responses_like_etcdctl(four):
    with misbehaving_server() as four.words["odd"]:
        four.agree(ODD)


def test_environment_variables_are_read_like_etcdctl(four):
    four.agree(ENVIRONMENT)


def test_commands_from_the_etcd_guide_give_the_same_results(four):
    member = json.loads(first_server(four).fetch("/v2/members")[2])["members"][0]["id"]
    four.words["member"] = member  # all four servers have the same ID
    four.agree(GUIDE)


def first_server(four: CliMatrix) -> Server:
    return four.servers["kvctl", Implementation.KVD]


def test_authentication_behaves_like_etcdctl(four):
    for server in four.servers.values():
        enable_auth(server)
    try:
        four.agree(USERS)
    finally:
        for server in four.servers.values():
            assert root_request_status(server, "DELETE", "/v2/auth/enable") == 200


def root_request_status(
    server: Server, method: str, path: str, document: object = None
) -> int:
    """Send a request as root, and return the response status."""
    connection = HTTPConnection("127.0.0.1", server.port, timeout=WAIT_TIMEOUT_SECONDS)
    basic = base64.b64encode(b"root:pw").decode()
    body = None if document is None else json.dumps(document)
    try:
        connection.request(method, path, body, {"Authorization": f"Basic {basic}"})
        return connection.getresponse().status
    finally:
        connection.close()


def enable_auth(server: Server) -> None:
    """Enable auth, with full access for root, /ann for ann, and none for guests."""
    rights = {"kv": {"read": [], "write": ["/ann/*"]}}
    for path, document, status in (
        ("/v2/auth/users/root", {"user": "root", "password": "pw"}, 201),
        ("/v2/auth/roles/ann", {"role": "ann", "permissions": rights}, 201),
        (
            "/v2/auth/users/ann",
            {"user": "ann", "password": ":p w", "roles": ["ann"]},
            200,
        ),
        ("/v2/auth/enable", None, 200),
    ):
        assert root_request_status(server, "PUT", path, document) == status
    assert root_request_status(server, "DELETE", "/v2/auth/roles/guest") == 200


@pytest.fixture(scope="module")
def sealed(started, tmp_path_factory):
    """An etcd and a kvd that require client certificates, shared by both tools."""
    directory = tmp_path_factory.mktemp("sealed")
    files = CertificateDirectory(directory / "certificates")
    other = CertificateDirectory(directory / "other")
    servers = {
        make: tls_cluster(directory / make.value, files, 1, make)[0]
        for make in Implementation
    }
    instance = CliMatrix(
        {
            (name, make): servers[make]
            for name in ("etcdctl", "kvctl")
            for make in Implementation
        }
    )
    instance.words = {
        "ca": files.file("ca.pem"),
        "cert": files.file("client-anna.pem"),
        "key": files.file("client-anna.key"),
        "other": str(other.path),
    }
    try:
        instance.start()
        yield instance
    finally:
        instance.kill()


@pytest.mark.parametrize("make", Implementation, ids=lambda make: make.value)
def test_tls_connections_and_errors_match_etcdctl(sealed, make):
    sealed.agree(TLS, makes=[make])
    for row in UNWELCOME:
        for name in PROGRAMS:
            status, out, err = sealed.run_command(name, make, row)
            assert status in {2, 4}
            assert not out
            assert name == "etcdctl" or "client certificate" in err
