"""The objects that the Helm chart renders."""

import json
import os
import shutil
import subprocess

import pytest
import yaml

from tests.long.kubernetes.control_plane import ROOT, run
from tests.long.kubernetes.release import (
    BASE,
    CHART,
    create_custom_resource_definitions,
    create_namespace,
)

BUILT_IN = (
    "tls.existingSecret=tls,auth.rootPasswordSecret=root,networkPolicy.enabled=true,"
    "networkPolicy.clients[0].podSelector.matchLabels.app=web,"
    "backup.url=s3://bucket/kvd,backup.credentialsSecret=aws,"
    "autopilot.existingSecret=own,podAntiAffinity=preferred,nodeSelector.disk=ssd,"
    "readReplicaCount=2,backup.restoreFrom=s3://bucket/old,"
    "service.type=LoadBalancer,service.loadBalancerSourceRanges={10.0.0.0/8},"
    "persistence.storageClass=fast,config.quota-backend-bytes=8589934592"
)
CUSTOM = (
    "tls.certManager.issuerRef.name=ca,metrics.serviceMonitor.enabled=true,"
    "metrics.prometheusRule.enabled=true,metrics.prometheusRule.labels.team=a"
)


def render(values):
    text = run("helm", "template", "kvd", CHART, "--set", BASE, "--set", values)
    objects = list(yaml.safe_load_all(text))
    by_name = {(it["kind"], it["metadata"]["name"]): it for it in objects}
    assert len(by_name) == len(objects)
    return by_name


@pytest.mark.parametrize("values", ["replicaCount=1", BUILT_IN, CUSTOM], ids=range(3))
def test_chart_passes_helm_lint(values):
    run("helm", "lint", "--strict", CHART, "--set", BASE, "--set", values)


@pytest.mark.parametrize(
    ("values", "message"),
    [
        ("replicaCount=2", "replicaCount"),
        ("replicas=3", "replicas"),
        ("readReplicaCount=-1", "readReplicaCount"),
        ("backup.url=file:///backups", "backup/url"),
        ("config.force-new-cluster=true", "its own cluster"),
        ("extraEnv[0].name=KVD_FORCE_NEW_CLUSTER", "its own cluster"),
        ("extraEnv[0].name=ETCD_FORCE_NEW_CLUSTER", "its own cluster"),
        ("config.default-force-new-cluster=true", "its own cluster"),
        ("extraEnv[0].name=KVD_DEFAULT_FORCE_NEW_CLUSTER", "its own cluster"),
        ("config.initial-cluster-state=", "an empty cluster"),
        ("extraEnv[0].name=KVD_INITIAL_CLUSTER_STATE", "an empty cluster"),
        ("config.initial-cluster-state=new", "an empty cluster"),
        (
            "extraEnv[0].name=KVD_INITIAL_CLUSTER_STATE,extraEnv[0].value=new",
            "an empty cluster",
        ),
        ("config.cluster-size=1", "remove cluster-size"),
        ("extraEnv[0].name=KVD_LISTEN_PEER_URLS", "remove listen-peer-urls"),
        ("image.digest=latest", "image/digest"),
        ("service.selector.app=web", "service/selector"),
        ("service.publishNotReadyAddresses=true", "service/publishNotReadyAddresses"),
        ("preflight.skipRevision=2", "remove preflight.skipRevision"),
        ("image.repository=", "set image.repository"),
        ("tls.existingSecret=a,tls.certManager.issuerRef.name=b", "not both"),
    ],
)
def test_chart_rejects_invalid_values(values, message):
    output = run("helm", "template", CHART, "--set", BASE, "--set", values, check=False)
    assert message in output.partition("Error:")[2]


def test_chart_installs_prometheus_alert_rules_and_a_monitor_for_every_member():
    objects = render(CUSTOM)
    alerts = yaml.safe_load((ROOT / "deploy/alerts.yml").read_text())
    assert objects["PrometheusRule", "kvd"]["spec"] == alerts
    monitor = objects["ServiceMonitor", "kvd"]["spec"]
    (service,) = (
        it
        for (kind, _), it in objects.items()
        if kind == "Service"
        and monitor["selector"]["matchLabels"].items()
        <= it["metadata"]["labels"].items()
    )
    assert service["spec"]["publishNotReadyAddresses"]
    assert service["metadata"]["labels"][monitor["jobLabel"]] == "kvd"


