"""Watch creation requests on a new, empty store."""

import pytest

from kvd.frontend.v3.calls import Caller
from kvd.frontend.v3.watches import Watches
from kvd.store.mvcc import messages as pb
from tests.frontend.v3.asked import Asked


class Outlet:
    blocked = False

    def __init__(self):
        self.told = []

    def send(self, response):
        self.told.append(pb.WatchResponse.FromString(response))


@pytest.fixture
def asked():
    asked = Asked(watchers_max=10)
    asked.watches = Watches(asked.context, asked.authorization)
    return asked


def test_watchers_without_an_id_are_assigned_consecutive_ids(asked):
    outlet = Outlet()
    call = asked.watches.watch(Caller(), outlet)
    for _ in range(3):
        create = pb.WatchCreateRequest(key=b"a")
        call.received(pb.WatchRequest(create_request=create))
    assert [told.watch_id for told in outlet.told] == [0, 1, 2]
    assert not any(told.canceled for told in outlet.told)


def test_a_new_store_can_be_watched_from_its_first_revision(asked):
    """Patroni does this, using the revision of its first range response."""
    outlet = Outlet()
    call = asked.watches.watch(Caller(), outlet)
    create = pb.WatchCreateRequest(key=b"a", start_revision=1)
    call.received(pb.WatchRequest(create_request=create))
    put = pb.Request(put=pb.PutRequest(key=b"a")).SerializeToString()
    for _ in range(3):
        asked.clock.advance(0)
    asked.v3.apply(index=1, time_ns=0, body=put)
    while asked.v3.publish():
        pass
    created, event = outlet.told
    assert created.created
    assert event.events[0].kv.mod_revision == 2
