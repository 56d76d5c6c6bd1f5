"""The life of a Helm release whose pods run the project's image."""

import json
import os
import re
import shutil
import time
from base64 import b64decode
from http.client import HTTPException

import pytest
import yaml

from tests.long.kubernetes.control_plane import ADDRESS, ROOT, run, wait_for
from tests.long.kubernetes.node import IMAGE, OTHER_DOMAIN, ctr
from tests.long.kubernetes.release import (
    BASE,
    CHART,
    ELECTION_SECONDS,
    PASSWORD,
    Intruder,
    Release,
    Writer,
    call,
    create_aws_secret,
    create_certificates,
    new_release,
    nothing_changes,
)
from tests.long.s3.seaweedfs import BUCKET, run_seaweedfs
from tests.support.polling import until
from tests.support.releases import PREVIOUS, upgrade_sources

VOTERS = ("kvd-0", "kvd-1", "kvd-2")


@pytest.fixture
def release(node, request):
    with new_release(node, request.node.name) as release:
        yield release


def assert_no_restarts(release):
    for pod in release.pods().values():
        assert pod.container["restartCount"] == 0, pod.container


def lose_the_leaders_volume(release):
    pod = release.leader()
    old_id = release.member_id(pod)
    release.lose_volumes(pod.name)
    release.settle(3)
    assert release.member_id(release.pods()[pod.name]) != old_id


def damage_a_follower(release, damage):
    """Apply ``damage`` to a data directory, and wait until its member is replaced."""
    leader = release.leader()
    pod = next(it for it in release.pods().values() if it != leader)
    old_id = release.member_id(pod)
    data = release.volume(pod.name) / "data"
    pod.signal("SIGSTOP")
    damage(data)
    copies = set(data.glob("set-aside/*"))
    pod.signal("SIGKILL")
    wait_for(lambda: set(data.glob("set-aside/*")) - copies, "data to be set aside")
    release.wait_for_log(pod.name, "joining the cluster")
    release.settle(3)
    assert release.member_id(pod) != old_id


def corrupt_the_wal(data):
    with open(max(data.glob("member/wal/*.wal")), "r+b") as segment:
        segment.seek(512)
        segment.write(b"\xff" * 64)


def lose_a_file_after_three_recoveries(data):
    for number in "123":
        (data / "set-aside" / number / "member").mkdir(parents=True)
    run("chown", "-R", f"--reference={data}", data)
    (data / "member/identity").unlink()


def test_default_release_keeps_its_secret_and_rejects_unsafe_upgrades(
    release, tmp_path
):
    release.install()
    release.settle(3)
    assert release.kvctl("put", "color", "red") == "OK\n"
    release.helm("test", "kvd")
    get_secret = ("get", "secret", "kvd-autopilot", "-o", "jsonpath={.data.secret}")
    secret = release.kubectl(*get_secret)
    release.upgrade("networkPolicy.enabled=false")
    assert release.kubectl(*get_secret) == secret
    budget = json.loads(release.kubectl("get", "pdb", "kvd", "-o", "json"))["status"]
    assert (budget["expectedPods"], budget["disruptionsAllowed"]) == (3, 1)

    create_certificates(release, tmp_path)
    with Writer(release) as writer, writer.step("rejected upgrades"):
        with nothing_changes(release):
            output = release.upgrade("replicaCount=1", check=False)
            assert "removing kvd-1, kvd-2 would cost the quorum" in output
            for values, reason in (
                ("config.snapshot-count=many", "snapshot-count: expected"),
                ("config.snapshot-cuont=1", "did you mean snapshot-count"),
            ):
                assert reason in release.upgrade(values, check=False)
            for values in ("tls.existingSecret=tls", "clusterDomain=example.org"):
                assert "has the peer URL" in release.upgrade(values, check=False)
        with release.pending("kvd-0"), nothing_changes(release):
            assert "not ready: kvd-0" in release.helm("test", "kvd", check=False)
            # The override applies to one upgrade, although --reuse-values keeps it.
            last = json.loads(release.helm("history", "kvd", "--output=json"))[-1]
            release.upgrade(f"preflight.skipRevision={last['revision'] + 1}")
            assert "not ready: kvd-0" in release.upgrade("podLabels.a=b", check=False)
        release.settle(3)


