"""Compares v3 watches with etcd."""

import pytest

from kvd.store.protobuf import messages as pb

from .v3_requests import compact, delete, get, put, txn
from .v3_sides import ExpectEventFor, ExpectResponses, Row, WatchSend

pytestmark = pytest.mark.oracle

NOPUT, NODELETE = "NOPUT", "NODELETE"


def watch(key, end="", call="w", **more):
    request = pb.WatchCreateRequest(key=key.encode(), range_end=end.encode(), **more)
    return WatchSend((pb.WatchRequest(create_request=request),), call)


def cancel(watch_id):
    request = pb.WatchCancelRequest(watch_id=watch_id)
    return WatchSend((pb.WatchRequest(cancel_request=request),))


PROGRESS = WatchSend((pb.WatchRequest(progress_request=pb.WatchProgressRequest()),))
ONE = ExpectResponses(1)
NOTHING = ExpectResponses(0)  # expect no response for a moment


def row(name, steps, deviation=""):
    """
    Build a row. ``steps`` is a list, or a function of the row's starting revision.
    """
    return Row(name, steps if callable(steps) else lambda _at: steps, deviation)


ROWS = [
    row(
        "one key, from now on",
        [
            put("a", "0"),
            watch("a"),
            ONE,
            put("a", "1"),
            ONE,
            put("b"),
            put("a", "1"),
            ONE,
            delete("a"),
            ONE,
            delete("a"),
            put("a", "2"),
            ONE,
        ],
    ),
    row(
        "a key range gets whole transactions",
        [
            watch("a", "c"),
            ONE,
            txn([], [put("b"), put("a"), put("c"), delete("x"), put("aa")]),
            ONE,
            txn([], [put("c"), get("a")]),
            txn([], [delete("a", "\0"), put("A")]),
            ONE,
            put("bb"),
            ONE,
        ],
    ),
    row("all keys from a start key", [watch("b", "\0"), ONE, put("a"), put("c"), ONE]),
    row("an empty start key is the lowest key", [watch("", "b"), ONE, put("a"), ONE]),
    row(
        "an empty key alone",
        [watch(""), ONE, put("a"), NOTHING, put("\0"), ONE],
    ),
    row(
        "with prev_kv",
        [
            watch("a", "c", prev_kv=True),
            ONE,
            put("a", "1"),
            ONE,
            put("a", "2"),
            ONE,
            put("b", "3"),
            ONE,
            delete("a", "c"),
            ONE,
        ],
    ),
    row(
        "without puts",
        [watch("a", filters=[NOPUT]), ONE, put("a"), delete("a"), ONE],
    ),
    row(
        "without deletions",
        [watch("a", filters=[NODELETE]), ONE, delete("a"), put("a"), ONE, delete("a")],
    ),
    row(
        "with both filters",
        [watch("a", filters=[NOPUT, NODELETE]), ONE, put("a"), delete("a"), NOTHING],
    ),
    row(
        "history first",
        lambda at: [
            put("a", "1"),
            put("b"),
            put("a", "2"),
            delete("a"),
            put("a", "3"),
            watch("a", start_revision=at + 2, prev_kv=True),
            ExpectResponses(2),
            put("a", "4"),
            ONE,
        ],
    ),
    row(
        "a future revision",
        lambda at: [
            watch("a", start_revision=at + 3),
            ONE,
            put("a", "1"),
            put("a", "2"),
            NOTHING,
            put("a", "3"),
            ONE,
        ],
    ),
    row(
        "a compacted revision",
        lambda at: [
            put("a", "1"),
            put("a", "2"),
            put("a", "3"),
            compact(at + 2),
            watch("a", start_revision=at + 1),
            ExpectResponses(2),
            watch("a"),
            ONE,
            put("a"),
            ONE,
        ],
    ),
    row(
        "from the compaction on",
        lambda at: [
            put("a", "1"),
            put("a", "2"),
            put("a", "3"),
            compact(at + 2),
            watch("a", start_revision=at + 2),
            ExpectResponses(2),
        ],
    ),
    row(
        "the record before the compaction",
        lambda at: [
            put("a", "1"),
            put("a", "2"),
            compact(at + 2),
            watch("a", start_revision=at + 2, prev_kv=True),
            ExpectResponses(2),
        ],
        deviation="etcd omits it, although it is available",
    ),
    row(
        "a deletion at the compaction",
        lambda at: [
            put("a", "1"),
            delete("a"),
            put("b"),
            compact(at + 2, physical=True),
            watch("a", start_revision=at + 2),
            ONE,
            put("a", "2"),
            ExpectEventFor(b"a"),
        ],
        deviation="etcd before 3.4.34 loses it",
    ),
    row(
        "watch IDs are sequential and unique",
        [
            watch("a"),
            ONE,
            watch("a"),
            ONE,
            cancel(0),
            ONE,
            watch("b"),
            ONE,
            watch("c", watch_id=4),
            ONE,
            watch("c"),
            ONE,
            watch("c"),
            ONE,
            cancel(4),
            ONE,
            watch("c", watch_id=4),
            ONE,
        ],
    ),
    row("an id in use", [watch("a", watch_id=7), ONE, watch("b", watch_id=7), ONE]),
    row("a negative id", [watch("a", watch_id=-3), ONE], deviation="-1 has a meaning"),
    row(
        "a negative revision",
        [watch("a", start_revision=-3), ONE],
        deviation="rejected, as since 3.4.38",
    ),
    row(
        "an empty key range does not affect other watchers",
        [watch("a"), ONE, watch("b", "a"), ONE, watch("b", "b"), ONE, put("a"), ONE],
    ),
    row(
        "nothing after a cancel",
        [watch("a"), ONE, cancel(0), ONE, put("a"), NOTHING, cancel(0), NOTHING],
    ),
    row("canceling an unknown ID gets no response", [cancel(5), NOTHING]),
    row(
        "an empty request", [WatchSend((pb.WatchRequest(),)), NOTHING, watch("a"), ONE]
    ),
    row("progress of a call without watchers", [PROGRESS, ONE]),
    row(
        "progress of watchers that are up to date",
        [watch("a"), ONE, put("b"), PROGRESS, ONE, put("a"), ONE, PROGRESS, ONE],
    ),
    row(
        "one response without fragments, up to 2 MiB",
        lambda at: [
            *[put("a", str(number) * 400_000) for number in range(5)],
            watch("a", start_revision=at + 1),
            ExpectResponses(2),
        ],
    ),
    row(
        "fragments",
        lambda at: [
            *[put("a", str(number) * 430_000) for number in range(5)],
            watch("a", start_revision=at + 1, fragment=True),
            ExpectResponses(3),
            put("a"),
            ONE,
        ],
        deviation="a response ends with a revision where it can",
    ),
    row(
        "a transaction in fragments",
        [
            txn([], [put(key, key * 500_000) for key in "abc"]),
            watch("a", "\0", fragment=True, prev_kv=True),
            ONE,
            txn([], [put(key, key * 500_000) for key in "cab"]),
            ExpectResponses(2),
        ],
    ),
    row(
        "keys deleted with their lease",
        [
            pb.LeaseGrantRequest(ID=78, TTL=1000),
            put("b", lease=78),
            put("a", lease=78),
            put("c", lease=78),
            put("c"),
            watch("a", "\0", prev_kv=True),
            ONE,
            pb.LeaseRevokeRequest(ID=78),
            ONE,
        ],
    ),
]


@pytest.mark.parametrize("row", ROWS, ids=[item.name for item in ROWS])
def test_v3_watches_match_etcd(row, v3_agree):
    v3_agree(row)
