"""The v3 Watch service on a real store, for tests."""

from kvd.frontend.v3.calls import Caller
from kvd.frontend.v3.watch.service import Watches
from kvd.store.mvcc import rpc_errors
from kvd.store.protobuf import messages as pb
from kvd.store.state_machine import IncrementalApply
from tests.unit.frontend.v3.harness import ServiceHarness
from tests.unit.frontend.v3.outlet import Outlet


class WatchHarness:
    """A store and a watch call, with shorthand methods for writing and watching."""

    def __init__(self, **options):
        self.services = ServiceHarness(watchers_max=600, **options)
        self.v3 = self.services.v3
        self.clock = self.services.clock
        self.service = Watches(self.services.context, self.services.authorization)
        self.service.response_bytes_max = 100
        self.outlet, self.call = self.open()

    def open(self):
        outlet = Outlet(pb.WatchResponse)
        return outlet, self.service.watch(Caller(), outlet)

    def send(self, **request):
        return self.call.on_request(pb.WatchRequest(**request))

    def watch(self, key=b"a", end=b"", **more):
        create = pb.WatchCreateRequest(key=key, range_end=end, **more)
        return self.send(create_request=create)

    def cancel(self, watch_id):
        self.send(cancel_request=pb.WatchCancelRequest(watch_id=watch_id))

    def request_progress(self):
        return self.send(progress_request=pb.WatchProgressRequest())

    def apply(self, **request):
        body = pb.Request(**request).SerializeToString()
        value = self.v3.apply(index=1, time_ns=0, body=body)
        assert not isinstance(value, rpc_errors.Rejection)
        if isinstance(value, IncrementalApply):
            for _ in value.steps:
                pass

    def put(self, *keys, value=b""):
        puts = [pb.PutRequest(key=key, value=value) for key in keys]
        success = [pb.RequestOp(request_put=put) for put in puts]
        self.apply(txn=pb.TxnRequest(success=success))

    def delete(self, key, end=b""):
        self.apply(delete_range=pb.DeleteRangeRequest(key=key, range_end=end))

    def compact(self, revision):
        self.apply(compaction=pb.CompactionRequest(revision=revision))

    def expire_stalled_watchers(self):
        """Exceed the time for which a compaction waits for stalled watchers."""
        for _ in range(2):
            self.v3.watchers.release_stalled_watcher_history()

    def iterate(self):
        """Run all pending work without advancing the clock."""
        while self.v3.publish() or self.v3.has_garbage:
            self.v3.collect_garbage(100)
        for _ in range(100):
            self.clock.advance(0)

    def take_responses(self, outlet=None):
        """Return ``(watch ID, summary)`` for each response since the last call."""
        self.iterate()
        outlet = outlet or self.outlet
        notified, outlet.responses = outlet.responses, []
        return [(item.watch_id, summarize(item)) for item in notified]


def summarize(response):
    """Summarize a response as ``created``, ``canceled``, ``progress`` or its events."""
    if response.created and not response.canceled:
        return "created"
    if response.canceled:
        return f"canceled {response.cancel_reason or response.compact_revision or ''}"
    if not response.events:
        return f"progress {response.header.revision}"
    events = " ".join(
        f"{'-' if event.type else '+'}{event.kv.key.decode()}{event.kv.mod_revision}"
        for event in response.events
    )
    return f"{events} ..." if response.fragment else events
