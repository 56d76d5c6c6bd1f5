"""
Checks that each flag and variable of etcdctl means the same in kvctl, or is reported.

The tables list the flags of all shared commands in etcdctl 3.4.23 (v2) and in etcd's
commit c34dc7ee0 of August 2026 (v3). The meaning of a command's flag is what it adds to
the requests or the output. ``tests/conformance`` compares the two programs themselves.
"""

import json
import shlex
from contextlib import nullcontext
from functools import partial
from types import SimpleNamespace

import pytest

from kvd.cli.kvctl.commands.v3 import keys
from kvd.cli.kvctl.connection import srv
from kvd.cli.kvctl.connection.transport import BlockingTransport, EndpointResponse
from tests.unit.cli.kvctl.conftest import run_kvctl

REJECTED = None
DEFAULT_EFFECTS = {"quorum=true"}
V2_TTL = {"--ttl=9": "ttl=9"}
V2_RECURSIVE = {"--recursive -r": "recursive=true"}
V2_READ = {"--sort": "sorted=true", "--quorum -q": "quorum=true"}
V2_WATCH = {"--after-index=8": "waitIndex=9", **V2_RECURSIVE}
V2_ACCESS = {
    "--read": '"read":["/p"],"write":null',
    "--write": '"read":null,"write":["/p"]',
    "--readwrite --rw": '"read":["/p"],"write":["/p"]',
}
V2_FLAGS = {
    "ls": {
        **V2_READ,
        **V2_RECURSIVE,
        "-p": "out: /d/\n",
    },
    "get a": V2_READ,
    "set a 1": {
        **V2_TTL,
        "--swap-with-value=x": "prevValue=x",
        "--swap-with-index=9": "prevIndex=9",
    },
    "mk a 1": {**V2_TTL, "--in-order": "POST"},
    "update a 1": V2_TTL,
    "mkdir a": V2_TTL,
    "setdir a": V2_TTL,
    "updatedir a": V2_TTL,
    "rm a": {
        **V2_RECURSIVE,
        "--dir": "dir=true",
        "--with-value=x": "prevValue=x",
        "--with-index=9": "prevIndex=9",
    },
    "watch a": {**V2_WATCH, "--forever -f": "waitIndex=4"},
    "exec-watch a /none": V2_WATCH,
    "cluster-health": {"--forever -f": "next check"},
    "user grant u": {"--roles=x": '"grant":["x"]'},
    "user revoke u": {"--roles=x": '"revoke":["x"]'},
    "role grant r --path=/p": V2_ACCESS,
    "role revoke r --path=/p": V2_ACCESS,
    "backup": {
        "--data-dir=d --wal-dir=d --backup-dir=d --backup-wal-dir=d --with-v3": REJECTED
    },
}
V3_PREFIX = {"--prefix": '"range_end":"Yg=="'}
V3_RANGE = {**V3_PREFIX, "--from-key": '"range_end":"AA=="'}
V3_FLAGS = {
    "put a 1": {
        "--lease=10": '"lease":16',
        "--prev-kv --ignore-value --ignore-lease": REJECTED,
    },
    "get a": {
        **V3_RANGE,
        "--limit=9": '"limit":9',
        "--rev=9": '"revision":9',
        "--keys-only": '"keys_only":true',
        "--print-value-only": "out: 1\n",
        "--consistency=s --order=ASCEND --sort-by=KEY --count-only --stream": REJECTED,
        "--min-create-rev=1 --max-create-rev=1": REJECTED,
        "--min-mod-rev=1 --max-mod-rev=1": REJECTED,
    },
    "del a": {**V3_RANGE, "--prev-kv": REJECTED},
    "watch a": {
        **V3_PREFIX,
        "--rev=9": '"start_revision":9',
        "--interactive -i --prev-kv --progress-notify": REJECTED,
    },
    "lock a": {"--ttl=9": "'ttl': 9"},
    "compaction 1": {"--physical": REJECTED},
    "lease timetolive 1": {"--keys": '"keys":true'},
    "lease keep-alive 1": {"--once": "status: 0"},
    "member add m": {
        "--peer-urls=http://m:1,http://n:1": '["http://m:1","http://n:1"]',
        "--learner": REJECTED,
    },
    "member update 1": {"--peer-urls=http://m:1": '"peerURLs":["http://m:1"]'},
    "member list": {"--consistency=s": REJECTED},
    "user add u": {
        "--no-password": '"no_password":true',
        "--interactive=false --new-user-password=x": REJECTED,
    },
    "user get u": {"--detail": REJECTED},
    "user passwd u": {"--interactive=false": REJECTED},
    "role grant-permission r read a": V3_RANGE,
    "role revoke-permission r a": V3_RANGE,
    "check perf": {"--load=s --prefix=p --auto-compact --auto-defrag": REJECTED},
}
# Each group of global flags is listed under the flags that it depends on.
V2_GLOBAL_FLAGS = {
    "": {
        "--endpoints=m:1 --endpoint=m:1 --peers=m:1 -C=m:1": "http://m:1",
        "--discovery-srv=d -D=d": "https://m.d:1",
        "--ca-file=f": "ca='f'",
        "--cert-file=f": "certificate='f'",
        "--key-file=f": "key='f'",
        "--username=u:p -u=u:p": "auth=('u', 'p')",
        "--debug=true": "Cluster-Endpoints",
        "--no-sync=true": "request 1: GET /v2/keys",
        "--output=json -o=json": 'out: {"action"',
        "--timeout=9s": "request_seconds=9",
        "--total-timeout=9s": "deadline=9",
    },
    "-D=plain": {"--insecure-discovery=true": "to http://m.plain:1"},
}
V2_FLAGS_WITHOUT_VARIABLES = "--debug --no-sync --output --timeout --total-timeout"
V3_GLOBAL_FLAGS = {
    "": {
        "--endpoints=m:1": "http://m:1",
        "--discovery-srv=d -d=d": "https://m.d:1",
        "--cacert=f": "ca='f'",
        "--cert=f": "certificate='f'",
        "--key=f": "key='f'",
        "--user=u:p": '{"name":"u","password":"p"}',
        "--debug=true": "Cluster-Endpoints",
        "--write-out=json -w=json": 'out: {"header"',
        "--command-timeout=9s": "deadline=9",
        "--dial-timeout=9s": "dial_seconds=9",
        "--keepalive-time=1s --keepalive-timeout=1s": REJECTED,
        "--hex=true --max-request-bytes=1 --max-recv-bytes=1": REJECTED,
        "--insecure-transport=false --insecure-skip-tls-verify=true": REJECTED,
        "--auth-jwt-token=t": REJECTED,
    },
    "--user=u": {"--password=p:q": '{"name":"u","password":"p:q"}'},
    "-d=d": {"--discovery-srv-name=blue": "https://blue.d:1"},
    "-d=plain": {"--insecure-discovery=true": "to http://m.plain:1"},
}
RESPONSE = {
    "header": {"revision": "3"},
    "kvs": [{"key": "YQ==", "value": "MQ=="}],
    "TTL": "9",
    "action": "get",
    "node": {"key": "/a", "value": "1", "modifiedIndex": 3},
    "members": [{"id": "1"}],
}
LISTING = {
    "action": "get",
    "node": {"dir": True, "nodes": [{"key": "/d", "dir": True}]},
}