def test_preflight_passes_before_the_first_installation_as_argo_cd_requires(release):
    objects = yaml.safe_load_all(release.helm("template", "kvd", CHART, "--set", BASE))
    (job,) = (it for it in objects if it["metadata"]["name"].endswith("-preflight"))
    run("kubectl", "create", "--filename=-", stdin=json.dumps(job))
    release.kubectl("wait", "--for=condition=Complete", "--timeout=2m", "jobs", "--all")


def test_rollback_may_undo_a_broken_upgrade_but_not_return_to_one_member(release):
    release.install("replicaCount=1")
    with Writer(release) as writer:
        with writer.step("scale from 1 to 3"):
            release.upgrade("replicaCount=3")
            release.settle(3)
        with nothing_changes(release):
            output = release.helm("rollback", "kvd", "1", check=False)
            assert "would cost the quorum" in output
            pending = "status in (pending-rollback,pending-upgrade)"
            release.kubectl("delete", "secret", "-l", f"owner=helm,name=kvd,{pending}")
        with writer.step("broken upgrade and rollback"):
            release.upgrade("config.audit-log=/missing/audit.log")
            release.wait_for_log("kvd-2", "/missing")
            release.helm("rollback", "kvd", "2")
            release.settle(3)


def test_shrinking_is_rejected_until_the_remaining_pods_are_voters(release):
    release.install("replicaCount=5")
    release.settle(5)
    with Writer(release) as writer, writer.step("shrink with Pending pods"):
        with release.pending("kvd-0", "kvd-1"), nothing_changes(release):
            output = release.upgrade("replicaCount=3", check=False)
            assert "not ready voters: kvd-0, kvd-1" in output
        release.settle(5)
        with release.pending("kvd-3", "kvd-4"):
            assert "member remove" in release.upgrade("replicaCount=3", check=False)
            for member in release.members():
                if member["name"] in {"kvd-3", "kvd-4"}:
                    remove = ("member", "remove", f"{int(member['ID']):x}")
                    wait_for(lambda: "Removed" in release.kvctl(*remove), "the removal")
            release.upgrade("replicaCount=3")
            release.settle(3)


def test_any_three_of_five_pods_have_a_quorum_after_scaling_to_zero(release):
    release.install("replicaCount=5")
    release.settle(5)
    release.kubectl("scale", "statefulset/kvd", "--replicas=0")
    wait_for(lambda: not release.pods(), "all pods to stop")
    for name in ("kvd-0", "kvd-1"):
        release.node.set_volume_available(release.volume(name).name, is_available=False)
    release.kubectl("scale", "statefulset/kvd", "--replicas=5")
    members = wait_for(release.members, "a quorum")
    assert [it.get("isLearner") for it in members] == [None] * 5


def test_growth_that_gets_stuck_at_two_pods_can_be_rolled_back(release):
    release.kubectl("create", "quota", "two", "--hard=persistentvolumeclaims=2")
    release.install("replicaCount=1")
    with Writer(release) as writer, writer.step("stuck growth"):
        release.upgrade("replicaCount=3")
        wait_for(
            lambda: sum(it.is_ready for it in release.pods().values()) == 2, "kvd-1"
        )
        release.helm("rollback", "kvd", "1")
        release.settle(1)


def test_helm_can_take_the_size_back_after_kubectl_scale(release):
    release.install()
    release.settle(3)
    release.kubectl("scale", "statefulset/kvd", "--replicas=1")
    wait_for(lambda: len(release.pods()) == 1, "two pods to stop")
    release.kubectl("scale", "statefulset/kvd", "--replicas=3")
    release.settle(3)
    command = ("upgrade", "kvd", CHART, "--reuse-values", "--force-conflicts")
    release.helm(*command, "--set", "replicaCount=5")
    wait_for(lambda: len(release.pods()) == 5, "two more pods")


def test_upgrade_repairs_an_installation_that_never_started(release):
    release.install("replicaCount=1,image.tag=missing")
    release.upgrade("image.tag=test")
    release.settle(1)


