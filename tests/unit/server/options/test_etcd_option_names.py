"""
Every flag of etcd 3.4 to 3.7 is supported, or ignored with a warning.

The flags are those of 3.4.45, 3.5.33, 3.6.14 and 3.7.1. Most dropped their
``experimental-`` prefix in 3.6, and 3.7 accepts only the new names.
"""

import json
import re

import pytest

from kvd.cli.tap import split_flags
from kvd.config import Config
from kvd.server.options.names import current_option_name
from tests.unit.server.options.load_helpers import (
    OPTION_PAIRS,
    REQUIRED_SETTINGS,
    load_config,
    problems,
)

# Supported options, which behave as in etcd.
SUPPORTED = """
advertise-client-urls http://127.0.0.1:7
auth-token jwt,sign-method=RS256,priv-key=k
auth-token-ttl 7
auto-compaction-mode revision
auto-compaction-retention 8
auto-tls true
bcrypt-cost 7
cert-file c
cipher-suites TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256
client-cert-allowed-hostname x
client-cert-auth true
client-crl-file x
cors x
data-dir x
debug true
discovery http://127.0.0.1:7/t
discovery-cacert x
discovery-fallback exit
discovery-insecure-skip-tls-verify true
discovery-insecure-transport false
discovery-password x
discovery-proxy 127.0.0.1:7
discovery-srv kvd.example
discovery-srv-name x
discovery-user x
election-timeout 5000
enable-grpc-gateway false
experimental-enable-lease-checkpoint true
experimental-snapshot-catchup-entries 7
experimental-warning-unary-request-duration 7s
experimental-watch-progress-notify-interval 7s
force-new-cluster true
grpc-keepalive-interval 7s
grpc-keepalive-timeout 7s
heartbeat-interval 50
host-whitelist x
initial-advertise-peer-urls http://127.0.0.1:7
initial-cluster default=http://localhost:2380,m=http://m:2380
initial-cluster-state existing
initial-cluster-token x
key-file k
listen-client-http-urls http://127.0.0.1:7
listen-client-urls http://127.0.0.1:7
listen-metrics-urls http://127.0.0.1:7
listen-peer-urls http://127.0.0.1:7
log-format console
log-level warn
log-output stderr
log-outputs stderr
log-package-levels etcdserver=WARNING
logger zap
max-concurrent-streams 7
max-learners 7
max-request-bytes 7
max-snapshots 7
max-txn-ops 7
max-wals 7
metrics extensive
name x
peer-auto-tls true
peer-cert-allowed-cn x
peer-cert-allowed-hostname x
peer-cert-file c
peer-client-cert-auth true
peer-crl-file x
peer-key-file k
peer-trusted-ca-file x
pre-vote false
proxy on
proxy-dial-timeout 70
proxy-failure-wait 7
proxy-read-timeout 7
proxy-refresh-interval 700
proxy-write-timeout 7
quota-backend-bytes 8589934592
snapshot-catchup-entries 7
snapshot-count 7
strict-reconfig-check false
tls-max-version TLS1.3
tls-min-version TLS1.3
trusted-ca-file x
wal-dir x
warning-unary-request-duration 7s
watch-progress-notify-interval 7s
"""

# Options that request what kvd always does.
ALWAYS_IN_EFFECT = """
enable-v2 true
experimental-compact-hash-check-enabled true
experimental-enable-lease-checkpoint-persist true
experimental-initial-corrupt-check true
experimental-stop-grpc-service-on-defrag true
initial-election-tick-advance false
socket-reuse-address true
"""