def rows(v2, v3):
    return [
        pytest.param(api, line, flag, effect, id=f"v{api} {line} {flag}")
        for api, table in (("2", v2), ("3", v3))
        for line, effects in table.items()
        for flags, effect in effects.items()
        for flag in flags.split()
    ]


@pytest.fixture
def trace(monkeypatch):
    """Return a function that runs a command line, and describes all that it did."""
    sent = []

    def interrupt(*_, **options):
        sent.append(str(options))
        raise KeyboardInterrupt

    def send(transport, endpoint, request, deadline):
        sent.append(
            f"request {len(sent) + 1}: {request.method} {request.target} "
            f"{request.body} to {endpoint.url} {transport._settings} {deadline=}"
        )
        if len(sent) > 10 or request.streamed:
            interrupt()
        document = LISTING if request.target.startswith("/v2/keys/?") else RESPONSE
        return EndpointResponse(endpoint.url, 200, {}, json.dumps(document).encode())

    def look_up(domain, service):
        return [
            f"{'http' if domain == 'plain' else 'https'}://{service or 'm'}.{domain}:1"
        ]

    def run(line, stdin=b"", is_etcdctl=False, **variables):
        sent.clear()
        environ = {
            name if name.startswith("KVCTL_") else f"ETCDCTL_{name}": text
            for name, text in variables.items()
        }
        status, out, err = run_kvctl(
            *shlex.split(line), stdin=stdin, environ=environ, is_etcdctl=is_etcdctl
        )
        return "\n".join([*sent, f"status: {status}", f"out: {out}", f"err: {err}"])

    monkeypatch.setattr(BlockingTransport, "send", send)
    monkeypatch.setattr(srv, "client_urls", look_up)
    for name, fake in {
        "connection.tls.TlsFiles.check": lambda _: None,
        "connection.failover.Cluster.deadline": lambda cluster: cluster._total_seconds,
        "commands.v3.lock.Client": lambda *_, **__: nullcontext(
            SimpleNamespace(lock=interrupt)
        ),
        "commands.v3.leases.keep_alive.__defaults__": (interrupt,),
        "commands.cluster_health.check_health.__defaults__": (interrupt,),
    }.items():
        monkeypatch.setattr(f"kvd.cli.kvctl.{name}", fake)
    return run