@pytest.mark.parametrize(
    "mistake", ["auth.rootPasswordSecret=misspelled", "config.audit-log=/missing/log"]
)
def test_single_member_recovers_from_a_failed_upgrade(release, mistake):
    release.install("replicaCount=1")
    release.settle(1)
    release.kvctl("put", "color", "red")
    correction = f"{mistake.partition('=')[0]}="
    for repair in (
        lambda: release.helm("rollback", "kvd", "1"),
        lambda: release.upgrade(correction),
    ):
        old = release.pods()["kvd-0"]
        release.upgrade(mistake)
        wait_for(lambda: release.pods().get("kvd-0", old) != old, "a new pod")
        repair()
        release.settle(1)
        assert release.kvctl("get", "color") == "color\nred\n"


def test_failed_upgrade_can_be_rolled_back_after_all_pods_were_deleted(release):
    release.install()
    release.settle(3)
    release.kvctl("put", "color", "red")
    release.upgrade("autopilot.existingSecret=misspelled")
    release.kubectl("delete", "pod", *VOTERS)
    assert "replicaCount=3 first" in release.upgrade("replicaCount=1", check=False)
    release.helm("rollback", "kvd", "1")
    release.kubectl("delete", "pod", *VOTERS, "--ignore-not-found")
    release.settle(3)
    assert release.kvctl("get", "color") == "color\nred\n"


def test_generated_secret_survives_being_named_in_the_upgrade_of_the_chart(release):
    chart = ROOT / f"build/kubernetes/{PREVIOUS}/deploy/helm/kvd"
    release.install("replicaCount=1", chart)
    release.settle(1)
    release.upgrade("autopilot.existingSecret=kvd-autopilot")
    release.kubectl("get", "secret", "kvd-autopilot")
    release.kubectl("delete", "pod", "kvd-0")
    release.settle(1)


def colors(release):
    """Read a key from each pod to which the Service leads."""
    addresses = release.endpoints()
    return [
        b64decode(release.query(pod, "kv/range", key=b"color")["kvs"][0]["value"])
        for pod in release.pods().values()
        if pod.address in addresses
    ]


@pytest.mark.parametrize("kept", [b"new", b"old"])
def test_growth_onto_the_volumes_of_an_earlier_cluster_serves_one_store(release, kept):
    release.install()
    release.settle(3)
    release.kvctl("put", "color", "old")
    release.uninstall()
    release.kubectl("delete", "pvc", "data-kvd-0")
    release.install("replicaCount=1")
    release.settle(1)
    release.kvctl("put", "color", "new")

    def grow():
        release.upgrade("replicaCount=3")
        for name in VOTERS[1:]:
            release.wait_for_log(name, "belongs to another cluster than that of kvd-0")
        time.sleep(5 * ELECTION_SECONDS)  # The kubelet probes them meanwhile.
        assert colors(release) == [b"new"]

    grow()
    if kept == b"new":
        release.helm("rollback", "kvd", "1")
        release.settle(1)
        grow()
        with release.pending("kvd-0"):
            release.kubectl("delete", "pod", "kvd-1")
            release.wait_for_log("kvd-1", "belongs to another cluster")
            time.sleep(5 * ELECTION_SECONDS)
            assert not release.endpoints()
        wait_for(release.endpoints, "kvd-0 to return")
        assert colors(release) == [b"new"]
    emptied = VOTERS[1:] if kept == b"new" else VOTERS[:1]
    release.kubectl("delete", "--wait=false", *(f"pvc/data-{it}" for it in emptied))
    release.kubectl("delete", "pod", *emptied)
    release.settle(3)
    wait_for(lambda: colors(release) == [kept] * 3, lambda: colors(release))


def test_cluster_continues_from_the_snapshot_of_one_volume(release, tmp_path):
    def scale(size):
        release.kubectl("scale", "statefulset/kvd", f"--replicas={size}")
        wait_for(lambda: len(release.pods()) == size, f"{size} pods")

    release.install()
    release.settle(3)
    release.kvctl("put", "color", "old")
    assert colors(release) == [b"old"] * 3
    volume = release.volume("kvd-0")
    release.pods()["kvd-0"].signal("SIGSTOP")
    run("cp", "-a", volume / "data", tmp_path)
    release.pods()["kvd-0"].signal("SIGCONT")
    last = release.query(release.leader(), "kv/put", key=b"color", value=b"new")

    scale(0)
    release.kubectl("delete", "pvc", "data-kvd-1", "data-kvd-2")
    shutil.rmtree(volume / "data")
    run("cp", "-a", tmp_path / "data", volume)
    scale(1)
    release.wait_for_log("kvd-0", "starting member")
    release.kubectl("exec", "kvd-0", "--", "touch", "/var/lib/kvd/force-new-cluster")
    release.kubectl("delete", "pod", "kvd-0")
    scale(3)
    release.settle(3)
    release.helm("test", "kvd")
    assert colors(release) == [b"old"] * 3
    header = release.query(release.leader(), "kv/range", key=b"color")["header"]
    assert int(header["revision"]) > int(last["header"]["revision"])