def test_api_server_accepts_the_chart_in_a_restricted_namespace(control_plane):
    create_namespace("validation")
    objects = list(render(BUILT_IN).values())
    for it in objects:
        it["metadata"]["namespace"] = "validation"
    command = ["kubectl", "create", "--dry-run=server", "--warnings-as-errors"]
    run(*command, "--validate=strict", "-f", "-", stdin=yaml.safe_dump_all(objects))


@pytest.mark.parametrize(
    ("values", "name", "value"),
    [
        ("replicaCount=3", "KVD_DEFAULT_AUTO_COMPACTION_RETENTION", "1h"),
        ("config.auto-compaction-retention=0", "KVD_AUTO_COMPACTION_RETENTION", "0"),
        (BUILT_IN, "KVD_QUOTA_BACKEND_BYTES", "8589934592"),
    ],
    ids=range(3),
)
def test_chart_passes_options_as_environment_variables(values, name, value):
    pod = render(values)["StatefulSet", "kvd"]["spec"]["template"]["spec"]
    assert {"name": name, "value": value} in pod["containers"][0]["env"]


def test_pod_labels_reach_all_pods_but_do_not_change_selectors():
    objects = render(f"{BUILT_IN},podLabels.team=a,podLabels.kvd-role=other")
    for (kind, _), it in objects.items():
        if kind in {"StatefulSet", "Job"}:
            labels = it["spec"]["template"]["metadata"]["labels"]
            assert labels.pop("team") == "a"
            assert kind == "Job" or it["spec"]["selector"]["matchLabels"] == labels


@pytest.mark.parametrize("prefix", ["KVD", "ETCD"])
def test_extra_variable_replaces_an_option_that_the_chart_sets(prefix):
    variable = {"name": f"{prefix}_TRUSTED_CA_FILE", "value": "/own"}
    values = ",".join(f"extraEnv[0].{key}={value}" for key, value in variable.items())
    pod = render(f"{BUILT_IN},{values}")["StatefulSet", "kvd"]["spec"]["template"][
        "spec"
    ]
    variables = pod["containers"][0]["env"]
    assert [it for it in variables if "D_TRUSTED_CA" in it["name"]] == [variable]


def test_etcd_variable_that_kvd_ignores_does_not_turn_the_backup_off():
    objects = render(f"{BUILT_IN},extraEnv[0].name=ETCD_BACKUP_URL,extraEnv[0].value=a")
    pod = objects["StatefulSet", "kvd"]["spec"]["template"]["spec"]
    fallback = {"name": "KVD_DEFAULT_BACKUP_URL", "value": "s3://bucket/kvd"}
    assert fallback in pod["containers"][0]["env"]


@pytest.mark.parametrize("source", ["value=existing", "valueFrom.secretKeyRef.key=a"])
def test_extra_variable_can_record_that_the_cluster_exists(source):
    render(f"extraEnv[0].name=KVD_INITIAL_CLUSTER_STATE,extraEnv[0].{source}")


def test_fullname_override_renames_all_objects():
    objects = render(f"{BUILT_IN},fullnameOverride=store")
    assert all(name.startswith("store") for _, name in objects)


def test_pods_get_no_api_access_without_rbac():
    objects = render("rbac.create=false")
    pod = objects["StatefulSet", "kvd"]["spec"]["template"]["spec"]
    assert ("Role", "kvd") not in objects
    assert not pod["automountServiceAccountToken"]
    assert "httpGet" in pod["containers"][0]["startupProbe"]


@pytest.fixture
def namespace(control_plane):
    """A namespace for releases whose pods never run."""
    name = f"objects-{os.urandom(3).hex()}"
    create_namespace(name)
    yield name
    run("kubectl", "-n", name, "delete", "statefulsets", "--all")


def deploy(namespace, values, chart=CHART):
    """Install or upgrade the release ``store``, and return Helm's output."""
    command = ["upgrade", "--install", "store", chart, "-n", namespace, "--no-hooks"]
    return run("helm", *command, "--set", values, check=False)


@pytest.mark.parametrize(
    ("before", "after"),
    [("", "store-kvd"), ("", "other"), ("store-kvd", ""), ("own", "other")],
)
def test_upgrade_cannot_change_the_name_or_the_labels(namespace, before, after):
    values = f"{BASE},readReplicaCount=1,fullnameOverride="
    assert "STATUS: deployed" in deploy(namespace, values + before)
    services = ("kubectl", "-n", namespace, "get", "services", "-o", "yaml")
    deployed = run(*services)
    assert f'Keep fullnameOverride="{before}"' in deploy(namespace, values + after)
    assert run(*services) == deployed
    assert "STATUS: deployed" in deploy(namespace, values + before)


