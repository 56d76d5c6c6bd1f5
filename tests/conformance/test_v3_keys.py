"""Compares v3 ranges, puts, deletes, transactions and compactions with etcd."""

import pytest

from kvd.store.protobuf import messages as pb

from .v3_requests import (
    ASCEND,
    CREATE,
    DESCEND,
    EQUAL,
    GREATER,
    KEY,
    LEASE,
    LESS,
    MOD,
    NOT_EQUAL,
    VALUE,
    VERSION,
    compact,
    compare,
    delete,
    get,
    put,
    txn,
)
from .v3_sides import Row

pytestmark = pytest.mark.oracle


def sample_puts(_at):
    """
    Return puts of keys that sort differently by each of the five sort targets.

    The key ``c`` is created twice.
    """
    return [
        put("c", "old"),
        put("a", "9"),
        put("b", "5"),
        delete("c"),
        put("d", "7"),
        put("c", "1"),
        put("a", "8"),
        put("a", "8"),
        put("b", "6"),
    ]


def row(name, steps, deviation=""):
    """
    Build a row. ``steps`` is a list, or a function of the row's starting revision.
    """
    return Row(name, steps if callable(steps) else lambda _at: steps, deviation)


def row_with_sample_keys(name, steps, deviation=""):
    """
    Build a row that first writes the sample keys, ending at the base revision + 9.
    """
    return row(
        name,
        lambda at: sample_puts(at) + (steps(at) if callable(steps) else steps),
        deviation,
    )


RANGES = [
    row_with_sample_keys("one key", [get("a"), get("0"), get("a", keys_only=True)]),
    row_with_sample_keys("one key, counted only", [get("a", count_only=True)]),
    row_with_sample_keys("a key range excludes its end", [get("a", "c")]),
    row_with_sample_keys(
        "all keys from a start key", [get("b", "\0"), get("\0", "\0"), get("z", "\0")]
    ),
    row_with_sample_keys(
        "a key range whose end precedes its start", [get("c", "a"), get("b", "b")]
    ),
    row_with_sample_keys("an empty key is rejected", [get(""), get("", "\0")]),
    row_with_sample_keys(
        "a limit sets the more flag",
        [get("a", "\0", limit=limit) for limit in (-1, 0, 1, 3, 4, 5)],
    ),
    row_with_sample_keys(
        "a limit does not affect the count", [get("a", "\0", limit=2, count_only=True)]
    ),
    row_with_sample_keys("keys only", [get("a", "\0", keys_only=True)]),
    row_with_sample_keys("serializable reads", [get("a", "\0", serializable=True)]),
    row_with_sample_keys(
        "every sort target in every order",
        [
            get("a", "\0", sort_target=target, sort_order=order)
            for target in (KEY, VERSION, CREATE, MOD, VALUE)
            if target != VERSION
            for order in (0, ASCEND, DESCEND)
        ],
    ),
    row_with_sample_keys(
        "versions in order",
        [
            get("a", "c", sort_target=VERSION, sort_order=order)
            for order in (0, ASCEND, DESCEND)
        ],
    ),
    row_with_sample_keys(
        "the last created key",
        [get("a", "\0", sort_target=CREATE, sort_order=DESCEND, limit=1)],
    ),
    row_with_sample_keys(
        "values are sorted before keys_only omits them",
        [get("a", "\0", sort_target=VALUE, sort_order=DESCEND, keys_only=True)],
    ),
    row_with_sample_keys(
        "revision filters have inclusive bounds",
        lambda at: [
            get("a", "\0", **{name: at + revision})
            for name in (
                "min_mod_revision",
                "max_mod_revision",
                "min_create_revision",
                "max_create_revision",
            )
            for revision in (1, 5, 6, 8, 9, 20)
        ],
    ),
    row_with_sample_keys(
        "a filter, a sort and a limit",
        lambda at: [
            get("a", "\0", min_mod_revision=at + 6, limit=limit, sort_order=DESCEND)
            for limit in (1, 3, 4)
        ],
    ),
    row_with_sample_keys(
        "every retained revision",
        lambda at: [get("\0", "\0", revision=at + number) for number in range(10)],
    ),
    row_with_sample_keys(
        "compacted and future revisions",
        lambda at: [get("a", revision=number) for number in (1, at - 1, at + 10, -5)],
    ),
    row(
        "an unknown sort order",
        [get("a", sort_order=7)],
        deviation="rejected since 3.6",
    ),
]