def test_helm_test_fails_if_the_certificate_has_expired(release, tmp_path):
    create_certificates(release, tmp_path)
    release.install("replicaCount=1,tls.existingSecret=tls")
    release.wait_for_rollout(1)
    release.helm("test", "kvd")
    release.upgrade("tls.existingSecret=expired")
    release.wait_for_rollout(1)
    assert "has expired" in release.helm("test", "kvd", check=False)


def test_rollout_of_a_one_way_certificate_stops_at_the_first_pod(release, tmp_path):
    release.tls = create_certificates(release, tmp_path)
    release.install("tls.existingSecret=tls")
    release.settle(3)
    before = release.pods()
    with Writer(release) as writer, writer.step("one-way certificate"):
        release.upgrade("tls.existingSecret=one-way")
        wait_for(lambda: release.pods().get("kvd-2") != before["kvd-2"], "a new pod")
        release.wait_for_log("kvd-2", "starting member")
        time.sleep(10 * ELECTION_SECONDS)
        ready = [pod for pod in release.pods().values() if pod.is_ready]
        assert ready == [before["kvd-0"], before["kvd-1"]]
        release.helm("rollback", "kvd", "1")
        release.settle(3)


def test_read_replicas_join_behind_their_own_service_and_never_vote(release, tmp_path):
    release.tls = create_certificates(release, tmp_path)
    release.install("tls.existingSecret=tls,readReplicaCount=1")
    release.settle(3)
    voters = release.pods()
    release.upgrade("readReplicaCount=2")
    wait_for(lambda: len(release.endpoints("kvd-replica")) == 2, "two ready replicas")
    assert release.pods() == voters
    assert release.endpoints() == {pod.address for pod in voters.values()}
    budget = json.loads(release.kubectl("get", "pdb", "kvd", "-o", "json"))["status"]
    assert budget["expectedPods"] == 3
    endpoint = f"https://kvd-replica.{release.namespace}.svc.cluster.local:2379"
    assert release.kvctl("--endpoints", endpoint, "put", "color", "red") == "OK\n"
    lose_the_leaders_volume(release)  # No replica may take the lost voter's place.
    for name in ("kvd-replica-0", "kvd-replica-1"):
        found = release.query(
            release.pods("read-replica")[name], "kv/range", key=b"color"
        )
        assert b64decode(found["kvs"][0]["value"]) == b"red"
    assert len(release.members()) == 5


def test_release_with_tls_and_auth_scales_recovers_and_upgrades_under_load(
    release, tmp_path
):
    release.tls = create_certificates(release, tmp_path)
    release.install("tls.existingSecret=tls,auth.rootPasswordSecret=root")
    release.settle(3)
    assert "permission denied" in release.kvctl("put", "color", "red")
    assert release.kvctl("--user", f"root:{PASSWORD}", "put", "color", "red") == "OK\n"
    (digest,) = re.findall(r"sha256:\w+", ctr("images", "list", f"name=={IMAGE}:test"))
    ctr("images", "tag", f"{IMAGE}:test", f"{IMAGE}@{digest}")
    with Writer(release) as writer:
        for size in (5, 3):
            with writer.step(f"scale to {size}"):
                release.upgrade(f"replicaCount={size}")
                release.settle(size)
        with writer.step("lost volume"):
            lose_the_leaders_volume(release)
        with writer.step("corrupt WAL"):
            damage_a_follower(release, corrupt_the_wal)
        with writer.step("rolling upgrade"):
            release.upgrade(f"image.tag=missing,image.digest={digest}")
            release.settle(3)
    assert max(writer.pauses.values()) <= 2, writer.pauses


def test_autopilot_can_be_turned_on_in_an_existing_cluster(release):
    release.install("config.autopilot=false")
    release.settle(3)
    with Writer(release) as writer, writer.step("turn autopilot on"):
        assert "needs autopilot" in release.upgrade("replicaCount=5", check=False)
        release.upgrade("config.autopilot=true")
        release.settle(3)
        damage_a_follower(release, lose_a_file_after_three_recoveries)


