"""Helpers for tests of v3 watchers."""

from kvd.store.mvcc.intervals import interval
from kvd.store.mvcc.records import is_deletion, key_of, mod_revision_of
from kvd.store.protobuf import messages as pb
from tests.support.watch_listener import Listener


class RecordingWatcher:
    """A watcher that records the changes that it receives."""

    def __init__(self, subject, key, end=b"", *, position=None, accepts=True):
        self.accepts = accepts
        self.received = []
        self.then = lambda: None
        self.watcher = subject.v3.watchers.watch(
            interval(key, end),
            position=position or subject.v3.revision + 1,
            listener=Listener(self.on_changes, self.on_compacted),
        )

    def on_changes(self, changes, _revision):
        if self.accepts:
            self.received += [
                f"{'-' if is_deletion(item) else '+'}{key_of(item).decode()}"
                f"{mod_revision_of(item)}"
                for item in changes
            ]
            self.then()
        return self.accepts

    def on_compacted(self):
        self.received.append("compacted")
        self.then()


def put(subject, *keys):
    puts = [pb.RequestOp(request_put=pb.PutRequest(key=key)) for key in keys]
    subject.txn(success=puts)


def deliver_all(subject):
    while subject.v3.publish() or subject.v3.watchers.notify_unsynced():
        pass
