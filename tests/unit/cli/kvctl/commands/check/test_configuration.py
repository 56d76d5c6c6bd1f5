"""Tests for ``kvctl check --config``."""

import json
from pathlib import Path

import pytest

from kvd.cli.kvctl.commands.check.configuration import check_configuration
from kvd.health.findings import Level

PATH = "kvd.yml"


@pytest.fixture(autouse=True)
def in_empty_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def findings_for(text):
    return list(start_check(text))


def start_check(text):
    if text is not None:
        data = text if isinstance(text, bytes) else json.dumps(text).encode()
        Path(PATH).write_bytes(data)
    return check_configuration(PATH)


def messages(text, level):
    return [finding.message for finding in findings_for(text) if finding.level is level]


def cluster_config(*hosts, name="m1", **more):
    members = {f"m{n}": f"http://{host}:2380" for n, host in enumerate(hosts, start=1)}
    return {
        "name": name,
        "data-dir": "data",
        "initial-advertise-peer-urls": members[name],
        "listen-peer-urls": members[name],
        "initial-cluster": ",".join(f"{n}={url}" for n, url in members.items()),
        **more,
    }


def test_default_configuration_is_valid():
    (finding,) = findings_for(b"{}")
    assert finding.level is Level.OK
    assert finding.message == f"{PATH}: the configuration is valid"


def test_check_returns_the_loaded_config():
    findings = start_check({"data-dir": "/srv/kvd"})
    with pytest.raises(StopIteration) as end:
        while True:
            next(findings)
    assert end.value.value.data_dir == "/srv/kvd"


@pytest.mark.parametrize(
    ("text", "words"),
    [
        (None, "No such file"),
        (b"\xff", PATH),
        ({"election-timeout": "x"}, "election-timeout"),
        ({"heartbeat-interval": 100, "election-timeout": 200}, "election-timeout"),
    ],
)
def test_config_error_that_would_prevent_startup_is_reported_as_a_problem(text, words):
    assert words in messages(text, Level.PROBLEM)[0]


def test_unknown_option_is_reported_as_warning():
    (line,) = messages({"no-such-option": 1}, Level.WARNING)
    assert (
        "unknown option 'no-such-option' is ignored" in line or "no-such-option" in line
    )


def test_unknown_option_stays_a_warning_when_another_option_is_invalid():
    both = {"no-such-option": 1, "election-timeout": "x"}
    assert len(messages(both, Level.WARNING)) == 1
    assert len(messages(both, Level.PROBLEM)) == 1


def test_loopback_peer_url_in_a_multi_host_cluster_is_reported_as_a_problem():
    text = cluster_config("127.0.0.1", "10.0.0.2", "10.0.0.3")
    (line,) = messages(text, Level.PROBLEM)
    assert line.startswith("m1: the advertised peer URL is a loopback address")


def test_check_warns_when_all_members_are_on_one_machine():
    text = cluster_config("127.0.0.1", "localhost", "127.0.0.1")
    text["initial-cluster"] = (
        "m1=http://127.0.0.1:2380,m2=http://localhost:2381,m3=http://127.0.0.1:2382"
    )
    assert messages(text, Level.PROBLEM) == []
    assert any("fail together" in line for line in messages(text, Level.WARNING))


def test_check_warns_about_an_even_number_of_members():
    text = cluster_config("10.0.0.1", "10.0.0.2")
    assert any(
        "2 voting members tolerate" in line for line in messages(text, Level.WARNING)
    )


def test_listening_on_all_interfaces_is_reported_as_a_warning():
    text = cluster_config("10.0.0.1", "10.0.0.2", "10.0.0.3")
    assert any(
        line.startswith(
            "listen-peer-urls: http://10.0.0.1:2380 is unencrypted and open"
        )
        for line in messages(text, Level.WARNING)
    )


def test_check_warns_if_https_peers_need_no_client_certificate():
    text = cluster_config(
        "10.0.0.1",
        "10.0.0.2",
        "10.0.0.3",
        **{
            "listen-peer-urls": "https://10.0.0.1:2380",
            "peer-transport-security": {"cert-file": "a.pem", "key-file": "a.key"},
        },
    )
    lines = messages(text, Level.WARNING)
    assert any(line.startswith("peer-client-cert-auth is off") for line in lines)


def test_initial_cluster_is_not_validated_for_existing_data_dir():
    # An existing member does not have to appear in initial-cluster.
    text = cluster_config("10.0.0.1", "10.0.0.2", "10.0.0.3") | {"name": "other"}
    assert messages(text, Level.PROBLEM)
    Path("data/member").mkdir(parents=True)
    Path("data/member/identity").touch()
    assert messages(text, Level.PROBLEM) == []