def test_probes_tolerate_a_slow_start_and_a_long_wait_for_peers(release):
    # The liveness probe alone would allow 60 seconds.
    script = """import os, time
if os.environ["POD_NAME"] == "kvd-0":
    time.sleep(75)
    print("slept", flush=True)"""
    file = f"--from-literal=sitecustomize.py={script}"
    release.kubectl("create", "configmap", "slow", file)
    release.install(
        "extraEnv[0].name=PYTHONPATH,extraEnv[0].value=/slow,"
        "extraVolumes[0].name=slow,extraVolumes[0].configMap.name=slow,"
        "extraVolumeMounts[0].name=slow,extraVolumeMounts[0].mountPath=/slow,"
        "service.type=NodePort"
    )
    # The sleep must not count against the timeout of the rollout.
    release.wait_for_log("kvd-0", "slept")
    release.settle(3)
    assert_no_restarts(release)
    (port,) = release.api.get(f"{release.path}/services/kvd")["spec"]["ports"]
    run("curl", "--fail", f"http://{ADDRESS}:{port['nodePort']}/readyz")


def test_survivor_of_a_lost_quorum_rebuilds_the_cluster_with_authentication(release):
    release.password = PASSWORD
    release.install("replicaCount=5,auth.rootPasswordSecret=root")
    release.settle(5)
    # Only the leader is certain to have every acknowledged write.
    survivor = release.leader().name
    lost = [name for name in release.pods() if name != survivor][:3]
    marker = "/var/lib/kvd/force-new-cluster"
    with Intruder(release), Writer(release) as writer:
        with writer.step("lost quorum"):
            release.lose_volumes(*lost)
            release.wait_for_log(lost[0], "no leader has responded")
            metrics = f"{release.path}/pods/{survivor}:2381/proxy/metrics"
            assert "committed_total" in release.kubectl("get", "--raw", metrics)
            release.kubectl("exec", survivor, "--", "touch", marker)
            release.kubectl("delete", "pod", survivor)
            release.settle(5)
        release.wait_for_log(survivor, "force-new-cluster")
        assert not (release.volume(survivor) / "force-new-cluster").exists()
        with writer.step("forgotten marker"):
            release.kubectl("exec", lost[0], "--", "touch", "-d", "-1 hour", marker)
            release.kubectl("delete", "pod", lost[0])
            release.settle(5)
        release.wait_for_log(lost[0], "ready to serve")
        assert "force-new-cluster" not in release.log(lost[0])


def test_release_without_a_backup_bootstraps_only_once(release):
    release.password = PASSWORD
    release.install("replicaCount=1,readReplicaCount=1,auth.rootPasswordSecret=root")
    release.settle(1)
    release.wait_for_log("kvd-replica-0", "joining the cluster")
    with Intruder(release), release.pending("kvd-replica-0"):
        release.lose_volumes("kvd-0")
        release.wait_for_log("kvd-0", "no voter has any data")
    release.helm("uninstall", "kvd")
    release.kubectl("delete", "pvc", "--all")
    release = Release(release.node, release.namespace)  # without root's token
    release.install("replicaCount=1")
    release.settle(1)
    assert release.kvctl("put", "color", "red") == "OK\n"


def with_kubectl_apply(release, values, _):
    release.apply(release.helm("template", "kvd", CHART, "--set", values))


def with_kustomize(release, values, directory):
    rendered = release.helm("template", "kvd", CHART, "--set", values)
    (directory / "kvd.yaml").write_text(rendered)
    (directory / "kustomization.yaml").write_text("resources: [kvd.yaml]")
    release.kubectl("apply", "--server-side", "--kustomize", directory)


def as_a_subchart_under_a_quota(release, values, directory):
    if not (directory / "charts").exists():
        hard = "limits.cpu=4,limits.memory=2Gi,requests.cpu=1,requests.memory=2Gi"
        release.kubectl("create", "quota", "all", f"--hard={hard}")
        shutil.copytree(CHART, directory / "charts/kvd")
    dependency = {"name": "kvd", "version": "*", "condition": "kvd.enabled"}
    chart = {"apiVersion": "v2", "name": "shop", "version": "1.0.0"}
    (directory / "Chart.yaml").write_text(
        json.dumps(chart | {"dependencies": [dependency]})
    )
    values += ",enabled=true,fullnameOverride=kvd"
    values += ",resources.limits.cpu=1,resources.limits.memory=512Mi"
    nested = ",".join(f"kvd.{value}" for value in values.split(","))
    release.helm("upgrade", "--install", "shop", directory, "--set", nested)