# Options that are ignored with a warning.
IGNORED = """
backend-batch-interval 7s
backend-batch-limit 7
backend-bbolt-freelist-type x
bootstrap-defrag-threshold-megabytes 7
client-cert-file x
client-key-file x
compact-hash-check-time 7s
compaction-batch-limit 7
compaction-sleep-interval 7s
corrupt-check-time 7s
discovery-dial-timeout 7s
discovery-keepalive-time 7s
discovery-keepalive-timeout 7s
discovery-request-timeout 7s
distributed-tracing-address x
distributed-tracing-instance-id x
distributed-tracing-sampling-rate 7
distributed-tracing-service-name x
downgrade-check-time 7s
enable-distributed-tracing true
enable-log-rotation true
enable-pprof true
experimental-backend-bbolt-freelist-type x
experimental-bootstrap-defrag-threshold-megabytes 7
experimental-compact-hash-check-time 7s
experimental-compaction-batch-limit 7
experimental-compaction-sleep-interval 7s
experimental-corrupt-check-time 7s
experimental-distributed-tracing-address x
experimental-distributed-tracing-instance-id x
experimental-distributed-tracing-sampling-rate 7
experimental-distributed-tracing-service-name x
experimental-downgrade-check-time 7s
experimental-enable-distributed-tracing true
experimental-enable-v2v3 x
experimental-memory-mlock true
experimental-peer-skip-client-san-verification true
experimental-txn-mode-write-with-shared-buffer false
experimental-warning-apply-duration 7s
grpc-keepalive-min-time 7s
log-rotation-config-json {"maxsize": 7}
memory-mlock true
next-cluster-version-compatible true
peer-skip-client-san-verification true
raft-read-timeout 7s
raft-write-timeout 7s
self-signed-cert-validity 7
socket-reuse-port true
unsafe-no-fsync true
v2-deprecation gone
warning-apply-duration 7s
cluster-active-size 7
cluster-remove-delay 7
cluster-sync-interval 7
force 7
max-result-buffer 7
max-retry-attempts 7
peer-heartbeat-interval 7
peer-election-timeout 7
retry-interval 7
snapshot 7
v 7
vv 7
test.coverprofile 7
test.outputdir 7
"""


def rows(block: str) -> list[list[str]]:
    return [line.split(maxsplit=1) for line in block.splitlines() if line]


def format_for_file(text: str) -> str:
    """Format a value for etcd's configuration file, where durations are nanoseconds."""
    seconds = re.fullmatch(r"(\d+)s", text)
    if seconds:
        return f"{seconds[1]}000000000"
    plain = text.isdecimal() or text in {"true", "false"}
    return text if plain else json.dumps(text)


def set_in_each_way(name, text):
    """Set the same option as a flag, as an environment variable, and in a file."""
    others = {"advertise-client-urls": "http://127.0.0.1:9", **REQUIRED_SETTINGS}
    others.pop(current_option_name(name), None)
    beside = list(others.items())
    variable = "ETCD_" + name.upper().replace("-", "_")
    return (
        {"flags": [*split_flags([f"--{name}={text}"]), *beside], "new": False},
        {"environ": {variable: text}, "flags": beside, "new": False},
        {"file": f"{name}: {format_for_file(text)}\n", "flags": beside, "new": False},
    )


def relevant_warnings(result):
    """Return the warnings, except those about certificates for non-TLS ports."""
    return [line for line in result.warnings if "is HTTP while" not in line]


@pytest.mark.parametrize(("name", "text"), rows(SUPPORTED))
def test_supported_etcd_option_takes_effect(name, text):
    today = current_option_name(name)
    field = today.replace("-", "_")
    values = set()
    for sources in set_in_each_way(name, text):
        result = load_config(**sources)
        assert relevant_warnings(result) == []
        values.add(getattr(result.config, field))
    (value,) = values
    assert value != getattr(Config(), field)


@pytest.mark.parametrize(("name", "text"), rows(ALWAYS_IN_EFFECT))
def test_unsupported_etcd_option_causes_no_warning_if_kvd_already_behaves_that_way(
    name, text
):
    for sources in set_in_each_way(name, text):
        assert relevant_warnings(load_config(**sources)) == []


@pytest.mark.parametrize(("name", "text"), rows(IGNORED))
def test_ignored_etcd_option_causes_a_warning(name, text):
    for sources in set_in_each_way(name, text):
        (line,) = relevant_warnings(load_config(**sources))
        assert current_option_name(name) in line
        assert re.match(r"these options are ignored, because|option .* \(\w", line)


@pytest.mark.parametrize(
    "pair", [pair for pair in OPTION_PAIRS if "autopilot" not in pair], ids=" ".join
)
def test_etcd_options_that_form_a_pair_must_be_set_together(pair):
    config = load_config(flags=list(pair.items())).config
    for name, other in (pair, reversed(pair)):
        assert getattr(config, name.replace("-", "_"))
        for sources in set_in_each_way(name, pair[name]):
            (line,) = (item for item in problems(**sources) if "warning" not in item)
            assert line.startswith(f"{other}: must be set together with {name}")


@pytest.mark.parametrize(
    "name",
    [
        name
        for name, text in rows(SUPPORTED + ALWAYS_IN_EFFECT + IGNORED)
        if text == "true"
    ],
)
def test_boolean_etcd_flag_takes_no_separate_argument(name):
    assert split_flags([f"--{name}", "--name", "m1"]) == [
        (name, "true"),
        ("name", "m1"),
    ]
