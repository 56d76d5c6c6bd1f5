"""
Compares random sequences of v3 requests, and the final HashKV, with etcd.

``TEST_CONFORMANCE_EXAMPLES`` sets the number of sequences. Hypothesis shrinks failures.
"""

import os
from itertools import chain

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from kvd.store.protobuf import messages as pb

from .v3_sides import EVERYTHING, ExpectEventFor, ExpectResponses, WatchSend

pytestmark = [pytest.mark.oracle, pytest.mark.slow]

EXAMPLES = int(os.environ.get("TEST_CONFORMANCE_EXAMPLES", "30"))

KEYS = [b"a", b"a\0", b"ab", b"b", b"b\xff", b"c", b"d", b"da", b"e", b"f", b"\xff\xff"]
keys = st.sampled_from(KEYS)
# Most requests should be valid, especially inside transactions.
some_keys = st.integers(0, 40).flatmap(lambda n: keys if n else st.just(b""))
ends = st.sampled_from([b"", b"", b"\0", b"a", b"b", b"b\0", b"c", b"\xff"])
values = st.sampled_from([b"", b"1", b"2", b"\xff\0", b"long" * 50])
true = st.booleans()
# Offsets from the sequence's starting revision. Most are 0, meaning the latest.
revisions = st.integers(0, 4).flatmap(
    lambda n: st.just(None) if n else st.integers(-1, 12)
)


def absolute_revision(base, revision):
    return 0 if revision is None else base + revision


class MessageTemplate:
    """
    A message template whose revision fields are relative to the starting revision.
    """

    def __init__(self, kind, fields, revisions=()):
        self.kind = kind
        self.fields = fields
        self.revisions = revisions

    def __repr__(self):
        return (
            f"{self.kind.DESCRIPTOR.name}({self.fields}, behind the base: "
            f"{self.revisions})"
        )

    def build(self, base):
        fields = {
            name: [
                item.build(base) if isinstance(item, MessageTemplate) else item
                for item in value
            ]
            if isinstance(value, list)
            else value.build(base)
            if isinstance(value, MessageTemplate)
            else value
            for name, value in self.fields.items()
        }
        for name, revision in dict(self.revisions).items():
            if revision is not None:
                fields[name] = base + revision
        return self.kind(**fields)


def messages(kind, revisions=None, /, **fields):
    return st.builds(
        MessageTemplate,
        st.just(kind),
        st.fixed_dictionaries(fields),
        st.fixed_dictionaries(revisions or {}),
    )


unsorted = messages(
    pb.RangeRequest,
    {"revision": revisions},
    key=some_keys,
    range_end=ends,
    limit=st.sampled_from([0, 0, 1, 2, -1]),
    count_only=st.sampled_from([False, False, True]),
    keys_only=true,
    serializable=true,
)
ordered = messages(
    pb.RangeRequest,
    {
        "revision": revisions,
        "min_mod_revision": revisions,
        "max_mod_revision": revisions,
        "min_create_revision": revisions,
        "max_create_revision": revisions,
    },
    key=keys,
    range_end=ends,
    limit=st.sampled_from([0, 0, 1, 2]),
    keys_only=true,
    sort_order=st.integers(0, 2),
    sort_target=st.just(0),  # only keys have no ties, whose order etcd leaves undefined
)
puts = messages(
    pb.PutRequest,
    key=some_keys,
    value=values,
    prev_kv=true,
    ignore_value=st.sampled_from([False] * 15 + [True]),
)
deletions = messages(pb.DeleteRangeRequest, key=some_keys, range_end=ends, prev_kv=true)
compares = st.one_of(
    messages(
        pb.Compare, {"mod_revision": revisions},
        key=some_keys, range_end=ends, result=st.integers(0, 3), target=st.just(2),
    ),
    messages(
        pb.Compare, {"create_revision": revisions},
        key=keys, range_end=ends, result=st.integers(0, 3), target=st.just(1),
    ),
    messages(
        pb.Compare, key=keys, range_end=ends, result=st.integers(0, 3),
        target=st.just(0), version=st.integers(0, 3),
    ),
    messages(
        pb.Compare, key=keys, range_end=ends, result=st.integers(0, 3),
        target=st.just(3), value=values,
    ),
)  # fmt: skip


# etcd misses some keys that a transaction both puts and deletes (see test_v3_keys.py).
txn_puts = messages(
    pb.PutRequest, key=st.sampled_from(KEYS[:8]), value=values, prev_kv=true
)
txn_deletions = messages(
    pb.DeleteRangeRequest,
    key=st.sampled_from(KEYS),
    range_end=st.sampled_from(["", "", "b", "d", "g"]).map(str.encode),
    prev_kv=true,
)
inner_deletions = messages(
    pb.DeleteRangeRequest, key=st.sampled_from(KEYS[8:]), prev_kv=true
)


def operations(inner=None, deletions=inner_deletions):
    kinds = [
        messages(pb.RequestOp, request_range=unsorted),
        messages(pb.RequestOp, request_put=txn_puts),
        messages(pb.RequestOp, request_put=txn_puts),
        messages(pb.RequestOp, request_delete_range=deletions),
    ]
    if inner is not None:
        kinds.append(messages(pb.RequestOp, request_txn=inner))
    return st.lists(st.one_of(kinds), max_size=4)


def txns(inner=None, deletions=inner_deletions):
    return messages(
        pb.TxnRequest,
        compare=st.lists(compares, max_size=2),
        success=operations(inner, deletions),
        failure=operations(inner, deletions),
    )


compactions = messages(
    pb.CompactionRequest, {"revision": st.integers(-2, 20)}, physical=true
)
hashes = messages(pb.HashKVRequest)
steps = st.lists(
    st.one_of(
        puts, puts, deletions, unsorted, ordered, txns(None, txn_deletions),
        txns(txns(txns()), txn_deletions), compactions, hashes,
    ),
    min_size=3,
    max_size=25,
)  # fmt: skip


def final_checks(pair):
    """Return steps that read all events, all keys, and the hash of every revision."""
    yield pb.PutRequest(key=b"end")
    yield ExpectEventFor(b"end")
    yield pb.RangeRequest(**EVERYTHING)
    newest = pair.sides[0].fetch(pb.HashKVRequest())
    for revision in range(newest.compact_revision + 1, newest.header.revision + 1):
        yield pb.HashKVRequest(revision=revision)


@settings(
    max_examples=EXAMPLES,
    deadline=None,
    print_blob=True,
    suppress_health_check=list(HealthCheck),
)
@given(steps=steps)
def test_random_v3_requests_match_etcd(steps, v3_pair) -> None:
    base = v3_pair.begin()
    watch = pb.WatchRequest(create_request=pb.WatchCreateRequest(**EVERYTHING))
    sequence = [
        WatchSend((watch,)),
        ExpectResponses(1),
        pb.PutRequest(key=b"0"),  # HashKV differs for an empty store
        *(step.build(base) for step in steps),
    ]
    steps = chain(sequence, final_checks(v3_pair))
    difference = v3_pair.difference(steps, listens=False)
    assert not difference, difference