PUTS = [
    row("a new key, and its next version", [put("a", "1"), put("a", "1"), get("a")]),
    row(
        "prev_kv returns the previous record",
        [put("a", "1", prev_kv=True), put("a", prev_kv=True)],
    ),
    row("an empty key is rejected", [put("", "1")]),
    row(
        "ignore_value keeps the value",
        [
            put("a", "1"),
            put("a", ignore_value=True, prev_kv=True),
            get("a"),
            put("a", "2", ignore_value=True),
            put("b", ignore_value=True),
        ],
    ),
    row(
        "ignore_lease keeps the lease",
        [
            pb.LeaseGrantRequest(ID=77, TTL=1000),
            put("a", "1", lease=77),
            put("a", "2", ignore_lease=True),
            get("a"),
            put("a", "3"),
            get("a"),
            put("a", "3", ignore_lease=True, lease=77),
            put("b", ignore_lease=True),
            pb.LeaseRevokeRequest(ID=77),
        ],
    ),
    row("a lease that does not exist", [put("a", lease=4711), get("a")]),
    row(
        "an empty key is reported before an ignore_value error",
        [put("", "1", ignore_value=True), put("a", "1", ignore_value=True, lease=1)],
    ),
    row(
        "a request that is too large",
        [put("a", "x" * 1572864), put("a", "x" * 1572800), delete("a")],
    ),
]

DELETIONS = [
    row_with_sample_keys("one key", [delete("a"), delete("a"), get("a")]),
    row_with_sample_keys(
        "a key range", [delete("a", "c", prev_kv=True), get("a", "\0")]
    ),
    row_with_sample_keys("a delete of all keys", [delete("\0", "\0"), get("\0", "\0")]),
    row_with_sample_keys(
        "a delete that matches no keys",
        [delete("x"), delete("c", "a"), delete("x", "y", prev_kv=True)],
    ),
    row("an empty key is rejected", [delete(""), delete("", "\0")]),
]

COMPARISONS = [
    row_with_sample_keys(
        "each target with each result",
        lambda at: [
            txn([compare("a", target, result, value)])
            for target, values in (
                (VERSION, (2, 3, 4)),
                (CREATE, (at + 1, at + 2, at + 3)),
                (MOD, (at + 7, at + 8, at + 9)),
                (LEASE, (-1, 0, 1)),
                (VALUE, (b"7", b"8", b"9", b"", b"88")),
            )
            for result in (EQUAL, GREATER, LESS, NOT_EQUAL)
            for value in values
        ],
    ),
    row(
        "a compare of a missing key",
        [
            txn([compare("a", target, result, value)])
            for target, values in (
                (VERSION, (-1, 0, 1)),
                (CREATE, (0, 1)),
                (MOD, (0, 1)),
                (LEASE, (0, 1)),
                (VALUE, (b"", b"1")),
            )
            for result in (EQUAL, GREATER, LESS, NOT_EQUAL)
            for value in values
        ],
    ),
    row_with_sample_keys(
        "every key of a key range",
        [
            txn([compare("a", VERSION, GREATER, 0, end="\0")]),
            txn([compare("a", VERSION, GREATER, 1, end="\0")]),
            txn([compare("a", VERSION, GREATER, 1, end="c")]),
            txn([compare("x", VERSION, EQUAL, 0, end="y")]),
            txn([compare("c", VERSION, EQUAL, 0, end="a")]),
            txn([compare("x", VALUE, NOT_EQUAL, b"", end="y")]),
        ],
    ),
    row_with_sample_keys(
        "a missing compare operand is zero",
        [
            txn([pb.Compare(key=b"a", target=target, result=result)])
            for target in range(5)
            for result in range(4)
        ],
    ),
    row_with_sample_keys(
        "a number of another target reads as zero",
        [txn([pb.Compare(key=b"a", target=VERSION, mod_revision=3, result=EQUAL)])],
    ),
    row_with_sample_keys(
        "all compares must hold",
        [
            txn(
                [
                    compare("a", VERSION, EQUAL, 3),
                    compare("b", VERSION, EQUAL, version),
                ],
                [get("a")],
                [get("b")],
            )
            for version in (1, 2)
        ],
    ),
    row(
        "an unknown result",
        [txn([pb.Compare(key=b"a", result=9)])],
        deviation="rejected instead of succeeding",
    ),
    row(
        "an unknown target",
        [txn([pb.Compare(key=b"a", target=9)])],
        deviation="rejected instead of succeeding",
    ),
]