def check_flag(flag, effect, with_flag, without_flag):
    if effect is REJECTED:
        assert with_flag.startswith(("status: 1\n", "status: 128\n"))
        assert flag.partition("=")[0] in with_flag
    else:
        assert effect in with_flag
        assert (effect in without_flag) is (effect in DEFAULT_EFFECTS)


@pytest.mark.parametrize(("api", "line", "flag", "effect"), rows(V2_FLAGS, V3_FLAGS))
def test_flag_of_a_command_takes_effect_or_is_rejected(trace, api, line, flag, effect):
    check_flag(flag, effect, trace(f"{line} {flag}", API=api), trace(line, API=api))


@pytest.mark.parametrize(
    ("api", "line", "flag", "effect"), rows(V2_GLOBAL_FLAGS, V3_GLOBAL_FLAGS)
)
def test_global_flag_and_its_variable_take_effect_or_are_reported(
    trace, api, line, flag, effect
):
    line += " get a"
    check_flag(flag, effect, trace(f"{flag} {line}", API=api), trace(line, API=api))
    name, _, value = flag.partition("=")
    if name.startswith("--"):
        variable = name[2:].upper().replace("-", "_")
        result = trace(line, API=api, **{variable: value})
        is_read = effect and (
            api == "3" or name not in V2_FLAGS_WITHOUT_VARIABLES.split()
        )
        assert (f"Warning: ignoring ETCDCTL_{variable}," in result) == (not is_read)
        assert effect is REJECTED or (effect in result) == is_read