def assert_waits_after_losing_all_volumes(release):
    release.lose_volumes(*VOTERS)
    for name in VOTERS:
        release.wait_for_log(name, "no voter has any data")
    assert not any(pod.is_ready for pod in release.pods().values())


@pytest.mark.parametrize(
    "deploy", [with_kubectl_apply, with_kustomize, as_a_subchart_under_a_quota]
)
def test_cluster_is_never_open_or_silently_empty(release, deploy, tmp_path):
    release.password = PASSWORD
    values = release.values("auth.rootPasswordSecret=root")
    with Intruder(release):
        deploy(release, values, tmp_path)
        release.settle(3)
        with Writer(release) as writer, writer.step("second deployment"):
            deploy(release, f"{values},config.log-level=info", tmp_path)
            release.settle(3)
        assert_waits_after_losing_all_volumes(release)
        # The guide's way to start without data.
        patch = '{"data": {"initial-cluster-state": null}}'
        release.kubectl("patch", "configmap/kvd-state", "--patch", patch)
        release.kubectl("delete", "pod", *VOTERS)
        release.settle(3)


@pytest.mark.parametrize("version", upgrade_sources())
def test_release_of_an_earlier_chart_upgrades_under_load(release, version):
    release.password = PASSWORD
    chart = ROOT / f"build/kubernetes/{version}/deploy/helm/kvd"
    release.install(
        f"auth.rootPasswordSecret=root,image.repository={IMAGE}-{version}", chart
    )
    release.settle(3)
    with Intruder(release):
        with Writer(release) as writer, writer.step(f"upgrade from {version}"):
            release.upgrade(f"image.repository={IMAGE}")
            release.settle(3)
        state = release.api.get(f"{release.path}/configmaps/kvd-state")["data"]
        assert state["initial-cluster-state"] == "existing"
        assert_waits_after_losing_all_volumes(release)


def test_image_replaces_etcd_in_an_ordinary_statefulset(release):
    release.password = PASSWORD
    manifests = (ROOT / "tests/long/kubernetes/etcd.yaml").read_text()
    manifests = manifests.replace("NAMESPACE", release.namespace)
    with Intruder(release):
        release.apply(manifests)
        release.settle(3)
        with Writer(release) as writer, writer.step("new pods"):
            release.kubectl(
                "set", "env", "statefulset/kvd", "ETCD_INITIAL_CLUSTER_STATE=existing"
            )
            release.settle(3)
        assert (release.volume("kvd-0") / "default.etcd/member").exists()
        release.kubectl(
            "exec", "kvd-0", "--", "etcdctl", f"--user=root:{PASSWORD}", "get", "a"
        )
        release.lose_volumes(*VOTERS)
        for name in VOTERS:
            release.wait_for_log(name, "cannot fetch cluster info")


@pytest.fixture
def archive(release, tmp_path):
    """The URL of an empty archive, whose credentials are in the Secret ``aws``."""
    with run_seaweedfs(tmp_path, ADDRESS) as endpoint:
        create_aws_secret(release, endpoint)
        yield f"s3://{BUCKET}/kvd"


def wait_for_backup(release):
    url = f"http://{release.leader().address}:2381/metrics"
    written_at = time.monotonic()

    def is_backed_up():
        age_seconds = time.monotonic() - written_at
        metrics = dict(re.findall(r"\nkvd_backup_(\w+) (.*)", run("curl", url)))
        has_succeeded = float(metrics["last_success_timestamp_seconds"]) > 0
        return has_succeeded and float(metrics["lag_seconds"]) < age_seconds

    wait_for(is_backed_up, "the backup")


