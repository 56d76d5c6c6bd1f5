"""Tests for the output and the exit status of ``kvctl status``."""

import json

import pytest

from kvd.cli.kvctl.commands.status import report
from tests.unit.cli.kvctl.fake_transport import make_context, run_command
from tests.unit.cli.kvctl.observations import (
    healthy_observation,
    unreachable_observation,
)

METRICS = {
    "etcd_debugging_mvcc_keys_total": 7,
    "etcd_mvcc_db_total_size_in_bytes": 2048,
}


def status(third, line="status"):
    leader = healthy_observation(state="leader", metrics=METRICS)
    observations = [third, healthy_observation("m2"), leader]
    return run_command(make_context(line), report, observations=observations)


def test_status_of_a_healthy_cluster_lists_the_members_by_name():
    result = status(healthy_observation("m3"))
    _, first, _, _, summary = result.out.splitlines()
    assert " ".join(first.split()) == "m1 am1 leader yes 7 2 kB 3.4.23 http://m1"
    assert summary.startswith("ok: 3 of 3 voting members are healthy")
    assert result.status == 0


@pytest.mark.parametrize(
    "third",
    [
        unreachable_observation(),
        healthy_observation("m3", healthy=False),
        healthy_observation("m3", store_is_full=True),
        healthy_observation("m3", cluster_id="other"),
    ],
)
def test_status_exits_with_5_and_gives_a_reason_if_a_member_is_in_trouble(third):
    result = status(third, "-o json status")
    document = json.loads(result.out)
    assert (result.status, document["healthy"]) == (5, False)
    assert len(document["messages"]) > 1


def test_status_escapes_control_characters():
    assert "\x1b" not in status(unreachable_observation("m\x1b", "\x1b[2J")).out


def test_status_exits_with_2_if_no_endpoint_responds(kvctl):
    result = kvctl("--endpoints", "unix:///nowhere", "status")
    assert result[:2] == (2, "")
    assert "unix:///nowhere: no such file" in result.err


@pytest.mark.parametrize(
    ("ignored", "state"), [("m3", "other history"), ("m2", "unreachable")]
)
def test_silent_member_that_a_peer_ignores_is_shown_with_another_history(
    ignored, state
):
    metrics = {f"kvd_history_differs{{To=a{ignored},name={ignored}}}": 1}
    observations = [healthy_observation(metrics=metrics), unreachable_observation("m3")]
    result = run_command(
        make_context("-o json status"), report, observations=observations
    )
    assert json.loads(result.out)["members"][1]["state"] == state
