"""Validates the files in ``deploy/`` and ``conf/`` with the tools that read them."""

from __future__ import annotations

import json
import re
import subprocess
import sys
from pathlib import Path

import pytest
import yaml

from kvd.config import Config
from kvd.server.options.load import load
from tests.integration.conftest import require
from tests.servers import missing_tools

ROOT = Path(__file__).parent.parent
DEPLOY = ROOT / "deploy"
MONITORING = (ROOT / "docs" / "monitoring.rst").read_text(encoding="utf-8")
ALERTS = yaml.safe_load((DEPLOY / "alerts.yml").read_text(encoding="utf-8"))
EXPRESSIONS = [rule["expr"] for group in ALERTS["groups"] for rule in group["rules"]]


def load_config(environ, path="") -> Config:
    """Load a configuration as a member does, and assert that it has no warnings."""
    flags = [("config-file", str(path))] if path else []
    found = load(
        flags=flags,
        environ=environ,
        read_file=lambda name: Path(name).read_bytes(),
        is_new=lambda _: True,
    )
    assert found.warnings == ()
    return found.config


def assert_one_cluster(members: list[Config]) -> None:
    """Assert that three members have unique names and the same initial cluster."""
    assert len({config.name for config in members}) == 3
    for member in members:
        assert member.initial_cluster == members[0].initial_cluster
        assert member.initial_cluster_token == members[0].initial_cluster_token
        urls = {url for name, url in _pairs(member) if name == member.name}
        assert urls == set(member.initial_advertise_peer_urls)


def _pairs(member: Config) -> list[tuple[str, str]]:
    return [(name, url) for name, urls in member.initial_cluster for url in urls]


def test_units_are_accepted_by_systemd(tmp_path):
    require(not missing_tools("systemd-analyze"), "systemd-analyze (Debian: systemd)")
    for unit in DEPLOY.glob("kvd*.*"):
        text = unit.read_text(encoding="utf-8")
        # systemd-analyze checks that the executable exists.
        text = text.replace("/opt/kvd/bin/kvd", sys.executable)
        (tmp_path / unit.name).write_text(text, encoding="utf-8")
    units = sorted(map(str, tmp_path.iterdir()))
    assert len(units) == 3
    done = subprocess.run(
        ["systemd-analyze", "verify", *units],
        capture_output=True,
        text=True,
        check=False,
    )
    ours = [line for line in done.stderr.splitlines() if "kvd" in line]
    assert (done.returncode, ours) == (0, [])


def promtool_accepts(rules, tmp_path) -> None:
    require(not missing_tools("promtool"), "promtool (Debian: prometheus)")
    path = tmp_path / "rules.yml"
    path.write_text(yaml.safe_dump(rules), encoding="utf-8")
    done = subprocess.run(
        ["promtool", "check", "rules", path],
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stderr


def test_alerts_are_accepted_by_prometheus(tmp_path):
    promtool_accepts(ALERTS, tmp_path)


def test_every_alert_is_documented_on_the_monitoring_page():
    shown = re.sub(r"\s+", " ", MONITORING)
    for expression in EXPRESSIONS:
        for part in expression.replace('up{job="kvd"}', "up").split(" or "):
            assert f"``{part}``" in shown


def test_dashboard_queries_only_existing_metrics(tmp_path):
    document = json.loads((DEPLOY / "dashboard.json").read_text(encoding="utf-8"))
    drawn = [
        target["expr"] for panel in document["panels"] for target in panel["targets"]
    ]
    assert len(drawn) > 10
    rules = [
        {"record": f"drawn:{number}", "expr": expression}
        for number, expression in enumerate(drawn)
    ]
    promtool_accepts({"groups": [{"name": "drawn", "rules": rules}]}, tmp_path)
    known = set(re.findall(r"^   \* - ``(\w+)``$", MONITORING, re.MULTILINE))
    named = re.findall(
        r"\b(?:etcd|kvd|process|os)_\w+", " ".join([*drawn, *EXPRESSIONS])
    )
    assert {name.removesuffix("_bucket") for name in named} <= known


@pytest.mark.parametrize("directory", ["cluster", "tls", "machines", "machines-tls"])
def test_example_config_files_bootstrap_one_cluster(directory):
    files = sorted((ROOT / "conf" / directory).glob("*.yml"))
    assert_one_cluster([load_config({}, path) for path in files])


def test_compose_services_bootstrap_one_cluster():
    document = yaml.safe_load((DEPLOY / "compose.yml").read_text(encoding="utf-8"))
    image = dict(
        re.findall(r"(KVD_\w+)=(\S+)", (DEPLOY / "Dockerfile").read_text("utf-8"))
    )
    members = []
    for name, service in document["services"].items():
        assert (DEPLOY / service["build"]["context"]).resolve() == ROOT
        assert (ROOT / service["build"]["dockerfile"]).exists()
        member = load_config(image | service["environment"])
        assert member.initial_advertise_peer_urls == (f"http://{name}:2380",)
        members.append(member)
    assert_one_cluster(members)


def test_dockerfile_copies_only_existing_files():
    text = (DEPLOY / "Dockerfile").read_text(encoding="utf-8")
    copied = re.findall(r"^COPY (?!--from)(.*) \S+$", text, re.MULTILINE)
    assert copied
    for line in copied:
        for name in line.split():
            assert (ROOT / name).exists(), name
