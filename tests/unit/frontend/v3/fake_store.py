"""A minimal fake of the KV, Lease and Watch services, for lock and election tests."""

from twisted.internet.defer import Deferred, succeed

from kvd.frontend.v3.calls import Rpc
from kvd.store.mvcc.rpc_errors import EMPTY_KEY, LEASE_NOT_FOUND, RequestRejected
from kvd.store.protobuf import messages as pb


class FakeStore:
    """
    A fake store that responds immediately, or only when stepped if ``slow`` is set.
    """

    def __init__(self):
        self.records = {}
        self.revision = 1
        self.leases = {7, 8, 9}
        self.watches = []
        self.slow = False
        self.waiting = []
        self.callers = []
        service = "/etcdserverpb."
        unary = {
            "KV/Range": self._range,
            "KV/Txn": self._txn,
            "KV/DeleteRange": self._delete_range,
            "Lease/LeaseGrant": self._grant,
        }
        self.rpcs = {
            service + name: Rpc(service + name, unary=self._make_handler(response))
            for name, response in unary.items()
        }
        watch = f"{service}Watch/Watch"
        self.rpcs[watch] = Rpc(watch, open_=self._open)

    def iterate(self):
        waiting, self.waiting = self.waiting, []
        for response, result in waiting:
            if not response.called:
                response.callback(result)

    def delete(self, *keys):
        events = []
        for key in keys:
            if self.records.pop(key, None):
                kv = pb.KeyValue(key=key, mod_revision=self.revision + 1)
                events.append(pb.Event(type=1, kv=kv))
        self._publish(events)
        return len(events)

    def put(self, key, value=b"", lease=0):
        before = self.records.get(key)
        revision = self.revision + 1
        self.records[key] = record = pb.KeyValue(
            key=key,
            value=value,
            lease=lease,
            create_revision=before.create_revision if before else revision,
            mod_revision=revision,
            version=before.version + 1 if before else 1,
        )
        self._publish([pb.Event(kv=record)])

    def _publish(self, events):
        self.revision += bool(events)
        for watch in list(self.watches):
            watch.publish(events)

    def _make_handler(self, function):
        def result(caller, request):
            self.callers.append(caller)
            response = function(request)
            response.header.revision = self.revision
            encoded = response.SerializeToString()
            if not self.slow:
                return succeed(encoded)
            self.waiting.append((Deferred(), encoded))
            return self.waiting[-1][0]

        return result

    def _range(self, request):
        if not request.key:
            raise RequestRejected(EMPTY_KEY)
        end = request.range_end or request.key + b"\0"
        found = [
            record
            for key, record in self.records.items()
            if request.key <= key < end
            and record.create_revision <= (request.max_create_revision or 1 << 62)
        ]
        found.sort(
            key=lambda record: record.create_revision,
            reverse=request.sort_order == request.DESCEND,
        )
        return pb.RangeResponse(kvs=found[: request.limit or None], count=len(found))

    def _txn(self, request):
        succeeded = True
        for compare in request.compare:
            assert compare.target == compare.CREATE
            record = self.records.get(compare.key)
            created = record.create_revision if record else 0
            succeeded &= created == compare.create_revision
        response = pb.TxnResponse(succeeded=succeeded)
        for operation in request.success if succeeded else request.failure:
            kind = operation.WhichOneof("request")
            if kind == "request_put":
                put = operation.request_put
                if put.lease not in self.leases:
                    raise RequestRejected(LEASE_NOT_FOUND)
                self.put(put.key, put.value, put.lease)
                response.responses.add(response_put=pb.PutResponse())
            elif kind == "request_delete_range":
                self.delete(operation.request_delete_range.key)
                response.responses.add(response_delete_range=pb.DeleteRangeResponse())
            else:
                found = self._range(operation.request_range)
                response.responses.add(response_range=found)
        return response

    def _delete_range(self, request):
        if not request.key:
            raise RequestRejected(EMPTY_KEY)
        return pb.DeleteRangeResponse(deleted=self.delete(request.key))

    def _grant(self, request):
        lease = 100 + request.TTL
        self.leases.add(lease)
        return pb.LeaseGrantResponse(ID=lease, TTL=request.TTL)

    def _open(self, caller, outlet):
        self.callers.append(caller)
        return FakeWatch(self, outlet)


class FakeWatch:
    """A watcher of one key or one prefix."""

    def __init__(self, store, outlet):
        self.store = store
        self.outlet = outlet

    def on_request(self, request):
        self.request = request.create_request
        assert self.request.start_revision == self.store.revision + 1
        self.store.watches.append(self)
        self.outlet.send(pb.WatchResponse(created=True).SerializeToString())

    def publish(self, events):
        key, end = self.request.key, self.request.range_end
        matching = [
            event
            for event in events
            if key <= event.kv.key < (end or key + b"\0")
            and event.type not in self.request.filters
        ]
        if matching:
            response = pb.WatchResponse(events=matching)
            self.outlet.send(response.SerializeToString())

    def resume(self):
        pass

    def stop(self):
        self.store.watches.remove(self)
