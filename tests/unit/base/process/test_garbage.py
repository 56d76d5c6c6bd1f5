"""The schedule of full garbage collections, on a model of a process."""

import pytest

from kvd.base.process.garbage import (
    GROWTH_BYTES_MIN,
    INTERVAL_SECONDS_MIN,
    YOUNG_MAX,
    FullCollections,
)

MIB = 1 << 20
STEP_SECONDS = 0.1


class Process:
    """A process whose allocator reuses freed memory, and keeps it until a trim."""

    def __init__(self, *, cost, live_bytes=100 * MIB, young_objects=0):
        self.cost, self.young_objects = cost, young_objects
        self.live_bytes = self.resident = self.peak = live_bytes
        self.now = self.worked = 0.0
        self.garbage_bytes = self.garbage_objects = 0
        self.collected_at = []
        self.schedule = FullCollections(
            seconds=lambda: self.now,
            trim_heap=self.trim,
            work_seconds=lambda: self.worked,
            resident=lambda: self.resident,
            collect=self.collect,
        )

    def trim(self):
        self.resident = self.live_bytes + self.garbage_bytes

    def collect(self):
        self.collected_at.append(self.now)
        self.now += self.cost
        self.worked += self.cost
        freed = self.garbage_objects + self.young_objects
        self.garbage_bytes = self.garbage_objects = 0
        return freed

    def run(self, seconds, *, size=0, objects=0, load=1):
        """Leave some garbage in each step, and return the number of collections."""
        before = len(self.collected_at)
        for _ in range(round(seconds / STEP_SECONDS)):
            self.now += STEP_SECONDS
            self.worked += load * STEP_SECONDS
            self.garbage_bytes += size
            self.garbage_objects += objects
            self.resident = max(self.resident, self.live_bytes + self.garbage_bytes)
            self.peak = max(self.peak, self.resident)
            self.schedule.collect_if_due()
        return len(self.collected_at) - before


def test_idle_process_runs_no_full_collections():
    assert Process(cost=0.001).run(600, load=0) == 0


def test_cheap_collections_run_several_times_a_second():
    count = Process(cost=0.001).run(30)
    assert 30 / (2 * INTERVAL_SECONDS_MIN) < count <= 30 / INTERVAL_SECONDS_MIN


@pytest.mark.parametrize("cost", [0.001, 0.005, 0.02, 0.1, 0.3])
@pytest.mark.parametrize("young_objects", [0, 2 * YOUNG_MAX])
def test_collections_that_free_little_old_garbage_take_little_cpu_time(
    cost, young_objects
):
    process = Process(cost=cost, young_objects=young_objects)
    process.run(1000)
    assert 0 < process.run(1000, size=100, objects=1) * cost <= 0.005 * 1000


def test_long_pauses_become_rare():
    process = Process(cost=0.15)
    process.run(600)
    assert process.run(600) <= 3


@pytest.mark.parametrize("cost", [0.002, 0.1])
@pytest.mark.parametrize("objects", [1, 5_000], ids=["large", "small"])
def test_memory_stays_level_whatever_the_size_of_the_garbage(cost, objects):
    process = Process(cost=cost)
    process.run(600)  # The interval is at its longest.
    process.run(600, size=MIB, objects=objects)
    assert process.peak <= process.live_bytes + GROWTH_BYTES_MIN + MIB


def test_collections_that_pay_off_shorten_the_interval():
    process = Process(cost=0.1)
    process.run(600)
    assert process.run(600, objects=1_000) > 100


def test_large_process_may_grow_by_an_eighth():
    process = Process(cost=0.1, live_bytes=800 * MIB)
    assert process.run(10, size=MIB, objects=1, load=0) == 0
    assert process.run(0.2, size=MIB, objects=1, load=0) == 1


def test_collections_take_at_most_a_tenth_of_the_time_under_any_flood():
    process = Process(cost=0.2)
    count = process.run(100, size=100 * MIB, objects=1_000_000)
    assert 0.05 * process.now < count * 0.2 <= 0.1 * process.now


def test_flood_of_live_requests_is_not_scanned_until_it_has_ended():
    process = Process(cost=0.001)
    process.run(1)
    process.schedule.client_bytes = lambda: 16 * MIB
    process.live_bytes += 48 * MIB
    assert process.run(30) == 0
    process.schedule.client_bytes = lambda: 0
    assert process.run(STEP_SECONDS) == 1


def test_garbage_is_bounded_while_clients_use_much_memory():
    process = Process(cost=0.1)
    process.schedule.client_bytes = lambda: 16 * MIB
    process.run(600, size=MIB, objects=1)
    assert process.peak <= process.live_bytes + 48 * MIB + GROWTH_BYTES_MIN + MIB


def test_lasting_client_memory_is_not_counted_twice():
    process = Process(cost=0.1)
    process.run(1)
    process.schedule.client_bytes = lambda: 64 * MIB
    process.live_bytes += 3 * 64 * MIB
    process.run(600, size=MIB, objects=1)
    assert process.peak <= process.live_bytes * 9 // 8 + MIB


def test_second_flood_is_not_scanned_either():
    process = Process(cost=0.1)
    process.run(1)
    process.schedule.client_bytes = lambda: 16 * MIB
    process.live_bytes += 80 * MIB
    assert process.run(1, load=0) == 1
    for client_bytes, growth in (0, -48 * MIB), (16 * MIB, 48 * MIB):
        process.schedule.client_bytes = lambda used=client_bytes: used
        process.live_bytes += growth
        process.trim()
        assert process.run(10, load=0) == 0


def test_unknown_resident_size_is_not_taken_for_growth():
    process = Process(cost=0.001)
    for resident in (100 * MIB, 0, 100 * MIB):
        process.resident = resident
        process.schedule.collect_if_due()
    assert process.collected_at == []
