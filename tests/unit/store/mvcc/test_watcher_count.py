"""The store's count of watchers that are up to date."""

from kvd.store.mvcc.intervals import EVERYTHING
from kvd.store.mvcc.machine import V3
from kvd.store.protobuf.messages import PutRequest, Request
from tests.support.watch_listener import Listener


def test_watcher_stops_counting_as_synced_when_its_callback_cannot_accept_an_event():
    store = V3()
    store.watchers.watch(
        EVERYTHING, position=store.revision + 1, listener=Listener(lambda *_: False)
    )
    assert store.watchers.synced_watcher_count == 1
    put = Request(put=PutRequest(key=b"k"))
    store.apply(index=1, time_ns=0, body=put.SerializeToString())
    store.publish()
    assert store.watchers.synced_watcher_count == 0