def test_empty_cluster_waits_beside_its_archive_until_one_value_restores_it(
    release, archive
):
    release.password = PASSWORD
    release.install(
        "auth.rootPasswordSecret=root,readReplicaCount=1,"
        f"backup.url={archive},backup.credentialsSecret=aws"
    )
    release.settle(3)
    alice = {"name": "alice", "password": "secret"}
    release.query(release.leader(), "auth/user/add", **alice)
    before = release.query(release.leader(), "kv/put", key=b"before")["header"]
    wait_for_backup(release)
    with Intruder(release), release.pending("kvd-replica-0"):
        release.lose_volumes(*VOTERS)
        for name in VOTERS:
            release.wait_for_log(name, "restore-from")
        release.upgrade(f"backup.restoreFrom={archive}")
        release.settle(3)
        after = release.query(release.leader(), "kv/put", key=b"after")["header"]
        assert int(after["revision"]) > int(before["revision"])
        wait_for_backup(release)
        # The restored cluster has taken over the archive, and the value is still set.
        release.lose_volumes(*VOTERS)
        release.settle(3)
    # The replica returns with data of the lost cluster, which must not block joins.
    release.wait_for_log("kvd-replica-0", "recovered from disk")
    lose_the_leaders_volume(release)
    for pod in release.pods().values():
        found = release.query(pod, "kv/range", key=b"a", range_end=b"z")["kvs"]
        assert [b64decode(it["key"]) for it in found] == [b"after", b"before"]
        with release.connect(pod.address, 30) as connection:
            assert call(connection, "auth/authenticate", **alice)["token"]


def test_backup_continues_after_a_move_to_tls_and_to_another_domain(
    release, archive, tmp_path
):
    def reinstall(values):
        saved = tmp_path / "my-values.yaml"
        release.helm("test", "kvd")
        assert "matches the cluster" in release.kvctl("backup", "verify", archive)
        saved.write_text(release.helm("get", "values", "kvd", "-o", "yaml"))
        release.helm("uninstall", "kvd", "--wait")
        release.kubectl(
            "delete",
            "pvc",
            "-l",
            "app.kubernetes.io/name=kvd,app.kubernetes.io/instance=kvd",
        )
        values += f",backup.restoreFrom={archive}"
        release.helm("install", "kvd", CHART, "--wait", "-f", saved, "--set", values)
        release.settle(3)

    release.install(f"backup.url={archive},backup.credentialsSecret=aws")
    release.settle(3)
    release.kvctl("put", "color", "plain")

    release.tls = create_certificates(release, tmp_path)
    reinstall("tls.existingSecret=tls")
    assert colors(release) == [b"plain"] * 3
    release.kvctl("put", "color", "tls")
    wait_for_backup(release)  # The host names are the same, so this needs no command.

    release.tls = None
    reinstall(f"tls.existingSecret=,clusterDomain={OTHER_DOMAIN}")
    assert colors(release) == [b"tls"] * 3
    assert "belongs to another cluster" in release.helm("test", "kvd", check=False)
    release.kvctl("backup", "take-over")
    release.kvctl("put", "color", "moved")
    reinstall("clusterDomain=cluster.local")
    assert colors(release) == [b"moved"] * 3


def test_helm_test_fails_if_the_backup_is_not_deployed_or_misspelled(release, archive):
    backup = f"backup.url={archive},backup.credentialsSecret=aws"
    release.install("replicaCount=1")
    release.settle(1)
    release.upgrade(f"{backup},clusterDomain={OTHER_DOMAIN}", check=False)
    assert "runs without backup.url" in release.helm("test", "kvd", check=False)
    release.upgrade(backup)
    release.settle(1)
    release.helm("test", "kvd")
    release.upgrade("backup.url=s3://misspelled/kvd")
    release.settle(1)
    assert "backup is not working" in release.helm("test", "kvd", check=False)


def test_full_store_rejects_writes_and_stays_within_the_memory_limit(release):
    release.install("resources.limits.memory=512Mi")
    release.settle(3)
    leader = release.leader()
    with pytest.raises(HTTPException, match="database space exceeded"):
        for number in range(400):
            release.query(
                leader, "kv/put", key=b"large%d" % number, value=os.urandom(10**6)
            )
    assert_no_restarts(release)
    release.kubectl("delete", "pod", leader.name)
    release.settle(3)
    assert_no_restarts(release)
    lose_the_leaders_volume(release)
    leader = release.leader()
    release.query(leader, "kv/deleterange", key=b"large", range_end=b"largf")
    until(lambda: not release.query(leader, "maintenance/alarm").get("alarms"))
    assert release.kvctl("put", "color", "red") == "OK\n"
    assert_no_restarts(release)