TRANSACTIONS = [
    row("an empty transaction", [txn()]),
    row_with_sample_keys(
        "each kind of operation",
        [
            txn([], [put("e"), delete("a", prev_kv=True), get("a", "\0"), txn()]),
            txn([], [put("e", prev_kv=True), delete("x"), get("x")]),
        ],
    ),
    row_with_sample_keys(
        "operations see earlier operations but not later ones",
        [
            txn(
                [],
                [get("a", "\0"), put("x"), get("a", "\0"), delete("b"), get("a", "\0")],
            )
        ],
    ),
    row_with_sample_keys(
        "ranges amid changes are counted, sorted, limited and filtered",
        lambda at: [
            txn(
                [],
                [
                    put("bb", "7"),
                    delete("a"),
                    get("a", "\0", count_only=True),
                    get("a", "\0", limit=2),
                    get("a", "\0", sort_order=DESCEND, sort_target=MOD),
                    get("a", "\0", min_create_revision=at + 6),
                    get("a", "\0", revision=at + 3),
                    get("bb"),
                    get("a"),
                ],
            ),
            get("a", "\0"),
        ],
    ),
    row_with_sample_keys(
        "an empty failure branch changes nothing",
        [txn([compare("a", VERSION, EQUAL, 0)], [put("a")]), get("a")],
    ),
    row_with_sample_keys(
        "deletions may overlap",
        [txn([], [delete("a", "c"), delete("b", "d"), delete("a", "\0")])],
    ),
    row_with_sample_keys(
        "inner comparisons see the state before the outer transaction",
        [
            txn(
                [],
                [
                    put("n", "1"),
                    txn([compare("n", VERSION, EQUAL, 0)], [put("m")], [delete("a")]),
                ],
            ),
            get("a", "\0"),
        ],
    ),
    row(
        "one key in both branches of a nested transaction",
        [txn([], [txn([], [put("a")], [put("a")])]), get("a")],
    ),
    row(
        "a key that is changed twice",
        [
            txn([], [put("a"), put("a")]),
            txn([], [], [put("a"), put("a")]),
            txn([], [put("a"), delete("a")]),
            txn([], [delete("a", "b"), put("b"), put("a")]),
            txn([], [delete("a", "b"), put("b")]),
            txn([], [put("a"), txn([], [put("a")])]),
            txn([], [put("a"), txn([], [], [delete("a")])]),
            txn([], [txn([], [put("a")]), txn([], [put("a")])]),
            txn([], [txn([], [put("a")]), delete("a")]),
            txn([], [txn([], [delete("a")]), txn([], [put("a")])]),
            get("a"),
        ],
    ),
    row(
        "a key that is put in an inner transaction, and deleted in the next one",
        [txn([], [txn([], [put("a")]), txn([], [delete("a")])])],
        deviation="etcd finds the overlap in the other order only",
    ),
    row(
        "a put that overlaps an open-ended delete",
        [txn([], [delete("a", "\0"), put("b")])],
        deviation="etcd does not see the overlap",
    ),
    row(
        "one rejected operation aborts the transaction",
        [
            txn([], [put("a"), put("b", lease=4711)]),
            txn([], [put("a"), put("b", ignore_value=True)]),
            txn([], [put("a"), put("b", ignore_lease=True)]),
            txn([], [put("b", lease=4711)], [put("a")]),
            txn([compare("a", VERSION, EQUAL, 0)], [put("c")], [put("b", lease=4711)]),
            get("a", "\0"),
        ],
    ),
    row(
        "ignore_value for a key that the same transaction creates",
        [txn([], [txn([], [put("a")]), put("b", ignore_value=True)]), get("a")],
    ),
    row_with_sample_keys(
        "ranges at compacted and future revisions",
        lambda at: [
            txn([], [put("x"), get("a", revision=revision)])
            for revision in (1, at - 1, at, at + 9, at + 10, at + 11)
        ],
    ),
    row_with_sample_keys(
        "a read-only transaction at past revisions",
        lambda at: [
            txn([], [get("a", revision=revision)]) for revision in (1, at + 5, at + 10)
        ],
    ),
    row(
        "a range of a negative revision",
        [txn([], [get("a", revision=-1)])],
        deviation="reads the current revision, as outside transactions",
    ),
    row(
        "too many operations",
        [
            txn([], [get("a")] * 128),
            txn([], [get("a")] * 129),
            txn([], [], [get("a")] * 129),
            txn([compare("a", VERSION, EQUAL, 0)] * 129),
            txn([], [txn([], [get("a")] * 127)]),
            txn([], [txn([], [get("a")] * 128)]),
            txn([], [txn([], [get("a")] * 64)] * 3),
            txn([], [txn([], [get("a")] * 65)] * 64),
        ],
    ),
    row(
        "very many operations in inner transactions",
        [txn([], [txn([], [get("a")] * 64)] * 64)],
        deviation="etcd does not limit the total",
    ),
    row(
        "the order of errors",
        [
            txn([compare("", VERSION, EQUAL, 0)] * 129),
            txn([compare("", VERSION, EQUAL, 0)], [put("", "1")]),
            txn([], [put("", "1"), put("a"), put("a")]),
            txn([], [put("a"), put("a"), get("")]),
            txn([], [put("a", "1", ignore_value=True)], [delete("")]),
            txn([], [pb.RequestOp()]),
            txn([], [pb.RequestOp(), get("")]),
            txn([], [put("a"), put("a"), put("b", lease=4711)]),
            txn([], [txn([compare("", VERSION, EQUAL, 0)])]),
            txn([], [txn([], [delete("")])]),
        ],
    ),
]

