"""Tests for counting key changes per second and per directory."""

from __future__ import annotations

from kvd.frontend.ui.change_rates import ChangeRates

NOW = 1_700_000_000


def add(rates, second, *directories):
    counts = rates.add(second * 1000, len(directories))
    for name in directories:
        counts[name] = counts.get(name, 0) + 1


def test_per_second_change_counts_are_kept_for_five_minutes():
    rates = ChangeRates()
    for second in range(NOW, NOW + 400):
        add(rates, second, *["/a"] * (second % 50 + 1))
    now = NOW + 399
    found = rates.changes_by_second(now)
    assert found[0] == (NOW + 100, (NOW + 100) % 50 + 1)
    assert len(found) == 300
    assert rates.changes_last_second(now) == (now - 1) % 50 + 1
    assert rates.changes_last_second(now + 5) == 0
    assert rates.changes_by_second(now + 299) == [found[-1]]
    assert ChangeRates().changes_last_second(now) == 0


def test_changes_without_a_timestamp_are_not_counted():
    rates = ChangeRates()
    add(rates, NOW, "/a")
    add(rates, NOW + 1, "/a", "/a")
    add(rates, 0, "a")
    assert rates.changes_by_second(NOW) == [(NOW, 1), (NOW + 1, 2)]


def test_busiest_directories_are_ranked_by_changes_in_the_last_minute_only():
    rates = ChangeRates()
    add(rates, NOW, "/old")
    add(rates, NOW + 50, "/queue", "/a/b", "/a/b", "/a", "/")
    add(rates, NOW + 70, *["/queue"] * 64)
    assert rates.busiest_directories(NOW + 70) == [
        ("/queue", 65),
        ("/a/b", 2),
        ("/a", 1),
        ("/", 1),
    ]
