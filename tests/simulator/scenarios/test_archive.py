"""Seeds of the backup archive's simulation pass, and find bugs that are put back."""

from collections import Counter

import pytest

from kvd.replica.archive import ownership, replay, timelines
from tests.simulator.archive.simulation import simulate

SEEDS = range(40)


def test_archive_seeds_pass_and_reach_every_kind_of_restore_and_rival():
    counts = sum(map(simulate, SEEDS), Counter())
    restores = {f"restored {it}" for it in ("latest", "time_ns", "revision")}
    assert restores | {"drill", "clone", "old clone", "empty", "expired"} <= set(counts)


def test_the_same_archive_seed_gives_the_same_result():
    assert simulate(1) == simulate(1)


def trust_the_wall_clock(monkeypatch):
    monkeypatch.setattr(timelines.Position, "has_same_clock", lambda *_: True)
    monkeypatch.setattr(replay, "_is_in_time_order", lambda *_: True)


def let_a_restored_cluster_write(monkeypatch):
    acquire = ownership.Tenure.acquire

    def acquire_or_take_over(tenure):
        source = tenure._source
        is_restored = source.v3.revision > 1000 and not source.cluster.archive_claims
        return tenure.take_over() if is_restored else acquire(tenure)

    monkeypatch.setattr(ownership.Tenure, "acquire", acquire_or_take_over)


def ignore_an_unreadable_base(monkeypatch):
    verify = timelines.verify_objects

    def verify_leniently(store, timeline):
        defect = verify(store, timeline)
        return "" if defect.endswith((".base", ".part")) else defect

    monkeypatch.setattr(timelines, "verify_objects", verify_leniently)


@pytest.mark.parametrize(
    ("plant", "violation"),
    [
        (trust_the_wall_clock, "wrong time"),
        (let_a_restored_cluster_write, r"a rival \(drill\) is writing"),
        (ignore_an_unreadable_base, "a healthy backup cannot be restored"),
    ],
)
def test_ordinary_archive_seeds_find_a_planted_bug(monkeypatch, plant, violation):
    plant(monkeypatch)
    with pytest.raises(AssertionError, match=violation) as caught:
        list(map(simulate, SEEDS))
    print(caught.value)