COMPACTIONS = [
    row_with_sample_keys(
        "each revision can be compacted once",
        lambda at: [
            compact(at + 3),
            compact(at + 3),
            compact(at + 2),
            compact(at + 20),
            compact(0),
            compact(-1),
            compact(at + 9, physical=True),
            get("a", revision=at + 8),
            get("a", revision=at + 9),
            get("\0", "\0"),
        ],
    ),
    row_with_sample_keys(
        "hashes after a compaction",
        lambda at: [
            pb.HashKVRequest(),
            pb.HashKVRequest(revision=at + 4),
            compact(at + 5, physical=True),
            pb.HashKVRequest(),
            pb.HashKVRequest(revision=at + 6),
            pb.HashKVRequest(revision=at + 4),
            pb.HashKVRequest(revision=at + 10),
        ],
    ),
    row_with_sample_keys(
        "the checksum at the compaction itself",
        lambda at: [compact(at + 5), pb.HashKVRequest(revision=at + 5)],
        deviation="etcd serves it since 3.5",
    ),
    row(
        "sub-revisions survive a compaction",
        lambda at: [
            txn([], [put("c"), put("a"), put("b"), delete("x"), put("d")]),
            put("a"),
            put("e"),
            compact(at + 3, physical=True),
            pb.HashKVRequest(),
            delete("c"),
            put("c"),
            pb.HashKVRequest(),
            compact(at + 5, physical=True),
            pb.HashKVRequest(),
        ],
    ),
]

ROWS = {
    "range": RANGES,
    "put": PUTS,
    "delete": DELETIONS,
    "compare": COMPARISONS,
    "txn": TRANSACTIONS,
    "compact": COMPACTIONS,
}


@pytest.mark.parametrize(
    "row",
    [
        pytest.param(item, id=f"{kind}: {item.name}")
        for kind, rows in ROWS.items()
        for item in rows
    ],
)
def test_v3_key_operations_match_etcd(row, v3_agree):
    v3_agree(row)
