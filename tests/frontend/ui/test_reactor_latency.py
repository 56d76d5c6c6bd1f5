"""Tests that browsing 100,000 keys does not block the reactor for long."""

from functools import partial

import pytest
from twisted.internet.task import Clock

from kvd.frontend.ui.change_summaries import change_count_of
from kvd.frontend.ui.endpoints import ListingQuery
from kvd.frontend.ui.events import EventListBuilder
from kvd.frontend.ui.search import encode_search_events, search_v2, search_v3
from kvd.frontend.ui.v2_tree import V2Tree
from kvd.frontend.ui.v3_tree import V3Tree
from kvd.frontend.ui.viewer import WHOLE_TREE, ReadableTree
from kvd.store.mvcc.machine import V3
from kvd.store.mvcc.records import encode_record
from kvd.store.v2.machine import V2
from kvd.store.v2.permissions import Permissions
from kvd.store.v2.tree import Directory, encode_file_node
from tests.admission import admission_control, ticking_clock
from tests.frontend.ui.page import UiPort
from tests.reactor_timing import longest_iteration_ms

NAMES = [f"key-{number * 7919 % 100_000:05}" for number in range(100_000)]
# The 5 ms budget plus noise from a busy machine. Real regressions take far longer.
ITERATION_LIMIT_MS = 15


@pytest.fixture(scope="module")
def v2():
    store = V2()
    directory = Directory(created=1, modified=1, expiration_ns=None, epoch=0)
    file = encode_file_node(b"v", created=1, modified=1, expiration_ns=None)
    for name in NAMES:
        directory.put(name, file)
    store.find("/").put("big", directory)
    return store


@pytest.fixture(scope="module")
def v3():
    store = V3()
    for name in sorted(NAMES):
        key = f"big/{name}".encode()
        record = encode_record(
            key, create_revision=2, mod_revision=2, version=1, value=b"v", lease=0
        )
        store._store.put(key, record, None)
    return store


def longest(make_steps):
    def run(measure_iteration):
        clock = Clock()
        done = admission_control(clock, ticking_clock(1)).scheduler.queue_generator(
            make_steps()
        )
        while not done.called:
            call = clock.calls.pop(0)
            measure_iteration(partial(call.func, *call.args))

    return longest_iteration_ms(run, limit=ITERATION_LIMIT_MS)


def searched(found):
    for _ in encode_search_events(found, None):
        yield


@pytest.mark.parametrize("options", [{}, {"after": "key-5"}, {"match": "77"}])
def test_listing_a_large_directory_does_not_block_the_reactor(v2, v3, options):
    query = ListingQuery("/big", **options)
    assert (
        longest(lambda: V2Tree(v2, int).list_children(query, WHOLE_TREE))
        < ITERATION_LIMIT_MS
    )
    query = ListingQuery("big/", **options)
    assert longest(lambda: V3Tree(v3).list_children(query)) < ITERATION_LIMIT_MS


def test_listing_filtered_by_permissions_does_not_block_the_reactor(v2):
    readable = ReadableTree(Permissions(("/big/key-1*", "/big/key-20000"), None))
    query = ListingQuery("/big")
    assert (
        longest(lambda: V2Tree(v2, int).list_children(query, readable))
        < ITERATION_LIMIT_MS
    )


@pytest.mark.parametrize("wanted", ["nothing", "big"])
def test_searching_a_large_store_does_not_block_the_reactor(v2, v3, wanted):
    def in_v2():
        yield from searched(search_v2(v2, wanted, "/", WHOLE_TREE))

    def in_v3():
        yield from searched(search_v3(v3, wanted.encode(), b""))

    assert longest(in_v2) < ITERATION_LIMIT_MS
    assert longest(in_v3) < ITERATION_LIMIT_MS


def test_summarizing_a_burst_of_changes_does_not_block_the_reactor():
    page = UiPort()
    for number in range(20_000):
        page.put_now(f"/{number % 300}/{number}/x", "v")
    page.changes.store_history("v2")

    def folded():
        lines = EventListBuilder("v2", limit=200, kinds="", single=False)
        for changes in page.changes.iter_newest_first("v2", below="/"):
            lines.add(changes)
            yield
        assert not lines.finish_page()
        assert sum(map(change_count_of, lines.found)) == 20_000

    assert longest(folded) < 3 * ITERATION_LIMIT_MS