def test_parent_chart_can_add_a_second_cluster_under_an_alias(namespace, tmp_path):
    shutil.copytree(CHART, tmp_path / "charts/kvd")
    chart = {"apiVersion": "v2", "name": "shop", "version": "1.0.0", "dependencies": []}
    values = []
    for alias in ("kvd-2", "kvd"):
        chart["dependencies"].append({"name": "kvd", "version": "*", "alias": alias})
        (tmp_path / "Chart.yaml").write_text(json.dumps(chart))
        values += [f"{alias}.image.repository=kvd", f"{alias}.fullnameOverride={alias}"]
        assert "STATUS: deployed" in deploy(namespace, ",".join(values), tmp_path)
    renamed = ",".join([*values, "kvd.fullnameOverride=other"])
    assert 'Keep fullnameOverride="kvd"' in deploy(namespace, renamed, tmp_path)


@pytest.mark.parametrize("is_owned", [False, True])
def test_upgrade_cannot_delete_the_owner_of_the_tls_secret(namespace, is_owned):
    create_custom_resource_definitions()
    deploy(namespace, f"{BASE},tls.certManager.issuerRef.name=ca")
    get_uid = ("get", "certificate", "store-kvd", "-o", "jsonpath={.metadata.uid}")
    owner = {"apiVersion": "cert-manager.io/v1", "kind": "Certificate"}
    owner |= {"name": "store-kvd", "uid": run("kubectl", "-n", namespace, *get_uid)}
    metadata = {"name": "store-kvd-tls", "ownerReferences": [owner] * is_owned}
    secret = {"apiVersion": "v1", "kind": "Secret", "metadata": metadata}
    run("kubectl", "-n", namespace, "create", "-f", "-", stdin=json.dumps(secret))
    output = deploy(namespace, f"{BASE},tls.existingSecret=store-kvd-tls")
    assert ("would delete the Secret" if is_owned else "STATUS: deployed") in output


def test_generated_secret_is_protected_from_helm_and_from_argo_cd():
    secret = render("replicaCount=3")["Secret", "kvd-autopilot"]
    assert secret["metadata"]["annotations"] == {
        "helm.sh/resource-policy": "keep",
        "argocd.argoproj.io/sync-options": "Prune=false",
    }


@pytest.mark.parametrize("storage_class", ["null", "", "fast"])
def test_preflight_expects_the_volumes_that_the_same_values_record(storage_class):
    objects = render(f"persistence.storageClass={storage_class}")
    (job,) = (it for (_, name), it in objects.items() if name.endswith("-preflight"))
    target = json.loads(job["spec"]["template"]["spec"]["containers"][0]["args"][1])
    recorded = objects["ConfigMap", "kvd-state"]["data"]["persistence"]
    assert target["persistence"] == recorded


def test_chart_can_have_a_version_with_a_commit_as_in_flux(namespace, tmp_path):
    run("helm", "package", CHART, "--version=1.2.3+0123abcd", "--destination", tmp_path)
    (package,) = tmp_path.iterdir()
    assert "STATUS: deployed" in deploy(namespace, BASE, package)
    assert "cannot change" in deploy(namespace, f"{BASE},fullnameOverride=a", package)


def test_kubernetes_expands_only_the_pod_name_in_an_option():
    objects = render("config.cors=a$$b$(HOME)$c,config.audit-log=/logs/$(POD_NAME)")
    (member,) = objects["StatefulSet", "kvd"]["spec"]["template"]["spec"]["containers"]
    values = {variable["name"]: variable.get("value") for variable in member["env"]}
    assert values["KVD_CORS"] == "a$$$$b$$(HOME)$$c"
    assert values["KVD_AUDIT_LOG"] == "/logs/$(POD_NAME)"
    assert values["KVD_NAME"] == "$(POD_NAME)"


def test_release_name_with_a_dot_needs_another_name_for_the_services():
    command = ["helm", "template", "my.rel", CHART, "--set", BASE]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert "set fullnameOverride" in done.stderr
    assert "name: store-members" in run(*command, "--set", "fullnameOverride=store")


def test_peer_port_is_closed_to_other_pods_by_default():
    own, others = render("replicaCount=3")["NetworkPolicy", "kvd"]["spec"]["ingress"]
    assert [*own] == ["from"]
    assert others == {"ports": [{"port": "client"}, {"port": "metrics"}]}
