"""A hash map behaves like a dict, shrinks, and is freed in batches."""

import tracemalloc
from random import Random

from kvd.base.hash_map import HashMap
from tests.support.sizes import sized


def test_hash_map_matches_a_dict():
    random, subject, model = Random(1), HashMap(), {}
    for number in range(10_000):
        key = b"%d" % random.randrange(3000)
        assert subject.get(key) == model.get(key)
        if number % 2:
            assert subject.pop(key) == model.pop(key, None)
        else:
            assert subject.put(key, number) == model.get(key)
            model[key] = number
    for key in model:
        assert subject
        subject.pop(key)
    assert not subject


def test_discarded_hash_map_is_freed_in_batches():
    subject = HashMap()
    for number in range(2500):
        subject.put(b"%d" % number, number)
    assert [subject.free_one_batch() for _ in range(3)] == [True, True, False]


def test_shrunken_hash_map_releases_the_memory_of_its_shards():
    keys = [b"%d" % number for number in range(sized(50_000, small=20_000))]

    def memory_of_first_keys(peak):
        tracemalloc.start()
        try:
            subject = HashMap()
            for key in keys[:peak]:
                subject.put(key, 1)
            for key in keys[3000:peak]:
                subject.pop(key)
            used, _ = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
        assert all(map(subject.get, keys[:3000]))
        return used

    assert memory_of_first_keys(len(keys)) < 2.5 * memory_of_first_keys(3000)
