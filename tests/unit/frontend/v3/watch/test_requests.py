"""Watch creation requests on a new, empty store."""

import pytest

from kvd.frontend.v3.calls import Caller
from kvd.frontend.v3.watch.service import Watches
from kvd.store.protobuf import messages as pb
from tests.unit.frontend.v3.harness import ServiceHarness
from tests.unit.frontend.v3.outlet import Outlet


@pytest.fixture
def harness():
    harness = ServiceHarness(watchers_max=10)
    harness.watches = Watches(harness.context, harness.authorization)
    return harness


def test_watchers_without_an_id_are_assigned_consecutive_ids(harness):
    outlet = Outlet(pb.WatchResponse)
    call = harness.watches.watch(Caller(), outlet)
    for _ in range(3):
        create = pb.WatchCreateRequest(key=b"a")
        call.on_request(pb.WatchRequest(create_request=create))
    assert [notified.watch_id for notified in outlet.responses] == [0, 1, 2]
    assert not any(notified.canceled for notified in outlet.responses)


def test_a_new_store_can_be_watched_from_its_first_revision(harness):
    """Patroni does this, using the revision of its first range response."""
    outlet = Outlet(pb.WatchResponse)
    call = harness.watches.watch(Caller(), outlet)
    create = pb.WatchCreateRequest(key=b"a", start_revision=1)
    call.on_request(pb.WatchRequest(create_request=create))
    put = pb.Request(put=pb.PutRequest(key=b"a")).SerializeToString()
    for _ in range(3):
        harness.clock.advance(0)
    harness.v3.apply(index=1, time_ns=0, body=put)
    while harness.v3.publish():
        pass
    created, event = outlet.responses
    assert created.created
    assert event.events[0].kv.mod_revision == 2
