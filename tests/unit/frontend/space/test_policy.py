"""The rules of ``decide_limits``, one row each. All sizes are in MiB."""

import pytest

from kvd.frontend.space.policy import Limits, Report, decide_limits

MIB = 1 << 20


def report(quota=400, peak=9000, disk=None):
    return Report(quota * MIB, peak * MIB, (disk or peak) * MIB)


def limits(own, quota, enforced, target, small_disks=(), inherited=0):
    sizes = (size * MIB for size in (own, quota, enforced, target))
    return Limits(*sizes, small_disks, inherited * MIB)


def decide(*voters, configured=400, inherited=0, live=10, used=10, **others):
    return decide_limits(
        limits(*[configured] * 4, inherited=inherited),
        dict(enumerate(voters, 1)),
        configured_bytes=configured * MIB,
        live_bytes=live * MIB,
        used_bytes=used * MIB,
        **{"member_id": 1, "is_explicit": False} | others,
    )


OK, FILLED, SMALL = report(), report(disk=50), report(50, peak=50)

# Each rule has the voters' reports, the situation of member 1, and its limits.
RULES = {
    "equal members": ([OK, OK, OK], {}, limits(400, 400, 400, 400)),
    "no voters yet": ([], {}, limits(400, 400, 400, 400)),
    "silent voters change nothing": ([OK, None, None], {}, limits(400, 400, 400, 400)),
    "one filled disk is ignored": ([FILLED, OK, OK], {}, limits(400, 400, 400, 400)),
    "two filled disks lower the target": (
        [OK, FILLED, FILLED],
        {},
        limits(400, 400, 400, 50, (2, 3)),
    ),
    "one of two voters is no majority": (
        [OK, FILLED],
        {},
        limits(400, 400, 400, 50, (2,)),
    ),
    "one small disk lowers the target": (
        [OK, OK, SMALL],
        {},
        limits(400, 400, 400, 50, (3,)),
    ),
    "a disk that just suffices is not small": (
        [report(peak=400)],
        {},
        limits(400, 400, 400, 400),
    ),
    "a small disk yields to the majority": (
        [SMALL, OK, OK],
        {},
        limits(50, 400, 400, 50, (1,)),
    ),
    "the example in the docstring": (
        [report(100, 900), report(400, 900), report(400, 900, 50)],
        {"configured": 100},
        limits(100, 400, 400, 100),
    ),
    "a minority does not raise the quota": (
        [OK, report(100), OK],
        {"configured": 100},
        limits(100, 100, 100, 100),
    ),
    "a majority does not lower the quota": (
        [OK, report(100), report(100)],
        {},
        limits(400, 400, 400, 400),
    ),
    "a majority does not raise the default quota": (
        [OK, report(8000), report(8000)],
        {"configured": 2048},
        limits(2048, 2048, 2048, 2048),
    ),
    "an explicit quota yields to nothing": (
        [SMALL, OK, OK],
        {"configured": 100, "is_explicit": True},
        limits(100, 100, 100, 50, (1,)),
    ),
    "a learner follows the voters' disks": (
        [SMALL, SMALL, OK],
        {"member_id": 4},
        limits(50, 50, 50, 50, (1, 2)),
    ),
    "inherited data earns the next step": (
        [OK],
        {"inherited": 600, "live": 600, "used": 600},
        limits(400, 768, 768, 400, inherited=600),
    ),
    "steps end at the default quota": (
        [OK],
        {"inherited": 3000, "live": 3000, "used": 3000},
        limits(400, 2048, 2048, 400, inherited=3000),
    ),
    "the step stays while the data barely fits": (
        [OK],
        {"inherited": 600, "live": 320, "used": 320},
        limits(400, 768, 768, 400, inherited=600),
    ),
    "the step goes once the data fits with headroom": (
        [OK],
        {"inherited": 600, "live": 319, "used": 319},
        limits(400, 400, 400, 400),
    ),
    "a lower quota waits for history to be freed": (
        [SMALL],
        {"used": 50},
        limits(50, 50, 400, 50, (1,)),
    ),
    "a lower quota applies once history fits": (
        [SMALL],
        {"used": 49},
        limits(50, 50, 50, 50, (1,)),
    ),
    "a lower quota does not wait for live data": (
        [SMALL],
        {"live": 50, "used": 60},
        limits(50, 50, 50, 50, (1,)),
    ),
}


@pytest.mark.parametrize("rule", RULES)
def test_limits_follow_from_the_reports_of_the_voters(rule):
    voters, situation, expected = RULES[rule]
    assert decide(*voters, **situation) == expected


@pytest.mark.parametrize(("live", "expected"), [(10, 100), (200, 250), (380, 400)])
def test_history_keeps_headroom_between_the_target_and_the_quota(live, expected):
    assert limits(100, 400, 400, 100).store_bytes_max(live * MIB) == expected * MIB