@pytest.mark.parametrize(
    ("line", "variables", "expected"),
    [
        ("get a", {"USER": "u:3", "USERNAME": "u:3"}, "auth=('u', '3')"),
        ("get a", {"ENDPOINTS": "m", "KVCTL_PEERS": "m"}, "to http://m:"),
        ("get a --endpoints m", {"ENDPOINTS": "n", "KVCTL_ENDPOINTS": "o"}, "//m:"),
        ("get a --endpoints m", {"DISCOVERY_SRV": "d"}, "to http://m:"),
        ("get a -d d", {"ENDPOINTS": "n"}, "to https://m.d:"),
        ("--api 3 get a", {"API": "2", "KVCTL_API": "3"}, "/v3/kv/range"),
        ("--endpoints m get a --endpoints m", {}, "to http://m:"),
        ("get a --timeout 1s --timeout 7s", {}, "dial_seconds=7"),
        ("help", {"ENDPOINTS": "n", "KVCTL_ENDPOINTS": "o"}, "status: 0"),
        ("get a", {"END_POINTS": "n", "ENDPOINTS": "m"}, "to http://m:"),
        ("--api 2 rm ../members/1", {}, "DELETE /v2/keys/members/1 "),
        ("get a", {"USER": "u:v", "PASSWORD": "p"}, "auth=('u:v', 'p')"),
        ("get a --user u:v", {"PASSWORD": "p"}, "auth=('u', 'v')"),
        ("--api 2 -D d get a", {"DISCOVERY_SRV_NAME": "blue"}, "https://blue.d:1"),
        ("get a --timeout 7s", {}, "dial_seconds=7"),
        ("get a -w simple", {"WRITE_OUT": "json"}, "out: a\n"),
        ("get a -w table", {}, "Error: --output must be simple or json"),
        ("lock a", {"WRITE_OUT": "json"}, "Warning: ignoring ETCDCTL_WRITE_OUT"),
        ("member list -w json", {}, 'out: {"members":[{"ID":1}]}'),
        ("get a", {"COMMAND_TIMEOUT": "9"}, "Error: ETCDCTL_COMMAND_TIMEOUT: "),
        ("get a", {"INSECURE_DISCOVERY": "x"}, "Error: ETCDCTL_INSECURE_DISCOVERY: "),
        ("watch -- ls", {"WATCH_KEY": "a"}, "Error: unset ETCDCTL_WATCH_KEY"),
        ("watch a", {"WATCH_RANGE_END": "b"}, "Error: unset ETCDCTL_WATCH_RANGE"),
        (
            "lock a job --endpoints=m",
            {"ENDPOINTS": "n"},
            "Warning: --endpoints is passed to job",
        ),
        ("lock a ls -- -l", {}, "Warning: -- is passed to ls"),
    ],
)
def test_combination_is_understood_or_reported(trace, line, variables, expected):
    assert expected in trace(line, **variables)


@pytest.mark.parametrize("line", ["lock a ls -l", "lock a -- job --endpoints=n"])
def test_unambiguous_command_line_gets_no_warning(trace, line):
    assert trace(f"--endpoints=m {line}", HEX="").endswith("err: ")


@pytest.mark.parametrize(
    ("flag", "value"), [("", "false"), ("", "0"), ("--insecure-discovery=false", "1")]
)
def test_false_does_not_enable_insecure_discovery(trace, flag, value):
    line = f"get a {flag} -d"
    assert "to http://m.plain" not in trace(f"{line} plain", INSECURE_DISCOVERY=value)
    assert "server_name='d'" in trace(f"{line} d", INSECURE_DISCOVERY=value)


def test_piped_password_precedes_a_piped_value(trace):
    result = trace("--user u put a", b"p\n1")
    assert '"password":"p"' in result
    assert '"value":"MQ=="' in result
    assert "out: OK\n" in result


def test_rejected_srv_records_do_not_fall_back_to_other_endpoints(trace):
    assert trace("get a -d plain", ENDPOINTS="m:1").startswith("status: 1\n")


