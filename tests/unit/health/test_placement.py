"""What ``kvctl`` and the web UI say about members with ``avoid-leadership``."""

import pytest

from kvd.health.findings import Level
from kvd.health.health import check_cluster
from tests.unit.cli.kvctl.observations import healthy_observation


@pytest.mark.parametrize(
    ("avoiding", "expected"),
    [("m1", ["m1 leads although it has avoid-leadership"]), ("m2", []), ("", [])],
)
def test_only_a_leader_with_the_option_causes_a_warning(avoiding, expected):
    observations = [
        healthy_observation(
            name,
            state="leader" if name == "m1" else "follower",
            metrics={"kvd_avoids_leadership": int(name == avoiding)},
        )
        for name in ("m1", "m2", "m3")
    ]
    findings = [it for it in check_cluster(observations) if it.level is not Level.OK]
    assert [it.message for it in findings] == expected
    assert all(it.level is Level.WARNING for it in findings)
