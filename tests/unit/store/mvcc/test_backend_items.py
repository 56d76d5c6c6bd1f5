"""A compaction does not change how the surviving records are hashed and exported."""

from itertools import chain
from random import Random

import pytest

from kvd.store.mvcc.ranges import STEP_KEYS


@pytest.mark.parametrize("puts_in_txn", [1, 100, 3 * STEP_KEYS])
def test_compacted_records_keep_their_order_and_sub_revisions(subject, puts_in_txn):
    def exported():
        return list(chain.from_iterable(subject.v3.reader.export_key_bucket()()))

    value = bytes(1000)  # The largest transaction then needs several batches.
    puts = [
        {"request_put": {"key": b"%d" % number, "value": value}}
        for number in range(3 * STEP_KEYS)
    ]
    Random(1).shuffle(puts)
    for at in range(0, len(puts), puts_in_txn):
        subject.txn(success=puts[at : at + puts_in_txn])
    revision = subject.put(b"last").revision
    from_change_log = exported()
    subject.compact(revision)
    subject.v3.publish()
    subject.collect_all_garbage()
    assert subject.v3.reader.store.log.first == revision
    assert len(from_change_log) == len(puts) + 1
    assert exported() == from_change_log