@pytest.mark.parametrize(
    ("line", "variables", "expected"),
    [
        ("put a 1", {"ENDPOINTS": "m", "KVCTL_ENDPOINTS": "n"}, "disagree"),
        ("put a 1", {"ENDPOINTS": "m", "PEERS": "n"}, "disagree"),
        ("put a 1", {"ENDPOINTS": "m", "DISCOVERY_SRV": "d"}, "disagree"),
        ("put a 1", {"KVCTL_CERT": "f", "KVCTL_CERT_FILE": "g"}, "disagree"),
        ("put a 1", {"USER": "u:sesame", "USERNAME": "v:sesame"}, "disagree"),
        ("get a", {"API": "2", "KVCTL_API": "3"}, "disagree"),
        ("put a 1", {"END_POINTS": "m"}, "set KVCTL_ENDPOINTS"),
        ("put a 1 --endpoints ''", {"ENDPOINTS": "m"}, "it is empty"),
        ("--endpoints m put a 1 --endpoints n", {}, "disagree"),
        ("put a 1 --endpoints m --peers n", {}, "disagree"),
        ("put a 1 --endpoints m -d d", {}, "disagree"),
        ("export - --prefix a --prefix b", {}, "disagree"),
        ("put a 1 --password sesame", {}, "needs --user"),
        ("put a 1 --from-revision 0", {}, "at least 1"),
        ("get a --rev -1", {}, "negative"),
        ("lock a job --endpoints=m", {}, "only job would get the endpoints"),
        ("check --config ''", {}, "is empty"),
        ("del a b", {}, "pass --range"),
        ("del --prefix ''", {}, "pass --all"),
        ("del --from-key ''", {}, "pass --all"),
        ("del a --prefix --all", {}, "needs an empty KEY"),
        ("role grant-permission r read a b", {}, "pass --range"),
        ("role grant-permission r read --prefix ''", {}, "pass --all"),
        ("--api 2 set a 1 --swap-with-value ''", {}, "it is empty"),
        ("--api 2 set a 1 --swap-with-index 0", {}, "at least 1"),
        ("--api 2 rm a --with-value ''", {}, "it is empty"),
        ("--api 2 rm a --with-index 0", {}, "at least 1"),
        ("--api 2 set a 1 --ttl -5", {}, "negative"),
        ("--api 2 user remove ../roles/r", {}, "not a valid name"),
    ],
)
def test_command_that_may_be_meant_differently_sends_nothing(
    trace, line, variables, expected
):
    result = trace(line, **variables)
    assert result.startswith(("status: 1\n", "status: 128\n"))
    assert expected in result
    assert "sesame" not in result


@pytest.mark.parametrize("command", ["del", "role grant-permission r read"])
def test_all_keys_are_selected_with_all_or_under_the_name_etcdctl(trace, command):
    everything = '"key":"AA==","range_end":"AA=="'
    assert everything in trace(f"{command} --prefix '' --all")
    assert everything in trace(f"{command} --prefix ''", is_etcdctl=True)


@pytest.fixture
def interrupted_pauses(monkeypatch):
    """The lengths of a command's pauses, each of which ends with Ctrl-C."""
    pauses = []

    def interrupt(seconds):
        pauses.append(seconds)
        raise KeyboardInterrupt

    delete = partial(keys.delete, pause=interrupt)
    monkeypatch.setattr(keys, "delete", delete)
    return pauses


def test_etcdctl_del_with_two_words_can_be_interrupted_after_a_warning(
    trace, interrupted_pauses
):
    result = trace("del a b", is_etcdctl=True)
    assert "err: Warning: deleting every key from 'a' up to 'b'" in result
    assert "deleterange" not in result
    assert interrupted_pauses == [2]


@pytest.mark.parametrize("words", ["a b --range", "a", "a --range", "a --prefix"])
def test_explicit_del_neither_warns_nor_pauses(trace, interrupted_pauses, words):
    result = trace(f"del {words}", API="3")
    assert "deleterange" in result
    assert "Warning" not in result
    assert not interrupted_pauses


def test_etcdctl_del_with_two_words_deletes_the_range_after_its_pause(
    trace, monkeypatch
):
    monkeypatch.setattr(keys, "RANGE_PAUSE_SECONDS", 0)
    assert '"range_end":"Yg=="' in trace("del a b", is_etcdctl=True)
