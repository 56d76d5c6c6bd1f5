"""A v3 store whose entries have times and users, and listings of its changes."""

from kvd.store.membership.feature_level import STAMPS
from kvd.store.mvcc.records import key_of, mod_revision_of
from kvd.store.protobuf import messages as pb
from kvd.store.state_machine import IncrementalApply

from .accounts_helpers import Guarded
from .conftest import finished

ALL_KEYS = {"key": b"\0", "range_end": b"\0"}


class Stamped(Guarded):
    """
    A v3 state machine that stamps its revisions, unless its level is too low.

    :ivar time_ms: the time of the next entries.
    :ivar now_ms: the clock of the member that serves a listing.
    """

    def __init__(self, level=STAMPS):
        super().__init__()
        self.v3.set_feature_level(level)
        self.time_ms = 1
        self.now_ms = 10**15

    @property
    def stamps(self):
        return self.v3.reader.store.stamps

    def apply(self, body):
        body += self.by.encode_requester_field() if self.by else b""
        time_ns = self.time_ms * 10**6 + 999_999
        value = self.v3.apply(index=1, time_ns=time_ns, body=body)
        if isinstance(value, IncrementalApply):
            value = finished(value.steps)
        self.v3.publish()
        return value

    def put_all(self, keys):
        """Write many keys in one revision."""
        return self.txn(success=[{"request_put": {"key": key}} for key in keys])

    def import_key(self, key, revision):
        revisions = {"create_revision": revision, "mod_revision": revision}
        self.submit(import_keys={"kvs": [{"key": key, "version": 1, **revisions}]})

    def restored(self):
        other = Stamped(self.v3.feature_level)
        other.install_snapshot_of(self)
        return other

    def install_snapshot_of(self, other):
        section = other.v3.snapshot()
        steps = self.v3.prepare_restore(version=section.version, chunks=section.chunks)
        finished(steps)()

    def page_steps(self, limit=1000, **fields):
        request = pb.ListChangesRequest(limit=limit, **fields)
        return self.v3.reader.list_changes(request, self.now_ms)

    def page(self, **fields):
        return finished(self.page_steps(**fields))

    def pages(self, **fields):
        """Yield the pages of a listing, as a client requests them."""
        while True:
            page = self.page(**fields)
            yield page
            if not page.next_revision:
                return
            fields |= {
                "since_ms": 0,
                "until_ms": 0,
                "min_revision": page.min_revision,
                "max_revision": page.next_revision,
                "skip": page.next_skip,
            }

    def listing(self, **fields):
        return [listed for page in self.pages(**fields) for listed in page.changes]


def identify(changes):
    """Return the revision and the key of each listed change."""
    return [(mod_revision_of(it.change), key_of(it.change)) for it in changes]
